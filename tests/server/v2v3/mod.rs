//! Tests `--experimental-enable-v2v3`, which emulates the v2 API on the v3 store, with a real member and the golden
//! script `session`. The responses and the stored v3 keys must match those of etcd 3.5.1, except for etcd's bugs.

use std::{error::Error, path::Path};

use goldenscript::Command;
use serde_json::Value;
use support::{
    http,
    process::{etcd, kontiki},
    server::{Member, Server},
    wait::block_on,
};

async fn start(binary: impl AsRef<Path>) -> Server {
    Member::new()
        .binary(binary)
        .line("--bcrypt-cost=4 --enable-v2 --experimental-enable-v2v3=/v2")
        .start()
        .await
}

/// Sends a `method` request for `path` below `/v2/keys`. Returns the response's status code, `X-Etcd-Index` header (`-`
/// if absent) and body.
async fn send(server: &Server, method: &str, path: &str) -> (String, String, String) {
    let response = http::request(server.url(), &format!("{method} /v2/keys{path}"), &[]).await.expect(path);
    let (head, body) = response.split_once("\r\n\r\n").expect("a response");
    let index = head.lines().find_map(|line| line.strip_prefix("X-Etcd-Index: ")).unwrap_or("-");
    (head["HTTP/1.0 ".len()..][..3].into(), index.into(), body.trim_end().into())
}

/// Runs the commands of the golden script against a member that emulates the v2 API:
///
/// ```text
/// METHOD "PATH?QUERY"    sends a v2 request for PATH below /v2/keys
/// v3                     lists all v3 keys with their values
/// ```
struct Runner(Server);

impl goldenscript::Runner for Runner {
    fn run(&mut self, command: &Command) -> Result<String, Box<dyn Error>> {
        let (method, [path]) = (&command.name, command.args.as_slice()) else {
            let listed = block_on(self.0.ctl().line("get --prefix /").succeed());
            let lines: Vec<&str> = listed.lines().collect();
            return Ok(lines.chunks(2).map(|pair| format!("{pair:?}\n")).collect());
        };
        let (status, index, body) = block_on(send(&self.0, method, &path.value));
        Ok(format!("{method} {}\n  {status} at {index} {body}", path.value).trim_end().into())
    }
}

fn replay(binary: impl AsRef<Path>) {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/server/v2v3/session");
    goldenscript::run(&mut Runner(block_on(start(binary))), script).expect("the script runs");
}

#[test]
fn v2_emulation_matches_the_responses_and_keys_recorded_from_etcd() {
    replay(kontiki());
}

/// With `UPDATE_GOLDENFILES=1`, this test records etcd's responses in the golden script.
#[test]
#[ignore = "needs etcd"]
fn etcd_v2_emulation_matches_the_recorded_responses_and_keys() {
    replay(etcd("etcd-3.5.1"));
}

#[tokio::test]
async fn emulated_sibling_keys_waits_and_queues_work_as_in_the_v2_store() {
    let server = start(kontiki()).await;
    let json = async |method, path: &str| -> Value {
        serde_json::from_str(&send(&server, method, path).await.2).expect("JSON")
    };
    // The writes have the indexes 1 to 4.
    for path in ["/ab/x", "/a/y", "/a/z/deep"] {
        json("PUT", &format!("{path}?value=1")).await;
    }
    assert_eq!(json("GET", "/a").await["node"]["nodes"].as_array().unwrap().len(), 2);
    json("DELETE", "/a?recursive=true").await;
    assert_eq!(json("GET", "/ab/x").await["node"]["value"], "1");

    for (watch, action, key) in [
        ("/a?recursive=true&waitIndex=1", "set", "/a/y"),
        ("/a?recursive=true&waitIndex=3", "set", "/a/z/deep"),
        ("/a?recursive=true&waitIndex=4", "delete", "/a"),
        ("/a/y?waitIndex=3", "delete", "/a"),
    ] {
        let event = json("GET", &format!("{watch}&wait=true")).await;
        assert_eq!([&event["action"], &event["node"]["key"]], [action, key], "{watch}");
    }

    let (event, first) = tokio::join!(
        json("GET", "/queue?recursive=true&wait=true&waitIndex=5"),
        json("POST", "/queue?value=1")
    );
    assert_eq!(event["node"], first["node"]);
    let second = json("POST", "/queue?value=2").await;
    let queue = json("GET", "/queue?sorted=true").await;
    assert_eq!(queue["node"]["nodes"], serde_json::json!([first["node"], second["node"]]));

    server.ctl().line("compact 6").succeed().await;
    assert_eq!(json("GET", "/a?wait=true&waitIndex=2").await["errorCode"], 401);
    assert!(http::get(server.url(), "/v2/members").await.contains(server.url()));

    for line in ["user add root:secret", "auth enable"] {
        server.ctl().line(line).succeed().await;
    }
    for (method, path) in [("GET", "/ab/x"), ("PUT", "/ab/x?value=2"), ("GET", "/ab/x?wait=true")] {
        assert_eq!(json(method, path).await["cause"], "etcdserver: user name is empty", "{method} {path}");
    }
}
