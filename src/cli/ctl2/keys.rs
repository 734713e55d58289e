//! The v2 commands that read, write and delete keys and directories, and their three output formats: simple, extended
//! and JSON.

use std::{fmt::Write as _, io::Read as _};

use bytes::Bytes;
use hyper::Method;
use serde::Serialize;

use super::{
    client::Request,
    errors::{report_bare, report_keys_error, report_labelled},
    globals::Session,
    http::{Body, Form, encode_form},
    keys_api::{Reply, request},
    line::Call,
};
use crate::{
    cli::{
        emit,
        fail::{Exit, Failure, Outcome},
        gnu_flags::warn_of_surplus,
        words,
    },
    go,
    v2::{Action, Node, Timestamp},
};

pub async fn get(call: &Call) -> Outcome {
    let session = call.connect().await?;
    let reply = send(session, &read_request(call, key(call)?)).await?;
    if reply.node.dir {
        return Err(report_bare(format_args!("{}: is a directory", reply.node.key)));
    }
    print(call, &reply)
}

pub async fn ls(call: &Call) -> Outcome {
    let key = call.flags.args.first().map_or("/", String::as_str);
    let session = call.connect().await?;
    let reply = send(session, &read_request(call, key)).await?;
    if !is_simple(call) {
        return print(call, &reply);
    }
    let mut out = String::new();
    let nodes = if reply.node.dir { &reply.node.nodes[..] } else { std::slice::from_ref(&reply.node) };
    let dir_suffix = if call.flags.is_on("p") { "/" } else { "" };
    list(nodes, dir_suffix, &mut out);
    emit(out.into())
}

fn list(nodes: &[Node], dir_suffix: &str, out: &mut String) {
    for node in nodes {
        let _ = writeln!(out, "{}{}", node.key, if node.dir { dir_suffix } else { "" });
        list(&node.nodes, dir_suffix, out);
    }
}

/// Runs the v2 commands `set`, `mk` and `update`. `exists` is `Some(true)` if the key must already exist, `Some(false)`
/// if it must not, and `None` if either is allowed.
pub async fn set(call: &Call, exists: Option<bool>) -> Outcome {
    let session = call.connect().await?;
    let key = key(call)?;
    let value = value(call)?;
    check_utf8(&words::bytes(key))?;
    check_utf8(&value)?;
    warn_of_surplus(&call.flags);

    let form = Form::from([("value", value)]);
    let write = if call.flags.is_on("in-order") {
        request(Method::POST, key, [])
    } else {
        put_request(key, exists, conditions(call, "swap-with-value", "swap-with-index"))
    };
    let reply = send(session, &with_form(call, write, form)).await?;
    print(call, &reply)
}

/// Runs the v2 commands `setdir`, `mkdir` and `updatedir`. If `exists` is set, it says whether the directory must
/// already exist or must not.
pub async fn set_dir(call: &Call, exists: Option<bool>) -> Outcome {
    let session = call.connect().await?;
    let key = key(call)?;
    check_utf8(&words::bytes(key))?;
    let write = put_request(key, exists, vec![("dir", "true".into())]);
    let reply = send(session, &with_form(call, write, Form::new())).await?;
    if is_simple(call) { Ok(()) } else { print(call, &reply) }
}

/// Runs the v2 command `rm`, or `rmdir` if `dir` is true.
pub async fn remove(call: &Call, dir: bool) -> Outcome {
    let session = call.connect().await?;
    let key = key(call)?;
    check_utf8(&words::bytes(key))?;
    if call.flags.args.len() > 1 {
        diag!("Warning: the arguments after the key are ignored.");
    }

    let mut query = conditions(call, "with-value", "with-index");
    if dir || call.flags.is_on("dir") {
        query.push(("dir", "true".into()));
    }
    if call.flags.is_on("recursive") {
        query.push(("recursive", "true".into()));
    }
    let delete = Request { once: true, ..request(Method::DELETE, key, query) };
    let reply = send(session, &delete).await?;
    if reply.node.dir && is_simple(call) { Ok(()) } else { print(call, &reply) }
}

async fn send(mut session: Session, request: &Request) -> Result<Reply, Failure> {
    let response = session.send(request).await.map_err(report_keys_error)?;
    Reply::of(&response).map_err(report_keys_error)
}

/// Fails if a key or value to be written is not valid UTF-8, because the v2 API would return the invalid bytes as
/// U+FFFD.
fn check_utf8(bytes: &[u8]) -> Outcome {
    if std::str::from_utf8(bytes).is_err() {
        return Err(report_labelled(
            Exit::BadArgs,
            "the v2 API keeps only keys and values that are valid UTF-8",
        ));
    }
    Ok(())
}

/// Returns the key, which is the command's first argument. Fails if it is missing.
pub fn key(call: &Call) -> Result<&str, Failure> {
    call.flags.args.first().map(String::as_str).ok_or_else(|| report_labelled(Exit::BadArgs, "key required"))
}

/// Returns the value to write: the command's second argument, or else all of standard input.
fn value(call: &Call) -> Result<Bytes, Failure> {
    if let Some(value) = call.flags.args.get(1) {
        return Ok(words::bytes(value));
    }
    let mut value = Vec::new();
    match std::io::stdin().read_to_end(&mut value) {
        Ok(1..) => Ok(value.into()),
        Ok(0) | Err(_) => Err(report_labelled(Exit::BadArgs, "value required")),
    }
}

fn read_request(call: &Call, key: &str) -> Request {
    let fields = [("recursive", "recursive"), ("sorted", "sort"), ("quorum", "quorum")];
    request(Method::GET, key, fields.map(|(field, flag)| (field, call.flags.is_on(flag).to_string())))
}

fn put_request(key: &str, exists: Option<bool>, mut query: Vec<(&'static str, String)>) -> Request {
    if let Some(exists) = exists {
        query.push(("prevExist", exists.to_string()));
    }
    Request { once: exists == Some(false), ..request(Method::PUT, key, query) }
}

/// Returns the query fields `prevValue` and `prevIndex` of a compare-and-swap or compare-and-delete, taken from the two
/// named flags. Flags that are not set are left out.
fn conditions(call: &Call, value_flag: &str, index_flag: &str) -> Vec<(&'static str, String)> {
    let value = call.flags.text(value_flag);
    let index = call.flags.int(index_flag).cast_unsigned();
    let mut query = Vec::new();
    if !value.is_empty() {
        query.push(("prevValue", value.to_owned()));
    }
    if index != 0 {
        query.push(("prevIndex", index.to_string()));
    }
    query
}

/// Sets `form` as the URL-encoded body of `request`, adding a `ttl` field if `--ttl` is positive.
fn with_form(call: &Call, request: Request, mut form: Form) -> Request {
    let ttl = call.flags.int("ttl");
    if ttl > 0 {
        form.insert("ttl", ttl.to_string().into());
    }
    let body = Body { content_type: "application/x-www-form-urlencoded", text: encode_form(&form) };
    Request { body: Some(body), ..request }
}

fn is_simple(call: &Call) -> bool {
    call.global.text("output") == "simple"
}

/// Prints the response to a v2 keys request in the format selected by `--output`.
pub fn print(call: &Call, reply: &Reply) -> Outcome {
    let Reply { action, node, prev_node, index } = reply;
    let previous = match prev_node {
        Some(prev_node) => format!("PrevNode.Value: {}", value_line(prev_node)),
        None => String::new(),
    };
    let text = match call.global.text("output") {
        "simple" if *action == Action::Delete => previous,
        "simple" => value_line(node),
        "extended" => {
            let Node { key, created_index, modified_index, ttl, .. } = node;
            let body =
                if *action == Action::Delete { String::new() } else { format!("\n{}", value_line(node)) };
            format!(
                "Key: {key}\nCreated-Index: {created_index}\nModified-Index: {modified_index}\n\
                 {previous}TTL: {ttl}\nIndex: {index}\n{body}"
            )
        }
        "json" => {
            let prev_node = prev_node.as_ref().map(JsonNode::from);
            go::json(&JsonReply { action: *action, node: node.into(), prev_node }) + "\n"
        }
        other => {
            diag!("Unsupported output format: {other}");
            return Ok(());
        }
    };
    emit(text.into())
}

fn value_line(node: &Node) -> String {
    format!("{}\n", node.value.as_deref().unwrap_or_default())
}

/// A v2 keys response as etcdctl prints it with `--output json`. Compared with the server's JSON, it orders the fields
/// differently and keeps more empty ones.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct JsonReply<'a> {
    action: Action,
    node: JsonNode<'a>,
    prev_node: Option<JsonNode<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct JsonNode<'a> {
    key: &'a str,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    dir: bool,
    value: &'a str,
    nodes: Option<Vec<Self>>,
    created_index: u64,
    modified_index: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    expiration: Option<Timestamp>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl: Option<i64>,
}

impl<'a> From<&'a Node> for JsonNode<'a> {
    fn from(node: &'a Node) -> Self {
        Self {
            key: &node.key,
            dir: node.dir,
            value: node.value.as_deref().unwrap_or_default(),
            nodes: if node.nodes.is_empty() {
                None
            } else {
                Some(node.nodes.iter().map(Self::from).collect())
            },
            created_index: node.created_index,
            modified_index: node.modified_index,
            expiration: node.expiration,
            ttl: (node.ttl != 0).then_some(node.ttl),
        }
    }
}
