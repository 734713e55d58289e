//! Tests Kontiki's own `Usage` and `Browse` services on real members, through the JSON gateway. This module has the
//! client and helpers that its submodules share.

mod browse;
mod holders;
mod load;
mod sizes;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};
use support::{http::request_with, server::Server};

/// A client of one member's JSON gateway, with an optional auth token and a `User-Agent`.
#[derive(Clone)]
struct Client {
    url: String,
    token: String,
    agent: &'static str,
}

impl Client {
    fn of(server: &Server) -> Self {
        Self { url: server.url().into(), token: String::new(), agent: "test" }
    }

    /// Returns a client that is logged in as the user `name`, whose password must equal the name.
    async fn signed_in(server: &Server, name: &str) -> Self {
        let client = Self::of(server);
        let signed = client.call("auth/authenticate", json!({"name": name, "password": name})).await;
        Self { token: signed["token"].as_str().expect("a token").into(), ..client }
    }

    /// Posts `body` to `/v3/{path}`, and returns the JSON response, or the message of an error response.
    async fn try_call(&self, path: &str, body: Value) -> Result<Value, String> {
        let mut headers = vec![("User-Agent", self.agent)];
        headers.extend((!self.token.is_empty()).then_some(("Authorization", self.token.as_str())));
        let (line, body) = (format!("POST /v3/{path}"), body.to_string());
        let response = request_with(&self.url, &line, &headers, body.as_bytes()).await.expect("a response");
        let (_, body) = response.split_once("\r\n\r\n").expect("a body");
        let body: Value = serde_json::from_str(body).unwrap_or_else(|_| panic!("no JSON: {response}"));
        body["message"].as_str().map(str::to_owned).map_or(Ok(body), Err)
    }

    async fn call(&self, path: &str, body: Value) -> Value {
        self.try_call(path, body).await.unwrap_or_else(|error| panic!("{path}: {error}"))
    }

    async fn usage(&self, method: &str) -> Value {
        self.call(&format!("kontiki/usage/{method}"), json!({})).await
    }

    async fn put(&self, key: &str, value: &str) {
        self.call("kv/put", json!({"key": encoded(key), "value": encoded(value)})).await;
    }
}

fn encoded(bytes: impl AsRef<[u8]>) -> String {
    STANDARD.encode(bytes)
}

/// Decodes a base64 JSON field to text, escaping bytes that are not printable ASCII. A missing field is empty.
fn text(field: &Value) -> String {
    STANDARD.decode(field.as_str().unwrap_or_default()).expect("base64").escape_ascii().to_string()
}

/// Returns the value of a numeric JSON field, which may be encoded as a string or a number. A missing field is 0.
fn number(field: &Value) -> f64 {
    field.as_str().map_or(field.as_f64().unwrap_or_default(), |digits| digits.parse().expect("a number"))
}

fn list(field: &Value) -> &[Value] {
    field.as_array().map_or(&[], Vec::as_slice)
}

/// Enables authentication with two users: `root`, and `ann`, who may read and write the keys under `/ann/`.
async fn enable_auth(server: &Server) {
    for line in [
        "user add root:root",
        "user add ann:ann",
        "role add anns",
        "role grant-permission anns --prefix readwrite /ann/",
        "user grant-role ann anns",
        "auth enable",
    ] {
        server.ctl().line(line).succeed().await;
    }
}

#[tokio::test]
async fn usage_service_requires_the_root_role_when_auth_is_enabled() {
    let server = Server::start().await;
    enable_auth(&server).await;
    let (root, ann) = (Client::signed_in(&server, "root").await, Client::signed_in(&server, "ann").await);
    for method in ["sizes", "load", "watches", "leases", "locks"] {
        let ask = async |client: &Client| {
            client.try_call(&format!("kontiki/usage/{method}"), json!({})).await.err()
        };
        assert_eq!(ask(&Client::of(&server)).await.as_deref(), Some("etcdserver: user name is empty"));
        assert_eq!(ask(&ann).await.as_deref(), Some("etcdserver: permission denied"));
        assert_eq!(ask(&root).await, None);
    }
}
