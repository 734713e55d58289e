//! JSON helpers for the v2 API's handlers. For compatibility with etcd, they encode values and decode objects the way
//! Go's `encoding/json` does.

use axum::body::Body;
use hyper::{Response, StatusCode};
use serde::Serialize;
use serde_json::{Map, Value};

use crate::{go, server::net::responses::response_with};

pub(super) const JSON: &str = "application/json";

/// The maximum size of a JSON request body, in bytes.
pub(super) const BODY_BYTES_MAX: usize = 1 << 20;

/// Encodes `value` as Go-compatible JSON, followed by a newline.
pub(super) fn line(value: &impl Serialize) -> String {
    go::json(value) + "\n"
}

pub(super) fn response(status: StatusCode, value: &impl Serialize) -> Response<Body> {
    response_with(status, JSON, line(value))
}

/// Builds a JSON response whose body has no trailing newline, as some of etcd's v2 endpoints send it.
pub(super) fn bare_response(status: StatusCode, value: &impl Serialize) -> Response<Body> {
    response_with(status, JSON, go::json(value))
}

/// A decoding error: a JSON value has a different type than the field that it is decoded into.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Mismatch {
    /// The JSON type of the value that was found, such as `number`.
    pub found: &'static str,
    /// The Go type that etcd has for the field, such as `[]string`, for use in a Go-style error message.
    pub expected: &'static str,
}

fn mismatch(value: &Value, expected: &'static str) -> Mismatch {
    let found = match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    };
    Mismatch { found, expected }
}

/// A view of a JSON object that looks up fields as Go's decoder does: names match case-insensitively, and `null` counts
/// as absent.
#[derive(Clone, Copy)]
pub(super) struct Fields<'v>(Option<&'v Map<String, Value>>);

impl<'v> Fields<'v> {
    pub fn of(value: &'v Value) -> Result<Self, Mismatch> {
        match value {
            Value::Null | Value::Object(_) => Ok(Self(value.as_object())),
            other => Err(mismatch(other, "struct")),
        }
    }

    fn get(self, name: &str) -> &'v Value {
        let Some(fields) = self.0 else { return &Value::Null };
        match fields.iter().rfind(|(key, _)| key.eq_ignore_ascii_case(name)) {
            Some((_, value)) => value,
            None => &Value::Null,
        }
    }

    pub fn is_absent(self) -> bool {
        self.0.is_none()
    }

    pub fn object(self, name: &str) -> Result<Self, Mismatch> {
        Self::of(self.get(name))
    }

    pub fn text(self, name: &str) -> Result<String, Mismatch> {
        text(self.get(name))
    }

    pub fn list(self, name: &str) -> Result<Option<Vec<String>>, Mismatch> {
        match self.get(name) {
            Value::Null => Ok(None),
            Value::Array(items) => items.iter().map(text).collect::<Result<_, _>>().map(Some),
            other => Err(mismatch(other, "[]string")),
        }
    }
}

fn text(value: &Value) -> Result<String, Mismatch> {
    match value {
        Value::Null => Ok(String::new()),
        Value::String(text) => Ok(text.clone()),
        other => Err(mismatch(other, "string")),
    }
}
