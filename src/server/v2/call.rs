//! One request: its head, its sender, and the memory that its body takes.

use std::{
    net::IpAddr,
    sync::{Arc, OnceLock},
};

use axum::body::Body;
use http_body_util::BodyExt as _;
use hyper::{Method, body::Body as _, header::HeaderName, http::request::Parts};

use super::failure::Failure;
use crate::server::api::{Budget, Connection, Permit, Upload};

/// A body is in memory so many times before it is proposed: as a value, as an entry, and in buffers.
const COPIES: usize = 3;

pub(super) struct Call {
    pub head: Parts,
    budget: Arc<Budget>,
    connection: Connection,
    memory: OnceLock<Permit>,
    /// The memory for its result, until the response holds its own.
    pub result_memory: OnceLock<Permit>,
}

impl Call {
    pub fn new(head: Parts, budget: &Arc<Budget>) -> Self {
        let connection = head.extensions.get::<Connection>().cloned().unwrap_or_default();
        Self {
            head,
            budget: budget.clone(),
            connection,
            memory: OnceLock::new(),
            result_memory: OnceLock::new(),
        }
    }

    pub fn connection(&self) -> &Connection {
        &self.connection
    }

    pub fn ip(&self) -> Option<IpAddr> {
        self.connection().remote().map(|address| address.ip())
    }

    /// The client's address, for the log.
    pub fn remote(&self) -> String {
        self.connection().remote().map_or_else(|| "unix".into(), |address| address.to_string())
    }

    pub fn is_read(&self) -> bool {
        [Method::GET, Method::HEAD].contains(&self.head.method)
    }

    /// The first value of a header; empty if there is none.
    pub fn header(&self, name: HeaderName) -> &[u8] {
        self.head.headers.get(name).map_or(&[], |value| value.as_bytes())
    }

    /// Reads a body of at most `bytes_max`. `invalid` makes the route's failure for a larger or a broken one.
    pub async fn read(
        &self,
        mut body: Body,
        bytes_max: usize,
        invalid: fn(String) -> Failure,
    ) -> Result<Vec<u8>, Failure> {
        let (mut bytes, mut upload) = (Vec::new(), Upload::new(self.budget.clone(), self.connection.clone()));
        let length = body.size_hint().upper().map_or(bytes_max, |length| bytes_max.min(length as usize));
        while let Some(frame) = body.frame().await {
            let data = frame.map_err(|error| invalid(error.to_string()))?.into_data().unwrap_or_default();
            if bytes.len() + data.len() > bytes_max {
                return Err(invalid("http: POST too large".into()));
            }
            bytes.extend_from_slice(&data);
            upload.advance(data.len());
            upload.admit(bytes.len(), COPIES * length).await?;
        }
        if let Some(permit) = upload.finish() {
            self.memory.get_or_init(|| permit);
        }
        Ok(bytes)
    }
}
