//! Tests the `Browse` service on a real member: reporting the caller's identity and permissions, and listing the past
//! revisions of a key.

use serde_json::{Value, json};
use support::server::Server;

use super::{Client, enable_auth, encoded, list, number, text};

#[tokio::test]
async fn a_user_sees_their_permissions_and_the_history_of_their_keys() {
    let server = Server::start().await;
    let who = async |client: &Client| {
        let mut who = client.call("kontiki/browse/whoami", json!({})).await;
        who.as_object_mut().expect("an object").remove("header");
        who
    };
    assert_eq!(who(&Client::of(&server)).await, json!({"is_root": true}));
    for line in ["put /ann/k one", "put /ann/k two", "put /other x", "del /ann/k", "put /ann/k three"] {
        server.ctl().line(line).succeed().await;
    }
    enable_auth(&server).await;
    let (root, ann) = (Client::signed_in(&server, "root").await, Client::signed_in(&server, "ann").await);
    let permission = json!({"permType": "READWRITE", "key": encoded("/ann/"), "range_end": encoded("/ann0")});
    assert_eq!(who(&Client::of(&server)).await, json!({"auth_enabled": true}));
    assert_eq!(who(&root).await, json!({"auth_enabled": true, "user": "root", "is_root": true}));
    assert_eq!(who(&ann).await, json!({"auth_enabled": true, "user": "ann", "permissions": [permission]}));

    let history = async |request: Value| {
        let history = ann.try_call("kontiki/browse/history", request).await?;
        let line = |event: &Value| {
            format!("{}={}", number(&event["kv"]["mod_revision"]), text(&event["kv"]["value"]))
        };
        let more = (history["more"] == true).then(|| "more".to_owned());
        Ok::<_, String>(list(&history["events"]).iter().map(line).chain(more).collect::<Vec<_>>().join(" "))
    };
    let key = encoded("/ann/k");
    assert_eq!(history(json!({"key": key})).await, Ok("6=three 5= 3=two 2=one".into()));
    assert_eq!(
        history(json!({"key": key, "before_revision": 6, "limit": 2})).await,
        Ok("5= 3=two more".into())
    );
    assert_eq!(history(json!({"key": encoded("/ann/none")})).await, Ok(String::new()));
    assert_eq!(history(json!({"key": encoded("/other")})).await, Err("etcdserver: permission denied".into()));
    assert_eq!(history(json!({})).await, Err("etcdserver: key is not provided".into()));
    root.call("kv/compaction", json!({"revision": 4})).await;
    assert_eq!(history(json!({"key": key})).await, Ok("6=three 5= 3=two".into()));
}
