//! The HTTP client of the generated v2 sessions. It records each request with its response, normalized so that the
//! responses of etcd and Kontiki can be compared.

use std::sync::LazyLock;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{Response, body::Incoming, client::conn::http1, header, http::response::Parts};
use hyper_util::rt::TokioIo;
use regex::{Captures, Regex};
use serde_json::Value;
use support::{
    http,
    server::Server,
    wait::{until, within},
};
use tokio::net::TcpStream;

pub const FORM: &str = "application/x-www-form-urlencoded";
pub const JSON: &str = "application/json";

/// The placeholder for the member's id in requests and recorded responses. `OWN_PEER_URL` is the placeholder for its
/// peer URL.
pub const OWN_ID: &str = "OWN-ID";
pub const OWN_PEER_URL: &str = "OWN-PEER-URL";

#[derive(Clone, Debug, Default)]
pub struct Request {
    pub method: &'static str,
    pub target: String,
    pub content_type: Option<&'static str>,
    pub authorization: Option<String>,
    pub body: String,
}

impl Request {
    pub fn new(method: &'static str, target: impl Into<String>) -> Self {
        Self { method, target: target.into(), ..Self::default() }
    }

    pub fn with(self, content_type: &'static str, body: impl Into<String>) -> Self {
        Self { content_type: Some(content_type), body: body.into(), ..self }
    }
}

pub struct Exchange {
    pub request: String,
    /// The normalized response as text: its status, the compared headers, and its body.
    pub response: String,
}

impl Exchange {
    /// Returns the line that a fixture stores for this response: the status and a checksum.
    pub fn digest(&self) -> String {
        format!("{} {:08x}", &self.response[..3], crc32c::crc32c(self.response.as_bytes()))
    }
}

/// A v2 watch request (`wait=true`) whose response headers have arrived, and whose body has not been read yet.
pub struct Wait {
    request: Request,
    response: Response<Incoming>,
}

pub struct Client {
    address: String,
    /// The reusable HTTP connection. `None` before the first request, after a watch has taken it, or after the server
    /// has closed it.
    sender: Option<http1::SendRequest<Full<Bytes>>>,
    /// The member's id, peer URL and client URL, each with the placeholder that replaces it.
    own: [(String, &'static str); 3],
    /// The highest `X-Etcd-Index` header in any response so far.
    pub index: u64,
    pub exchanges: Vec<Exchange>,
}

impl Client {
    pub async fn connect(server: &Server) -> Self {
        // Setting the cluster version advances the v2 index, so wait for that first.
        until("a cluster version", async || {
            !http::get(server.url(), "/version").await.contains("not_decided")
        })
        .await;
        let members: Value =
            serde_json::from_str(&http::get(server.url(), "/v2/members").await).expect("JSON");
        let id = members["members"][0]["id"].as_str().expect("an id").to_owned();
        let own = [
            (id, OWN_ID),
            (server.member.peer_url.clone(), OWN_PEER_URL),
            (server.url().to_owned(), "OWN-CLIENT-URL"),
        ];
        Self { address: server.address().into(), sender: None, own, index: 0, exchanges: Vec::new() }
    }

    /// Sends `request`, records it with its response, and returns the HTTP status.
    pub async fn send(&mut self, request: Request) -> u16 {
        let (head, body) = self.begin(&request).await.into_parts();
        let body = within("a body", body.collect()).await.expect("a whole body").to_bytes();
        if head.headers.contains_key(header::CONNECTION) {
            self.sender = None;
        }
        self.note(&request, &head, &String::from_utf8_lossy(&body));
        head.status.as_u16()
    }

    pub async fn open_wait(&mut self, request: Request) -> Wait {
        let response = self.begin(&request).await;
        self.sender = None;
        Wait { request, response }
    }

    /// Reads a watch's response up to the end of the first line that contains `last`, or to the end of the body, and
    /// records it.
    pub async fn close_wait(&mut self, Wait { request, response }: Wait, last: &str) {
        let (head, mut body) = response.into_parts();
        let end = |text: &str| text.find(last).and_then(|at| Some(at + text[at..].find('\n')? + 1));
        let mut text = String::new();
        while end(&text).is_none() {
            let Some(frame) = within(&format!("an event for {request:?}"), body.frame()).await else { break };
            text += &String::from_utf8_lossy(&frame.expect("a whole body").into_data().unwrap_or_default());
        }
        self.note(&request, &head, &text[..end(&text).unwrap_or(text.len())]);
    }

    async fn begin(&mut self, request: &Request) -> Response<Incoming> {
        let real =
            |text: &str| self.own.iter().fold(text.to_owned(), |text, (own, name)| text.replace(name, own));
        let mut builder = hyper::Request::builder().method(request.method).uri(real(&request.target));
        let headers = [
            (header::HOST, Some("localhost")),
            (header::CONTENT_TYPE, request.content_type),
            (header::AUTHORIZATION, request.authorization.as_deref()),
        ];
        for (name, value) in headers.into_iter().filter_map(|(name, value)| Some((name, value?))) {
            builder = builder.header(name, value);
        }
        let sent = builder.body(Full::from(real(&request.body))).expect("a valid request");
        let mut sender = match self.sender.take() {
            Some(sender) => sender,
            None => self.dial().await,
        };
        sender.ready().await.expect("the connection stays");
        let response = within("a response", sender.send_request(sent)).await;
        self.sender = Some(sender);
        response.unwrap_or_else(|error| panic!("{request:?}: {error}"))
    }

    async fn dial(&self) -> http1::SendRequest<Full<Bytes>> {
        let stream = TcpStream::connect(&self.address).await.expect("it listens");
        stream.set_nodelay(true).expect("a TCP socket");
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.expect("HTTP/1.1");
        tokio::spawn(connection);
        sender
    }

    fn note(&mut self, request: &Request, head: &Parts, body: &str) {
        let value = |name| head.headers.get(name).and_then(|value| value.to_str().ok());
        self.index =
            self.index.max(value("x-etcd-index").map_or(0, |index| index.parse().expect("a number")));
        let mut response = head.status.as_u16().to_string();
        for name in ["content-type", "allow", "location", "x-etcd-index", "x-content-type-options"] {
            response.extend(value(name).map(|value| format!(" {name}={value}")));
        }
        for name in ["x-etcd-cluster-id", "x-raft-index", "x-raft-term", "access-control-allow-origin"] {
            response.extend(value(name).map(|_| format!(" {name}")));
        }
        // etcd escapes a U+FFFD that replaces invalid UTF-8, but not one that was in the input.
        let mut body = mask_times(body).replace("\\ufffd", "\u{fffd}");
        if body.contains("\"nodes\"") && !request.target.contains("sorted=true") {
            let mut event: Value = serde_json::from_str(&body).expect("JSON");
            sort(&mut event["node"]);
            body = event.to_string();
        }
        let body = self.own.iter().fold(body, |body, (own, name)| body.replace(own, name));
        self.exchanges
            .push(Exchange { request: format!("{request:?}"), response: format!("{response} {body:?}") });
    }
}

/// Returns `body` without expiration times, and with each remaining TTL rounded up to a multiple of 1,000 seconds.
fn mask_times(body: &str) -> String {
    static TIMES: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r#""expiration":"[0-9-]{10}T[0-9:]{8}(?:\.[0-9]*[1-9])?Z","ttl":([0-9]+)"#)
            .expect("a pattern")
    });
    let rounded = |found: &Captures| {
        format!("\"ttl\":{}", found[1].parse::<u64>().expect("digits").next_multiple_of(1_000))
    };
    TIMES.replace_all(body, rounded).into_owned()
}

fn sort(node: &mut Value) {
    if let Some(Value::Array(nodes)) = node.get_mut("nodes") {
        nodes.iter_mut().for_each(sort);
        nodes.sort_by_key(|node| node["key"].to_string());
    }
}
