//! Adapts the readers and writers of `age` and gzip to [`Filter`], so that a backup of any size passes in chunks.
#![cfg_attr(not(feature = "cli"), allow(dead_code))]

use std::{
    cell::Cell,
    collections::VecDeque,
    io::{self, ErrorKind, Read, Write},
    iter,
    sync::Arc,
};

use age::{
    DecryptError, EncryptError, Identity, Recipient,
    stream::{StreamReader, StreamWriter},
};
use age_core::format::{FileKey, Stanza};
use bytes::Bytes;
use flate2::{Compression, read::MultiGzDecoder, write::GzEncoder};

use crate::{
    archive::{Filter, KeyId},
    sync::{Mutex, lock},
};

/// The maximum size of the header of an encrypted backup.
pub(crate) const HEADER_BYTES_MAX: usize = 64 << 10;

/// The maximum size of one decrypted chunk. However well a backup was compressed, it takes no more memory.
const CHUNK_BYTES: usize = 256 << 10;

/// The tag of an additional stanza in the header, which names the key. `age` ignores stanzas that it does not know.
const KEY_ID_TAG: &str = "kontiki-key-id";

/// Returns whether a file that begins with `start` is in the age format.
pub(crate) fn is_encrypted(start: &[u8]) -> bool {
    start.starts_with(b"age-encryption.org/")
}

/// Returns the id of the key that the header at the beginning of `start` names. Files of other programs name none.
pub(crate) fn key_in_header(start: &[u8]) -> Option<KeyId> {
    struct Finder(Cell<Option<KeyId>>);

    impl Identity for Finder {
        fn unwrap_stanza(&self, stanza: &Stanza) -> Option<Result<FileKey, DecryptError>> {
            if stanza.tag == KEY_ID_TAG {
                self.0.set(KeyId::of(stanza.args.first()?));
            }
            None
        }
    }

    let finder = Finder(Cell::new(None));
    // The decryption always fails. It runs only to show each stanza of the header to the finder.
    let _ = age::Decryptor::new_buffered(start).ok()?.decrypt(iter::once(&finder as &dyn Identity));
    finder.0.get()
}

/// A recipient that also writes the id of its key into the header.
struct Named<'r> {
    id: KeyId,
    recipient: &'r dyn Recipient,
}

#[allow(clippy::disallowed_types, reason = "the trait's signature")]
impl Recipient for Named<'_> {
    fn wrap_file_key(
        &self,
        file_key: &FileKey,
    ) -> Result<(Vec<Stanza>, std::collections::HashSet<String>), EncryptError> {
        let (mut stanzas, labels) = self.recipient.wrap_file_key(file_key)?;
        stanzas.push(Stanza { tag: KEY_ID_TAG.into(), args: vec![self.id.to_string()], body: Vec::new() });
        Ok((stanzas, labels))
    }
}

/// A buffer between a filter and the reader or writer that it has wrapped. Clones share the buffer.
#[derive(Clone, Default)]
struct Pipe(Arc<Mutex<Buffer>>);

#[derive(Default)]
struct Buffer {
    bytes: VecDeque<u8>,
    has_ended: bool,
}

impl Write for Pipe {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        lock(&self.0).bytes.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Read for Pipe {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let mut buffer = lock(&self.0);
        if buffer.bytes.is_empty() && !buffer.has_ended {
            // The readers above keep their state, and go on at the next call.
            return Err(ErrorKind::WouldBlock.into());
        }
        buffer.bytes.read(bytes)
    }
}

pub(super) struct Encryptor {
    /// `None` once the output is complete.
    writer: Option<GzEncoder<StreamWriter<Pipe>>>,
    input: VecDeque<Bytes>,
    has_ended: bool,
    output: Pipe,
}

impl Encryptor {
    pub fn new(id: KeyId, recipient: &dyn Recipient) -> io::Result<Self> {
        let named = Named { id, recipient };
        let header = age::Encryptor::with_recipients(iter::once(&named as &dyn Recipient));
        let output = Pipe::default();
        let encrypting = header.map_err(io::Error::other)?.wrap_output(output.clone())?;
        let writer = GzEncoder::new(encrypting, Compression::fast());
        Ok(Self { writer: Some(writer), input: VecDeque::new(), has_ended: false, output })
    }
}

impl Filter for Encryptor {
    fn push(&mut self, chunk: Bytes) {
        self.input.push_back(chunk);
    }

    fn end(&mut self) {
        self.has_ended = true;
    }

    fn pull(&mut self) -> io::Result<Option<Bytes>> {
        if let Some(writer) = &mut self.writer {
            for chunk in self.input.drain(..) {
                writer.write_all(&chunk)?;
            }
        }
        if self.has_ended
            && let Some(writer) = self.writer.take()
        {
            writer.finish()?.finish()?;
        }

        let output = std::mem::take(&mut lock(&self.output.0).bytes);
        if output.is_empty() {
            return Ok(None);
        }
        Ok(Some(Vec::from(output).into()))
    }
}

pub(super) struct Decryptor {
    identity: Arc<dyn Identity + Send + Sync>,
    input: Pipe,
    /// `None` until the header has arrived. This kind of decoder reads to the end of its input, where `age` detects a
    /// truncated file.
    reader: Option<MultiGzDecoder<StreamReader<Pipe>>>,
}

impl Decryptor {
    pub fn new(identity: Arc<dyn Identity + Send + Sync>) -> Self {
        Self { identity, input: Pipe::default(), reader: None }
    }

    fn has_header(&self) -> bool {
        let buffer = lock(&self.input.0);
        buffer.has_ended || buffer.bytes.len() >= HEADER_BYTES_MAX
    }

    fn read_header(&self) -> Result<StreamReader<Pipe>, DecryptError> {
        age::Decryptor::new(self.input.clone())?.decrypt(iter::once(&*self.identity as &dyn Identity))
    }
}

impl Filter for Decryptor {
    fn push(&mut self, chunk: Bytes) {
        lock(&self.input.0).bytes.extend(&chunk[..]);
    }

    fn end(&mut self) {
        lock(&self.input.0).has_ended = true;
    }

    fn pull(&mut self) -> io::Result<Option<Bytes>> {
        if self.reader.is_none() && self.has_header() {
            let decrypting = self.read_header().map_err(io::Error::other)?;
            self.reader = Some(MultiGzDecoder::new(decrypting));
        }
        let Some(reader) = &mut self.reader else { return Ok(None) };
        let mut chunk = Vec::new();
        // `WouldBlock` only means that the input so far is used up. `chunk` keeps what was read before.
        if let Err(error) = reader.take(CHUNK_BYTES as u64).read_to_end(&mut chunk)
            && error.kind() != ErrorKind::WouldBlock
        {
            return Err(error);
        }
        if chunk.is_empty() { Ok(None) } else { Ok(Some(chunk.into())) }
    }
}
