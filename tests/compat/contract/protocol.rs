//! Contract tests for the gRPC layer itself: unknown services and methods, malformed messages, the Health service, and
//! request metadata. Responses are compared with those of etcd 3.5.1.

use std::path::PathBuf;

use bytes::Bytes;
use kontiki::wire::{
    codec::Raw,
    etcdserverpb::{RangeRequest, RangeResponse, kv_client::KvClient},
};
use prost::Message;
use support::{process, server::Member};
use tonic::{Request, codegen::http::uri::PathAndQuery, metadata::MetadataValue};
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

use super::server::{Answers, Server};

async fn raw(server: &Server, path: &'static str, body: &'static [u8]) -> String {
    let mut grpc = tonic::client::Grpc::new(server.channel.clone());
    grpc.ready().await.expect("the server is there");
    let request = Request::new(Bytes::from_static(body));
    match grpc.unary(request, PathAndQuery::from_static(path), Raw).await {
        Ok(answer) => match RangeResponse::decode(answer.into_inner()) {
            Ok(found) => format!("OK {:?} {}", found.header.map(|header| header.revision), found.count),
            Err(error) => format!("not a range: {error}"),
        },
        Err(status) => format!("ERR {:?} {:?}", status.code(), status.message()),
    }
}

async fn health(server: &Server, service: &str) -> String {
    let mut client = HealthClient::new(server.channel.clone());
    let request = HealthCheckRequest { service: service.to_owned() };
    let check = match client.check(request.clone()).await {
        Ok(answer) => format!("{:?}", answer.get_ref().status()),
        Err(status) => format!("ERR {:?} {:?}", status.code(), status.message()),
    };
    let watch = match client.watch(request).await {
        Ok(stream) => format!("{:?}", stream.into_inner().message().await.map(|m| m.map(|m| m.status))),
        Err(status) => format!("ERR {:?} {:?}", status.code(), status.message()),
    };
    format!("check {check}; watch {watch}")
}

async fn with_metadata(server: &Server, key: &'static str, value: &'static str) -> String {
    let mut request = Request::new(RangeRequest { key: "a".into(), ..Default::default() });
    request.metadata_mut().insert(key, MetadataValue::from_static(value));
    match KvClient::new(server.channel.clone()).range(request).await {
        Ok(answer) => format!("OK {}", answer.get_ref().count),
        Err(status) => format!("ERR {:?} {:?}", status.code(), status.message()),
    }
}

async fn session(server: &mut Server) -> Vec<String> {
    const RANGE: &str = "/etcdserverpb.KV/Range";
    let mut answers = Vec::new();
    for path in [
        "/etcdserverpb.KV/Nope",
        "/nosuch.Svc/M",
        "/etcdserverpb.kv/Range",
        "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
    ] {
        answers.push(raw(server, path, b"").await);
    }
    // An empty body is a request without a key; an unknown field is skipped.
    for body in [&b""[..], &b"\x0a\x01a"[..], &b"\x0a\x01a\xf8\x07\x01"[..]] {
        answers.push(raw(server, RANGE, body).await);
    }
    // Compare only the start of the error, because the rest comes from the protobuf library.
    let garbage = raw(server, RANGE, b"\x0a\x7f").await;
    assert!(garbage.starts_with("ERR Internal \"grpc: error unmarshalling request: "), "{garbage}");
    for service in ["", "etcdserverpb.KV"] {
        answers.push(health(server, service).await);
    }
    for (key, value) in
        [("hasleader", "true"), ("hasleader", "no"), ("client-api-version", "3.5"), ("token", "no.token")]
    {
        answers.push(with_metadata(server, key, value).await);
    }
    answers
}

#[tokio::test]
async fn protocol() {
    let Answers { mut etcd, ours } = Answers::to("protocol", session).await;
    // 3.5.1 rejects an unknown token even while auth is disabled; 3.5.10 does not.
    *etcd.last_mut().expect("answers") = "OK 0".into();
    assert_eq!(ours, etcd);
}

/// Asserts that the gRPC method `Health/List` of `binary` reports the server as serving. etcd 3.5.1 lacks the method,
/// so no recorded session covers it.
async fn assert_health_is_listed(binary: PathBuf) {
    let server = Member::new().binary(binary).start().await;
    let mut grpc = tonic::client::Grpc::new(server.channel());
    grpc.ready().await.expect("the server is there");
    let path = PathAndQuery::from_static("/grpc.health.v1.Health/List");
    let listed = grpc.unary(Request::new(Bytes::new()), path, Raw).await.expect("List").into_inner();
    // A map with one entry, whose key is empty, and may be left out, and whose value is SERVING.
    let entries: [&[u8]; 2] = [b"\x0a\x04\x12\x02\x08\x01", b"\x0a\x06\x0a\x00\x12\x02\x08\x01"];
    assert!(entries.contains(&&listed[..]), "{listed:?}");
}

#[tokio::test]
async fn health_list_reports_kontiki_as_serving() {
    assert_health_is_listed(process::kontiki()).await;
}

#[tokio::test]
#[ignore = "needs a real etcd"]
async fn health_list_reports_etcd_as_serving() {
    assert_health_is_listed(process::etcd("etcd")).await;
}
