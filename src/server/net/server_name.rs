//! Serves TLS clients whose server name (SNI) is not a host name, such as `etcd.example:2379` from HAProxy. Go accepts
//! such names, and a listener has one certificate and never reads the name. rustls 0.23 rejects them, and only 0.24 has
//! an option against that (`InvalidSniPolicy`), which can replace this module.
//!
//! The name can't simply be removed from the ClientHello, because both ends hash that message into the handshake's
//! transcript. So the name is hidden from rustls's parser, but not from the transcript:
//!
//! ```text
//!   ClientHello ── swap ──▶ rustls ──┬── swap ──▶ transcript hash
//!                                    └── swap ──▶ check of the client's signature (TLS 1.2)
//! ```
//!
//! [`swap_name_extension`] exchanges the name's extension type with one that rustls ignores. It is its own inverse, so
//! the transcript has exactly the bytes that were received, and a ClientHello that was altered in transit still fails
//! the handshake. Only connections that rustls has rejected for their name take this path.

use std::{
    io,
    sync::{Arc, LazyLock},
};

use rustls::{
    CipherSuiteCommon, Error, HandshakeKind, PeerMisbehaved, ServerConfig, ServerConnection,
    SupportedCipherSuite, Tls12CipherSuite, Tls13CipherSuite,
    crypto::{
        aws_lc_rs,
        hash::{Context, Hash, HashAlgorithm, Output},
    },
};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// The content type of a handshake record.
const HANDSHAKE: u8 = 22;

/// The type of the handshake message ClientHello.
const CLIENT_HELLO: u8 = 1;

/// The type of the extension `server_name`.
const SERVER_NAME: [u8; 2] = [0, 0];

/// An extension type from the range for private use, which rustls ignores.
const HIDDEN_NAME: [u8; 2] = [0xff, 0x4b];

/// The size of a record's header: the content type, the version, and two bytes of length.
const RECORD_HEADER_BYTES: usize = 5;

/// The maximum size of a record's payload.
const FRAGMENT_BYTES_MAX: usize = 16 << 10;

/// The maximum number of bytes that are kept of a ClientHello. rustls accepts none above 64 KiB.
const HELLO_BYTES_MAX: usize = 128 << 10;

/// Which ClientHello the rustls connection is given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Hello {
    /// The message as the client sent it.
    Original,
    /// The message after [`swap_name_extension`].
    NameHidden,
}

/// Reads a client's ClientHello, and returns a connection that has processed it and can continue the handshake.
/// `hiding_config` builds the configuration for [`Hello::NameHidden`]. If rustls rejects the client, its alert is sent.
pub(super) async fn accept_hello(
    socket: &mut (impl AsyncRead + AsyncWrite + Unpin),
    config: Arc<ServerConfig>,
    hiding_config: impl FnOnce() -> io::Result<Arc<ServerConfig>>,
) -> io::Result<ServerConnection> {
    let mut received = Vec::new();
    let mut connection = ServerConnection::new(config).map_err(io::Error::other)?;
    let mut result = read_original(socket, &mut connection, &mut received).await;
    if result.as_ref().is_err_and(is_invalid_name) {
        // The first connection is dropped before it has sent its alert.
        connection = ServerConnection::new(hiding_config()?).map_err(io::Error::other)?;
        result = read_with_name_hidden(socket, &mut connection, &received).await;
    }
    if let Err(error) = result {
        // The client may have closed the connection already.
        let _ = send_pending(socket, &mut connection).await;
        return Err(error);
    }
    Ok(connection)
}

fn is_invalid_name(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<Error>());
    matches!(cause, Some(Error::PeerMisbehaved(PeerMisbehaved::ServerNameMustContainOneHostName)))
}

/// Passes the client's bytes to `connection` until it has a response, and keeps a copy of them in `received`.
async fn read_original(
    socket: &mut (impl AsyncRead + Unpin),
    connection: &mut ServerConnection,
    received: &mut Vec<u8>,
) -> io::Result<()> {
    while !connection.wants_write() {
        let known_bytes = received.len();
        check_size(known_bytes)?;
        received.reserve(4096);
        if socket.read_buf(received).await? == 0 {
            return Err(closed_early());
        }
        feed(connection, &received[known_bytes..])?;
    }
    Ok(())
}

/// Passes the client's ClientHello to `connection` with its name hidden. `received` has been read from `socket`
/// already.
async fn read_with_name_hidden(
    socket: &mut (impl AsyncRead + AsyncWrite + Unpin),
    connection: &mut ServerConnection,
    received: &[u8],
) -> io::Result<()> {
    let mut input = received.chain(socket);
    pass_swapped_hello(&mut input, connection).await?;
    // A client whose key share does not suit the server sends a second ClientHello, with the same name.
    if connection.handshake_kind() == Some(HandshakeKind::FullWithHelloRetryRequest) {
        let (_, socket) = input.get_mut();
        send_pending(socket, connection).await?;
        pass_swapped_hello(&mut input, connection).await?;
    }
    let (unread, _) = input.into_inner();
    feed(connection, unread)
}

/// Reads the records of one handshake message, and passes it to `connection` after [`swap_name_extension`]. Records of
/// other types are passed unchanged.
async fn pass_swapped_hello(
    input: &mut (impl AsyncRead + Unpin),
    connection: &mut ServerConnection,
) -> io::Result<()> {
    let mut hello = Vec::new();
    // A handshake message begins with its type and three bytes of length.
    while end_of_vector(&hello, 1, 3).is_none() {
        check_size(hello.len())?;
        let record = read_record(input).await?;
        if record[0] == HANDSHAKE {
            hello.extend_from_slice(&record[RECORD_HEADER_BYTES..]);
        } else {
            feed(connection, &record)?;
        }
    }
    swap_name_extension(&mut hello);
    // The transcript does not cover the records' headers, so they need not be the client's.
    for fragment in hello.chunks(FRAGMENT_BYTES_MAX) {
        feed(connection, &handshake_record(fragment))?;
    }
    Ok(())
}

async fn read_record(input: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut record = vec![0; RECORD_HEADER_BYTES];
    input.read_exact(&mut record).await?;
    let payload_bytes = u16::from_be_bytes([record[3], record[4]]);
    record.resize(RECORD_HEADER_BYTES + usize::from(payload_bytes), 0);
    input.read_exact(&mut record[RECORD_HEADER_BYTES..]).await?;
    Ok(record)
}

fn handshake_record(fragment: &[u8]) -> Vec<u8> {
    let length = u16::try_from(fragment.len()).expect("a fragment fits into a record");
    let mut record = vec![HANDSHAKE, 3, 3];
    record.extend_from_slice(&length.to_be_bytes());
    record.extend_from_slice(fragment);
    record
}

fn check_size(hello_bytes: usize) -> io::Result<()> {
    if hello_bytes > HELLO_BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "tls: the ClientHello is too long"));
    }
    Ok(())
}

fn closed_early() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "tls handshake eof")
}

/// Makes `connection` process `bytes` from the client.
fn feed(connection: &mut ServerConnection, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        if connection.read_tls(&mut bytes)? == 0 {
            return Err(closed_early());
        }
        connection
            .process_new_packets()
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    }
    Ok(())
}

/// Writes all that `connection` has to send.
async fn send_pending(
    socket: &mut (impl AsyncWrite + Unpin),
    connection: &mut ServerConnection,
) -> io::Result<()> {
    let mut pending = Vec::new();
    while connection.wants_write() {
        connection.write_tls(&mut pending)?;
    }
    socket.write_all(&pending).await
}

/// If `messages` begins with a ClientHello, exchanges the extension types [`SERVER_NAME`] and [`HIDDEN_NAME`] in it.
/// Nothing else changes, so a second call restores any input.
pub(super) fn swap_name_extension(messages: &mut [u8]) {
    for offset in extension_offsets(messages).unwrap_or_default() {
        let extension_type = &mut messages[offset..offset + 2];
        if extension_type == SERVER_NAME {
            extension_type.copy_from_slice(&HIDDEN_NAME);
        } else if extension_type == HIDDEN_NAME {
            extension_type.copy_from_slice(&SERVER_NAME);
        }
    }
}

/// Returns the offset of each extension of the ClientHello at the start of `messages`. Returns `None` if that message
/// is malformed or of another type.
fn extension_offsets(messages: &[u8]) -> Option<Vec<usize>> {
    if messages.first() != Some(&CLIENT_HELLO) {
        return None;
    }
    let hello = &messages[..end_of_vector(messages, 1, 3)?];
    // The message's header, the version and the random bytes have fixed sizes.
    let session_id = 4 + 2 + 32;
    let cipher_suites = end_of_vector(hello, session_id, 1)?;
    let compression_methods = end_of_vector(hello, cipher_suites, 2)?;
    let extensions = end_of_vector(hello, compression_methods, 1)?;

    let mut offsets = Vec::new();
    // The list begins with two bytes of length, and each extension with two bytes of type.
    let mut offset = extensions + 2;
    while offset < hello.len() {
        offsets.push(offset);
        offset = end_of_vector(hello, offset + 2, 2)?;
    }
    Some(offsets)
}

/// Returns the offset after the vector whose length field of `length_bytes` is at `start`. Returns `None` if `bytes`
/// ends before that.
fn end_of_vector(bytes: &[u8], start: usize, length_bytes: usize) -> Option<usize> {
    let field = bytes.get(start..start + length_bytes)?;
    let length = field.iter().fold(0, |length, byte| (length << 8) | usize::from(*byte));
    let end = start + length_bytes + length;
    if end <= bytes.len() { Some(end) } else { None }
}

/// Returns the default cipher suites of AWS-LC, for a connection that is given [`Hello::NameHidden`]. Their transcript
/// hashes see the original ClientHello.
pub(super) fn restoring_suites() -> Vec<SupportedCipherSuite> {
    // rustls takes static references, so the suites are leaked, once.
    static SUITES: LazyLock<Vec<SupportedCipherSuite>> =
        LazyLock::new(|| aws_lc_rs::DEFAULT_CIPHER_SUITES.iter().map(restoring_suite).collect());
    SUITES.clone()
}

fn restoring_suite(suite: &SupportedCipherSuite) -> SupportedCipherSuite {
    match *suite {
        SupportedCipherSuite::Tls12(suite) => {
            let restoring = Tls12CipherSuite { common: with_restoring_hash(&suite.common), ..*suite };
            SupportedCipherSuite::Tls12(Box::leak(Box::new(restoring)))
        }
        SupportedCipherSuite::Tls13(suite) => {
            let restoring = Tls13CipherSuite { common: with_restoring_hash(&suite.common), ..*suite };
            SupportedCipherSuite::Tls13(Box::leak(Box::new(restoring)))
        }
    }
}

fn with_restoring_hash(common: &CipherSuiteCommon) -> CipherSuiteCommon {
    let hash_provider = Box::leak(Box::new(RestoringHash(common.hash_provider)));
    CipherSuiteCommon { hash_provider, ..*common }
}

/// A hash function whose incremental form, which rustls uses for transcripts, undoes [`swap_name_extension`].
struct RestoringHash(&'static dyn Hash);

impl Hash for RestoringHash {
    fn start(&self) -> Box<dyn Context> {
        Box::new(RestoringContext(self.0.start()))
    }

    fn hash(&self, data: &[u8]) -> Output {
        self.0.hash(data)
    }

    fn output_len(&self) -> usize {
        self.0.output_len()
    }

    fn algorithm(&self) -> HashAlgorithm {
        self.0.algorithm()
    }
}

struct RestoringContext(Box<dyn Context>);

impl Context for RestoringContext {
    fn fork_finish(&self) -> Output {
        self.0.fork_finish()
    }

    fn fork(&self) -> Box<dyn Context> {
        Box::new(Self(self.0.fork()))
    }

    fn finish(self: Box<Self>) -> Output {
        self.0.finish()
    }

    fn update(&mut self, data: &[u8]) {
        // rustls adds each received message in one call. If it stopped doing so, these handshakes would fail.
        let mut original = data.to_vec();
        swap_name_extension(&mut original);
        self.0.update(&original);
    }
}

#[cfg(test)]
mod tests;
