//! The client of the generated sessions. It sends a request over gRPC or JSON, and normalizes the response so that
//! those of different servers can be compared.

use std::{collections::BTreeMap, time::Duration};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{Method, client::conn::http1, header};
use hyper_util::rt::TokioIo;
use kontiki::wire::codec::Raw;
use prost_reflect::DynamicMessage;
use serde_json::{Value, json};
use support::{ports::address_of, server::Server};
use tokio::{net::TcpStream, time::timeout};
use tonic::{Code, Status, client::Grpc, codec::Streaming, metadata::MetadataValue, transport::Channel};

use super::{forms::Body, requests::Request};
use crate::own::VARYING_FIELDS;

type Json = http1::SendRequest<Full<Bytes>>;

async fn connect_json(address: &str) -> Json {
    let stream = TcpStream::connect(address).await.expect("it listens");
    let (json, connection) = http1::handshake(TokioIo::new(stream)).await.expect("HTTP/1.1");
    tokio::spawn(connection);
    json
}

/// A client for one server, which sends requests over both gRPC and the JSON gateway.
pub struct Client {
    grpc: Grpc<Channel>,
    /// The persistent HTTP connection for JSON requests. `None` if each JSON request opens a new connection.
    json: Option<Json>,
    /// The server's client and peer addresses (`host:port`), which are masked in responses.
    ports: [String; 2],
    /// The auth token of each user that has logged in, by user name.
    tokens: BTreeMap<String, String>,
}

impl Client {
    /// Returns a client that sends all JSON requests on one connection. It is used for Kontiki, which must keep that
    /// connection open after every response.
    pub async fn connect(server: &Server) -> Self {
        Self { json: Some(connect_json(server.address()).await), ..Self::reconnecting(server) }
    }

    /// Returns a client that opens a new connection for each JSON request. It is used for etcd, which may close the
    /// connection between requests.
    pub fn reconnecting(server: &Server) -> Self {
        let ports = [server.address(), address_of(&server.member.peer_url)].map(str::to_owned);
        Self { grpc: Grpc::new(server.channel()), json: None, ports, tokens: BTreeMap::new() }
    }

    /// Sends `request`, and returns the normalized response as text: its status, then its body or error message.
    /// Returns `waits` if there is no response within `wait_max`.
    pub async fn ask(&mut self, request: &Request, wait_max: Duration) -> String {
        let token = match request.user {
            Some("") | None => None,
            Some(user) => Some(self.tokens.get(user).cloned().unwrap_or_else(|| "no.1".to_owned())),
        };
        let answer = async {
            match &request.body {
                Body::Grpc(message) => self.grpc(request, message.clone(), token).await,
                Body::Json(text) => self.json(request, text, token).await,
            }
        };
        let answer = timeout(wait_max, answer).await.unwrap_or_else(|_| "waits".to_owned());
        self.normalize(request, answer)
    }

    async fn grpc(&mut self, request: &Request, message: Vec<u8>, token: Option<String>) -> String {
        self.grpc.ready().await.expect("the server is there");
        let path = format!("/{}", request.method.name).parse().expect("a path");
        let mut asked = tonic::Request::new(tokio_stream::iter([Bytes::from(message)]));
        if let Some(token) = token {
            asked.metadata_mut().insert("token", MetadataValue::try_from(token).expect("it is plain text"));
        }
        let answer = match self.grpc.streaming(asked, path, Raw).await {
            Ok(answer) => whole(request, answer.into_inner()).await,
            Err(status) => Err(status),
        };
        match answer {
            Ok(answer) => {
                let answer = DynamicMessage::decode(request.answer.clone(), &answer[..]);
                let answer = serde_json::to_value(answer.expect("a message of this kind"));
                format!("OK {}", answer.expect("it has a form"))
            }
            Err(status) if status.code() == Code::Unknown => format!("unknown {}", status.message()),
            Err(status) => format!("{} {}", i32::from(status.code()), status.message()),
        }
    }

    async fn json(&mut self, request: &Request, text: &str, token: Option<String>) -> String {
        let json = match &mut self.json {
            Some(json) => json,
            None => &mut connect_json(&self.ports[0]).await,
        };
        json.ready().await.expect("the connection stays");
        let asked = hyper::Request::builder()
            .method(Method::POST)
            .uri(format!("/v3/{}", request.method.path))
            .header(header::HOST, "localhost");
        let asked = match token {
            Some(token) => asked.header(header::AUTHORIZATION, token),
            None => asked,
        };
        let asked = asked.body(Full::new(Bytes::from(text.to_owned()))).expect("a request");
        let answer = json.send_request(asked).await.expect("an answer");
        let status = answer.status().as_u16();
        let body = answer.into_body().collect().await.expect("the body is whole").to_bytes();
        format!("{status} {}", String::from_utf8_lossy(&body).trim_end())
    }

    /// Returns `answer` without the values that vary between clusters or over time, such as addresses, ids and
    /// remaining TTLs. Also saves the token from a successful login.
    fn normalize(&mut self, request: &Request, mut answer: String) -> String {
        for (port, name) in self.ports.iter().zip(["CLIENT", "PEER"]) {
            answer = answer.replace(port, name);
        }
        let Some((status, text)) = answer.split_once(' ') else { return answer };
        let (status, text) = (status.to_owned(), text.to_owned());
        let Ok(mut value) = serde_json::from_str::<Value>(&text) else {
            // Drop the rest of the message, which comes from the protobuf library. etcd words this error differently
            // for streams.
            let known = ["error unmarshalling request", "failed to unmarshal the received message"];
            let found = known.iter().find_map(|known| answer.find(known));
            return found.map_or(answer.clone(), |at| format!("{}no message", &answer[..at]));
        };
        if let (Some(user), Some(token)) = (&request.logs_in, value.get("token").and_then(Value::as_str)) {
            self.tokens.insert(user.clone(), token.to_owned());
        }
        mask_fields(&mut value);
        if request.method.name.ends_with("/Hash") {
            value["hash"] = Value::Null;
        }
        // etcd 3.7 has the text only in `message`, and not also in `error`.
        if let (None, Some(message)) = (value.get("error"), value.get("message").cloned()) {
            value["error"] = message;
        }
        format!("{status} {value}")
    }
}

/// Returns all messages of a response stream, concatenated into one. For `Watch` and `Observe`, which never end,
/// returns only the first.
async fn whole(request: &Request, mut answers: Streaming<Bytes>) -> Result<Vec<u8>, Status> {
    let endless = ["Watch", "Observe"].iter().any(|name| request.method.name.ends_with(name));
    let mut whole = Vec::new();
    while let Some(answer) = answers.message().await? {
        whole.extend_from_slice(&answer);
        if endless {
            break;
        }
    }
    Ok(whole)
}

fn mask_fields(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            let status = fields.contains_key("raftIndex") || fields.contains_key("blob");
            fields.retain(|name, _| !VARYING_FIELDS.contains(&name.as_str()) || name == "version" && !status);
            fields.values_mut().for_each(mask_fields);
            // etcd lists the keys of a lease in the order of a hash map.
            if let Some(Value::Array(keys)) = fields.get_mut("keys") {
                keys.sort_by_key(|key| key.as_str().and_then(|key| STANDARD.decode(key).ok()));
            }
            if let Some(ttl) = fields.get_mut("TTL") {
                let seconds = ttl.as_str().and_then(|ttl| ttl.parse::<i64>().ok()).unwrap_or_default();
                *ttl = json!(if seconds > 0 { (seconds - 1) / 600 + 1 } else { seconds });
            }
        }
        Value::Array(values) => {
            values.iter_mut().for_each(mask_fields);
            if values.iter().any(|value| value.get("peerURLs").is_some()) {
                // They are sorted by their ids, which differ.
                values.sort_by_key(Value::to_string);
            }
        }
        // Ids of members and clusters.
        Value::String(text)
            if text.len() >= 16 && text.parse::<u64>().is_ok_and(|id| id != i64::MAX as u64) =>
        {
            *value = json!("ID");
        }
        _ => {}
    }
}
