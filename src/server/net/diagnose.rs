//! Connects to a gRPC endpoint one step at a time, so that `ctl doctor` can say which step fails.

use std::{io, time::Duration};

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::timeout,
};

use super::{
    endpoint::Security,
    explain::{TlsCause, TlsFailure, explained},
    held_handshake::INSPECTION_PROTOCOL,
    proxy::Proxy,
    resolver,
    stream::{Socket, Stream},
};
use crate::go;

/// The first bytes of an HTTP/2 client: the connection preface, and an empty SETTINGS frame.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// The step at which a connection to an endpoint has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailedStep {
    /// The host name has no address.
    Name,
    /// No TCP connection was established, or the server closed it.
    Connection,
    /// One side speaks TLS and the other does not, or they have no version or cipher suite in common.
    Protocol,
    /// This client rejects the server's certificate.
    ServerCertificate,
    /// The server rejects this client's certificate, or demands one.
    ClientCertificate,
}

/// Why a connection to an endpoint has failed.
#[derive(Debug)]
pub(crate) struct DialFailure {
    pub step: FailedStep,
    pub error: String,
}

impl DialFailure {
    /// Describes `error`. Unless TLS has caused it, it belongs to the step `otherwise`.
    fn new(error: io::Error, otherwise: FailedStep) -> Self {
        let error = explained(error);
        let step = match TlsFailure::cause_of(&error) {
            Some(TlsCause::RemoteCertificate) => FailedStep::ServerCertificate,
            Some(TlsCause::OwnCertificate | TlsCause::OwnCertificateExpired) => FailedStep::ClientCertificate,
            Some(TlsCause::Protocol) => FailedStep::Protocol,
            None => otherwise,
        };
        Self { step, error: go::io_text(&error) }
    }
}

/// Awaits one step of a connection for at most `limit`.
async fn run_step<T>(
    step: FailedStep,
    limit: Duration,
    work: impl Future<Output = io::Result<T>>,
) -> Result<T, DialFailure> {
    match timeout(limit, work).await {
        Ok(result) => result.map_err(|error| DialFailure::new(error, step)),
        Err(_) => {
            Err(DialFailure { step, error: format!("no response within {}", go::format_duration(limit)) })
        }
    }
}

impl Security {
    /// Opens a connection to `endpoint` and closes it again. `limit` is the timeout of each step.
    pub(crate) async fn diagnose(&self, endpoint: &str, limit: Duration) -> Result<(), DialFailure> {
        let (scheme, address) = self.target(endpoint);
        let proxy = Proxy::for_grpc(scheme, &address)
            .map_err(|error| DialFailure::new(error, FailedStep::Connection))?;
        if proxy.is_some() {
            // The proxy resolves the name, so the lookup is no step of its own.
            let dial = self.clone().for_inspection().dial_grpc(endpoint.to_owned());
            let stream = run_step(FailedStep::Connection, limit, dial).await?;
            return exchange_prefaces(stream, limit).await;
        }

        if !scheme.is_unix() {
            let lookup = async { resolver::resolve(&address).await.map_err(io::Error::other) };
            run_step(FailedStep::Name, limit, lookup).await?;
        }
        let connect = Socket::connect(&address, scheme.is_unix(), None);
        let socket = run_step(FailedStep::Connection, limit, connect).await?;
        if !scheme.is_tls() {
            return exchange_prefaces(Stream::Plain(socket), limit).await;
        }
        let handshake = self.tls.greet(socket, &address, Some(INSPECTION_PROTOCOL));
        let stream = run_step(FailedStep::Connection, limit, handshake).await?;
        exchange_prefaces(stream, limit).await
    }
}

/// Sends HTTP/2's preface, and checks the server's first bytes. With TLS 1.3, a server rejects a client's certificate
/// only then. Silence for `limit` is no failure, because a starting member sends nothing before a request.
async fn exchange_prefaces(mut stream: Stream, limit: Duration) -> Result<(), DialFailure> {
    let mut first_bytes = [0; 5];
    let exchange = async {
        stream.write_all(PREFACE).await?;
        stream.flush().await?;
        stream.read(&mut first_bytes).await
    };
    let Ok(read) = timeout(limit, exchange).await else { return Ok(()) };
    let length = read.map_err(|error| DialFailure::new(error, FailedStep::Connection))?;
    match &first_bytes[..length] {
        [] => Err(DialFailure { step: FailedStep::Connection, error: "the server closed it at once".into() }),
        b"HTTP/" => Err(DialFailure {
            step: FailedStep::Protocol,
            error: "the server responds with HTTP/1, as a TLS port does to a plain connection".into(),
        }),
        _ => Ok(()),
    }
}
