//! Tests, on real members, how the `Usage` service attributes request load to prefixes, users and clients, and how it
//! reports slow requests and their stages.

use kontiki::wire::etcdserverpb::{PutRequest, RangeRequest, kv_client::KvClient};
use serde_json::{Value, json};
use support::{
    cluster::Cluster,
    server::Server,
    wait::{eventually, until},
};

use super::{Client, enable_auth, encoded, list, number, text};

/// Finds the first row of `load[table]` that `is_wanted` accepts, and converts its rates to totals: reads, writes,
/// errors, kilobytes received and kilobytes sent. Returns `None` if no row matches.
fn counts(load: &Value, table: &str, is_wanted: impl Fn(&Value) -> bool) -> Option<[u64; 5]> {
    let rates = &list(&load[table]).iter().find(|row| is_wanted(row))?["rates"];
    let count = |name: &str| (number(&rates[name]) * number(&load["seconds"])).round() as u64;
    Some([
        count("reads"),
        count("writes"),
        count("errors"),
        count("received_bytes") / 1000,
        count("sent_bytes") / 1000,
    ])
}

#[tokio::test]
async fn requests_are_counted_by_prefix_user_and_client() {
    let server = Server::start().await;
    enable_auth(&server).await;
    let (root, ann) = (Client::signed_in(&server, "root").await, Client::signed_in(&server, "ann").await);
    let mut round = 0;
    // On a slow machine, a measurement window may end between the requests, so retry.
    eventually("the counts", async || {
        round += 1;
        let (dir, agent) = (format!("/ann/{round}/"), &*format!("app <b>{round}").leak());
        let ann = Client { agent, ..ann.clone() };
        ann.put(&format!("{dir}a"), &"v".repeat(5000)).await;
        let put = json!({"request_put": {"key": encoded(format!("{dir}b")), "value": encoded([0; 2000])}});
        ann.call("kv/txn", json!({"success": [{"request_range": {"key": encoded("/ann/none")}}, put]})).await;
        ann.call("kv/range", json!({"key": encoded(&dir), "range_end": encoded(format!("/ann/{round}0"))}))
            .await;
        ann.call("kv/deleterange", json!({"key": encoded(format!("{dir}a")), "prev_kv": true})).await;
        ann.try_call("kv/range", json!({"key": encoded("/secret")})).await.expect_err("ann may not");
        let load = root.usage("load").await;
        let found = [
            counts(&load, "prefixes", |row| text(&row["prefix"]) == dir),
            counts(&load, "prefixes", |row| {
                text(&row["prefix"]) == format!("{dir}b") && row["is_key"] == true
            }),
            counts(&load, "clients", |row| {
                row["caller"] == json!({"user": "ann", "host": "127.0.0.1", "agent": agent})
            }),
        ];
        let user = counts(&load, "users", |row| row["caller"] == json!({"user": "ann"}));
        let is_right =
            found == [[1, 3, 0, 7, 12], [0, 1, 0, 2, 0], [2, 3, 1, 7, 12]].map(Some) && user >= found[2];
        if is_right { Ok(()) } else { Err(format!("{found:?} and {user:?} in {load}")) }
    })
    .await;
}

#[tokio::test]
async fn any_member_reports_cluster_wide_load_and_slow_requests() {
    let cluster =
        Cluster::new(3, |_, member| member.flag("--warning-unary-request-duration=100ms")).start().await;
    let client = Client::of(&cluster[0]);
    let ids = client.call("cluster/member/list", json!({})).await;
    let id = |name: &str| {
        list(&ids["members"]).iter().find(|member| member["name"] == name).expect(name)["ID"].clone()
    };
    let has_load = async |scope: Value| {
        let load = client.call("kontiki/usage/load", json!({"scope": scope})).await;
        counts(&load, "prefixes", |row| text(&row["prefix"]) == "far/").is_some()
    };
    until("the load of another member shows", async || {
        Client::of(&cluster[2]).put("far/key", "v").await;
        has_load(json!({})).await && has_load(json!({"member_id": id(&cluster.members[2].name)})).await
    })
    .await;
    assert!(!has_load(json!({"member_id": id(&cluster.members[1].name)})).await);
    let unknown = client.try_call("kontiki/usage/load", json!({"scope": {"member_id": 1}})).await;
    assert_eq!(unknown.expect_err("there is no such member"), "etcdserver: member not found");

    // Without a quorum, clients give up while their requests wait for it.
    for n in [1, 2] {
        cluster[n].kill();
        cluster[n].exited().await;
    }
    let patience = std::time::Duration::from_millis(500);
    let (mut writer, mut reader) = (KvClient::new(cluster[0].channel()), KvClient::new(cluster[0].channel()));
    let load = eventually("slow requests", async || {
        let put = writer.put(PutRequest { key: "k".into(), value: "secret".into(), ..Default::default() });
        let range = reader.range(RangeRequest { key: "k".into(), ..Default::default() });
        let _ = tokio::time::timeout(patience, async { tokio::join!(put, range) }).await;
        let load = client.usage("load").await;
        let waited = |summary: &str, stage: &str| {
            list(&load["slow"])
                .iter()
                .filter(|slow| slow["summary"] == summary && slow["code"] == "Cancelled")
                .any(|slow| {
                    let last = list(&slow["stages"]).last().expect("a stage");
                    last["stage"] == stage && number(&last["seconds"]) > number(&slow["seconds"]) / 2.0
                })
        };
        let is_told = waited(r#"key:"k" value_size:6"#, "commit") && waited(r#"key:"k""#, "confirm");
        if is_told { Ok(load) } else { Err(load.to_string()) }
    })
    .await;
    assert!(list(&load["slow"]).iter().all(|slow| slow["method"] != "Load"), "{load}");
    let mut absent: Vec<&str> =
        list(&load["absent"]).iter().filter_map(|member| member["name"].as_str()).collect();
    absent.sort_unstable();
    assert_eq!(absent, [&cluster.members[1].name, &cluster.members[2].name]);
}

#[tokio::test]
async fn write_rejected_by_the_quota_counts_as_an_error_of_its_user() {
    let server = Server::start_with(&["--quota-backend-bytes=1000000"]).await;
    enable_auth(&server).await;
    let (root, ann) = (Client::signed_in(&server, "root").await, Client::signed_in(&server, "ann").await);
    let mut kv = KvClient::new(server.channel());
    let mut put = async |bytes| {
        let put = PutRequest { key: "/ann/k".into(), value: vec![0; bytes].into(), ..Default::default() };
        let mut request = tonic::Request::new(put);
        request.metadata_mut().insert("token", ann.token.parse().expect("a token"));
        kv.put(request).await
    };
    put(1).await.expect("there is room");
    until("ann has the error", async || {
        put(1_200_000).await.expect_err("it exceeds the quota");
        let load = root.usage("load").await;
        counts(&load, "users", |row| row["caller"]["user"] == "ann")
            .is_some_and(|[_, _, errors, ..]| errors > 0)
    })
    .await;
}
