//! Checks Kontiki against the list of etcd's API in `fixtures/wire.txt`. A real member must route each gRPC method and
//! JSON path, each protobuf field must have etcd's number and type, and each method must have a test of a successful
//! response.

use bytes::Bytes;
use http_body_util::Full;
use hyper::{StatusCode, client::conn::http1, header};
use hyper_util::rt::TokioIo;
use kontiki::wire::codec::Raw;
use prost_reflect::{Cardinality, DescriptorPool, EnumDescriptor, Kind, MessageDescriptor};
use support::server::Server;
use tokio::net::TcpStream;
use tonic::{Code, Status, client::Grpc};

use crate::{behaviour, contract, generated};

const INTERFACE: &str = include_str!("../fixtures/wire.txt");
const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// An invalid protobuf message: a field's tag without its value. Every method that exists rejects it immediately.
const BROKEN: &[u8] = &[0x08];

async fn grpc_serves(server: &Server, method: &str) -> bool {
    let mut client = Grpc::new(server.channel());
    client.ready().await.expect("the server is there");
    let once = tonic::Request::new(tokio_stream::iter([Bytes::from_static(BROKEN)]));
    let answer = match client.streaming(once, method.parse().expect("a path"), Raw).await {
        Ok(stream) => stream.into_inner().message().await,
        Err(status) => Err(status),
    };
    match answer.as_ref().map_err(Status::code) {
        Err(Code::Internal) => true,
        Err(Code::Unimplemented) => false,
        other => panic!("{method} took half a message: {other:?}"),
    }
}

async fn json_serves(server: &Server, path: &str) -> bool {
    let stream = TcpStream::connect(server.address()).await.expect("it listens");
    let (mut client, connection) = http1::handshake(TokioIo::new(stream)).await.expect("HTTP/1.1");
    tokio::spawn(connection);
    let request = hyper::Request::post(path).header(header::HOST, "localhost");
    let request = request.body(Full::new(Bytes::from_static(b"{half"))).expect("a request");
    match client.send_request(request).await.expect("an answer").status() {
        StatusCode::BAD_REQUEST => true,
        StatusCode::NOT_FOUND => false,
        other => panic!("{path} took half an object: {other}"),
    }
}

/// Returns the path of each of etcd's gRPC methods, with its paths in the JSON gateway.
fn methods() -> impl Iterator<Item = (&'static str, Vec<&'static str>)> {
    INTERFACE.lines().filter(|line| line.starts_with('/')).map(|line| {
        let mut words = line.split(' ');
        (words.next().expect("a method"), words.collect())
    })
}

#[tokio::test]
async fn every_grpc_method_and_json_path_of_etcd_has_a_route() {
    let server = Server::start().await;
    let mut missing = Vec::new();
    for (method, paths) in methods() {
        missing.extend((!grpc_serves(&server, method).await).then_some(method));
        for path in paths {
            missing.extend((!json_serves(&server, path).await).then_some(path));
        }
    }
    assert!(missing.is_empty(), "these have no route: {missing:?}");
}

/// The methods whose response content the generated sessions mask, so those sessions don't count as a test of them.
const MASKED: [&str; 2] = ["/etcdserverpb.Maintenance/Hash", "/etcdserverpb.Maintenance/Snapshot"];

/// The methods whose successful call only a contract session tests, as (method, session name, text in etcd's recorded
/// response).
const IN_CONTRACT: [(&str, &str, &str); 3] = [
    ("/etcdserverpb.Maintenance/Snapshot", "upkeep", "OK sound true hash true"),
    ("/grpc.health.v1.Health/Check", "protocol", "check Serving"),
    ("/grpc.health.v1.Health/Watch", "protocol", "watch Ok(Some(1))"),
];

#[test]
fn each_method_has_a_successful_call_whose_response_is_checked() {
    let mut checked = generated::successful_methods();
    checked.retain(|method| !MASKED.contains(&method.as_str()));
    for (method, session, response) in IN_CONTRACT {
        assert!(contract::recorded(session).contains(response), "{session} has no success of {method}");
        checked.insert(method.into());
    }
    checked.extend(behaviour::METHODS.iter().map(|&method| method.into()));
    let all: Vec<_> = methods().map(|(method, _)| method).collect();
    assert!(checked.iter().all(|method| all.contains(&method.as_str())), "not all in wire.txt: {checked:#?}");
    let missing: Vec<_> = all.iter().filter(|method| !checked.contains(**method)).collect();
    assert!(missing.is_empty(), "add a scenario to behaviour.rs for each of {missing:#?}");
}

fn fields(message: &MessageDescriptor) -> Vec<String> {
    let field = |field: prost_reflect::FieldDescriptor| {
        let kind = match field.kind() {
            Kind::Message(kind) => kind.full_name().to_owned(),
            Kind::Enum(kind) => kind.full_name().to_owned(),
            plain => format!("{plain:?}").to_lowercase(),
        };
        let repeated = if field.cardinality() == Cardinality::Repeated { "repeated " } else { "" };
        format!("{} {} {repeated}{kind}", field.number(), field.name())
    };
    message.fields().map(field).collect()
}

fn values(numbers: &EnumDescriptor) -> Vec<String> {
    numbers.values().map(|value| format!("{} {}", value.number(), value.name())).collect()
}

#[test]
fn every_protobuf_field_has_the_same_number_and_type_as_in_etcd() {
    let pool = DescriptorPool::decode(DESCRIPTORS).expect("the build has written it");
    for line in INTERFACE.lines() {
        let Some((kind, rest)) = line.split_once(' ') else { continue };
        let (name, theirs) = rest.split_once(':').unwrap_or_default();
        let ours = match kind {
            "message" => pool.get_message_by_name(name).map(|message| fields(&message)),
            "enum" => pool.get_enum_by_name(name).map(|numbers| values(&numbers)),
            _ => continue,
        };
        let ours = ours.unwrap_or_else(|| panic!("there is no {name}"));
        for item in theirs.split(", ").map(str::trim).filter(|item| !item.is_empty()) {
            assert!(ours.iter().any(|ours| ours == item), "{name} has no `{item}`: {ours:?}");
        }
    }
}
