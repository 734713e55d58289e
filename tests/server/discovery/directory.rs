//! A fake of etcd's v2 discovery service, for the discovery tests. It implements only what members use: reading and
//! creating entries below a token, and waiting for further entries.

use std::sync::{Arc, Mutex};

use axum::{
    Router,
    extract::State,
    http::{HeaderMap, Method, StatusCode, Uri},
    response::IntoResponse,
};
use serde_json::{Value, json};
use tokio::{net::TcpListener, sync::Notify};

#[derive(Default)]
struct Directory {
    /// The stored keys, relative to the discovery token, with their values, in order of creation.
    entries: Mutex<Vec<(String, String)>>,
    changed: Notify,
}

/// Starts a fake discovery service that has the token `/token` for a cluster of `size` members. Returns its address.
pub async fn serve(size: &str) -> String {
    let directory = Directory::default();
    directory.entries.lock().expect("nobody panicked").push(("_config/size".into(), size.into()));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("it is bound").to_string();
    let router = Router::new().fallback(handle_request).with_state(Arc::new(directory));
    tokio::spawn(async { axum::serve(listener, router).await });
    address
}

fn node(index: usize, (key, value): &(String, String)) -> Value {
    json!({"key": format!("/token/{key}"), "value": value, "createdIndex": index, "modifiedIndex": index})
}

fn refused(status: StatusCode, code: u32, message: &str, key: &str) -> (StatusCode, HeaderMap, String) {
    let error = json!({"errorCode": code, "message": message, "cause": key, "index": 1});
    (status, HeaderMap::new(), error.to_string())
}

/// Handles a v2 request that reads, creates or waits for an entry. The request target may be an absolute URL, so the
/// service can also act as `--discovery-proxy`.
async fn handle_request(
    State(directory): State<Arc<Directory>>,
    method: Method,
    uri: Uri,
    body: String,
) -> impl IntoResponse {
    let key = uri.path().trim_start_matches("/token").trim_matches('/').to_owned();
    let query = uri.query().unwrap_or_default();
    let waits_for = query.split_once("waitIndex=").and_then(|(_, index)| index.parse::<usize>().ok());
    loop {
        let changed = directory.changed.notified();
        let mut entries = directory.entries.lock().expect("nobody panicked").clone();
        let found = entries.iter().position(|entry| entry.0 == key);
        if waits_for.is_some_and(|index| entries.len() <= index) {
            changed.await;
            continue;
        }
        if method == Method::PUT {
            if found.is_some() {
                return refused(StatusCode::PRECONDITION_FAILED, 105, "Key already exists", &key);
            }
            let value = unescape(body.trim_start_matches("value="));
            entries.push((key.clone(), value));
            directory.entries.lock().expect("nobody panicked").clone_from(&entries);
            directory.changed.notify_waiters();
        }
        let found = entries.iter().position(|entry| entry.0 == key);
        let shown = match found {
            Some(at) => node(at, &entries[at]),
            None if key.is_empty() => {
                let members = entries.iter().enumerate().skip(1);
                json!({"dir": true, "nodes": members.map(|(at, entry)| node(at, entry)).collect::<Vec<_>>()})
            }
            None => return refused(StatusCode::NOT_FOUND, 100, "Key not found", &key),
        };
        let mut headers = HeaderMap::new();
        headers.insert("X-Etcd-Index", (entries.len() - 1).into());
        return (StatusCode::OK, headers, json!({"action": "get", "node": shown}).to_string());
    }
}

fn unescape(text: &str) -> String {
    let mut bytes = Vec::new();
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        match first {
            '%' => {
                bytes.push(u8::from_str_radix(&rest[1..3], 16).expect("two digits"));
                rest = &rest[3..];
            }
            other => {
                bytes.push(other as u8);
                rest = &rest[1..];
            }
        }
    }
    String::from_utf8(bytes).expect("URLs are text")
}
