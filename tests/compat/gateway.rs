//! Tests that the JSON gateway of a real member responds as etcd's does. `fixtures/gateway.txt` holds the requests,
//! with the exact responses of etcd 3.5.1.
//!
//! When you add cases to the file, `KONTIKI_SHOW=1` prints every response that differs instead of stopping at the
//! first.

use std::env;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{Request, body::Incoming, client::conn::http1, header};
use hyper_util::rt::TokioIo;
use support::{
    ports::port_of,
    server::{Member, Server},
    wait::HANG_TIMEOUT,
};
use tokio::{net::TcpStream, time::timeout};

use crate::own::VARYING_FIELDS;

/// One case of `fixtures/gateway.txt`: a request's head (`METHOD PATH | HEADER: VALUE`) and body, and etcd's response.
struct Case<'f> {
    head: &'f str,
    body: &'f str,
    /// Further requests, as (head, body), to send after the first line of the streamed response has arrived.
    meanwhile: Vec<(&'f str, &'f str)>,
    /// The expected HTTP status. `STATUS lines` means a stream of which only the first lines are compared, and `any`
    /// accepts every response.
    expected: &'f str,
    answer: Vec<&'f str>,
}

fn cases(file: &str) -> Vec<Case<'_>> {
    file.split("\n\n").filter(|case| !case.trim().is_empty()).map(case).collect()
}

fn case(text: &str) -> Case<'_> {
    let mut lines = text.lines().filter(|line| !line.starts_with('#')).peekable();
    let head =
        lines.next().and_then(|line| line.strip_prefix("> ")).unwrap_or_else(|| panic!("no request: {text}"));
    let body = lines.next_if(|line| !line.starts_with(['<', '&'])).unwrap_or_default();
    let mut meanwhile = Vec::new();
    while let Some(head) = lines.next_if(|line| line.starts_with("& ")) {
        meanwhile.push((&head[2..], lines.next().expect("a body")));
    }
    let expected =
        lines.next().and_then(|line| line.strip_prefix("< ")).unwrap_or_else(|| panic!("no answer: {text}"));
    Case { head, body, meanwhile, expected, answer: lines.collect() }
}

/// Returns `line` with the values masked that differ between clusters: long numbers such as ids, hashes, and the fields
/// in `VARYING_FIELDS`.
fn masked(line: &str) -> String {
    // The recordings are of etcd 3.5, whose status lacks these fields.
    let mut text =
        line.replace(r#","storageVersion":"3.5.0","dbSizeQuota":"2147483648","downgradeInfo":{}"#, "");
    for field in VARYING_FIELDS {
        let name = format!("\"{field}\":\"");
        if let Some((before, rest)) = line.split_once(&name)
            && let Some((_, after)) = rest.split_once('"')
            && !(field == "version" && before.contains("_revision"))
        {
            let value = &rest[..rest.len() - after.len() - 1];
            text = text.replace(&format!("{name}{value}\""), &format!("{name}*\""));
        }
    }
    if let Some((before, _)) = text.clone().split_once("\"hash\":") {
        text = format!("{before}\"hash\":*}}");
    }
    let mut parts = Vec::new();
    for part in text.split_inclusive(|letter: char| !letter.is_ascii_digit()) {
        let digits = part.trim_end_matches(|letter: char| !letter.is_ascii_digit());
        parts.push(if digits.len() >= 16 { part.replace(digits, "N") } else { part.to_owned() });
    }
    parts.concat()
}

/// Sends one HTTP/1.1 request on a new connection, and returns the response. Each placeholder in `saved` is replaced by
/// its value in the headers and the body.
async fn send(
    server: &Server,
    head: &str,
    body: &str,
    saved: &[(String, String)],
) -> hyper::Response<Incoming> {
    let stream = TcpStream::connect(server.address()).await.expect("it listens");
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.expect("HTTP/1.1");
    tokio::spawn(connection);
    let filled = |text: &str| {
        saved.iter().fold(text.to_owned(), |text, (name, value)| text.replace(name.as_str(), value))
    };
    let mut parts = head.split(" | ");
    let (method, path) = parts.next().and_then(|first| first.split_once(' ')).expect("a method and a path");
    let mut request = Request::builder().method(method).uri(path).header(header::HOST, "localhost");
    for line in parts {
        let (name, value) = line.split_once(": ").expect("a header");
        let value = filled(value);
        request = request.header(name, value);
    }
    let request = request.body(Full::new(Bytes::from(filled(body)))).expect("a request");
    timeout(HANG_TIMEOUT, sender.send_request(request)).await.expect("in time").expect("an answer")
}

/// Returns the next line of a response body, or `None` at its end. `buffer` keeps the unread bytes between calls.
async fn next_line(body: &mut Incoming, buffer: &mut Vec<u8>) -> Option<String> {
    loop {
        if let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = buffer.drain(..=end).collect();
            return Some(String::from_utf8_lossy(&line[..end]).into_owned());
        }
        let Some(frame) = timeout(HANG_TIMEOUT, body.frame()).await.expect("in time") else { break };
        buffer.extend_from_slice(frame.expect("the body is whole").data_ref().map_or(&[][..], |data| data));
    }
    (!buffer.is_empty()).then(|| String::from_utf8_lossy(&std::mem::take(buffer)).into_owned())
}

#[tokio::test]
async fn json_gateway_responses_match_those_recorded_from_etcd() {
    let file = include_str!("../fixtures/gateway.txt");
    let server = Member::new().name("g1").flag("--bcrypt-cost=4").start().await;
    // Placeholders for later requests: `$1`, `$2`, ... for the tokens, and `$m` for the id of the added member.
    let mut saved = Vec::new();
    let mut differ = Vec::new();
    for case in cases(file) {
        let response = send(&server, case.head, case.body, &saved).await;
        let status = response.status().as_u16().to_string();
        let (mut body, mut buffer, mut lines) = (response.into_body(), Vec::new(), Vec::new());
        let stream = case.expected.ends_with("lines");
        while !(stream && lines.len() == case.answer.len())
            && let Some(line) = next_line(&mut body, &mut buffer).await
        {
            for (field, name) in [("\"token\":\"", "$"), ("\"member\":{\"ID\":\"", "$m")] {
                if let Some((_, value)) = line.split_once(field) {
                    let value = value.split('"').next().unwrap_or_default().to_owned();
                    let name = if name == "$" {
                        format!("${}", 1 + saved.iter().filter(|(name, _)| name != "$m").count())
                    } else {
                        name.to_owned()
                    };
                    saved.push((name, value));
                }
            }
            if lines.is_empty() {
                for (head, body) in &case.meanwhile {
                    send(&server, head, body, &saved).await;
                }
            }
            lines.push(line);
        }
        let place = |line: &str| {
            let line = line
                .replace(&server.port().to_string(), "2679")
                .replace(&port_of(&server.member.peer_url).to_string(), "2680");
            masked(&line)
        };
        let answered: Vec<_> = lines.iter().map(|line| place(line)).collect();
        let wanted: Vec<_> = case.answer.iter().map(|line| masked(line)).collect();
        let same = case.expected == "any" || (case.expected.starts_with(&status) && answered == wanted);
        if !same {
            let text = format!(
                "> {}\n{}\n{} {answered:#?}\netcd: {} {wanted:#?}",
                case.head, case.body, status, case.expected
            );
            assert!(env::var_os("KONTIKI_SHOW").is_some(), "{text}");
            differ.push(text);
        }
    }
    assert!(differ.is_empty(), "{} differ:\n{}", differ.len(), differ.join("\n\n"));
}
