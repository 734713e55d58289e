//! The context of one v2 API request, which the handlers share: its HTTP head, its connection, and its reservations in
//! the memory budget. It also reads the request body within that budget.

use std::{
    net::IpAddr,
    sync::{Arc, OnceLock},
};

use axum::body::Body;
use http_body_util::BodyExt as _;
use hyper::{Method, body::Body as _, header::HeaderName, http::request::Parts};

use super::failure::Failure;
use crate::server::api::{Budget, Connection, Permit, Upload};

/// The factor by which a request body's size is multiplied for the memory budget. Before it is proposed, the body
/// exists three times: as a value, as a log entry, and in buffers.
const COPIES: usize = 3;

pub(super) struct Call {
    pub head: Parts,
    budget: Arc<Budget>,
    connection: Connection,
    memory: OnceLock<Permit>,
    /// The memory reserved for the result of this request. It covers the result until the encoded response has its own
    /// reservation.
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

    /// Returns the client's address for log messages, or `unix` if the connection has none.
    pub fn remote(&self) -> String {
        match self.connection().remote() {
            Some(address) => address.to_string(),
            None => "unix".into(),
        }
    }

    pub fn is_read(&self) -> bool {
        [Method::GET, Method::HEAD].contains(&self.head.method)
    }

    /// Returns the first value of the request header `name`, or an empty slice if the header is absent.
    pub fn header(&self, name: HeaderName) -> &[u8] {
        self.head.headers.get(name).map_or(&[], |value| value.as_bytes())
    }

    /// Reads a request body of at most `bytes_max` bytes, and reserves memory for it. If the body is larger or cannot
    /// be read, `invalid` converts the error text into the failure that suits the route.
    pub async fn read(
        &self,
        mut body: Body,
        bytes_max: usize,
        invalid: fn(String) -> Failure,
    ) -> Result<Vec<u8>, Failure> {
        let mut bytes = Vec::new();
        let mut upload = Upload::new(self.budget.clone(), self.connection.clone());
        let expected_bytes = match body.size_hint().upper() {
            Some(length) => bytes_max.min(length as usize),
            None => bytes_max,
        };
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| invalid(error.to_string()))?;
            let data = frame.into_data().unwrap_or_default();
            if bytes.len() + data.len() > bytes_max {
                return Err(invalid("http: POST too large".into()));
            }
            bytes.extend_from_slice(&data);
            upload.advance(data.len());
            upload.admit(bytes.len(), COPIES * expected_bytes).await?;
        }
        if let Some(permit) = upload.finish() {
            self.memory.get_or_init(|| permit);
        }
        Ok(bytes)
    }
}
