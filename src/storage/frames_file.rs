//! Writes and reads files that hold a stream of checksummed frames, in the format of the `framed` module. Snapshot
//! bodies and the saved key index are stored this way.

use std::{
    io,
    path::{Path, PathBuf},
};

use bytes::{Bytes, BytesMut};

use super::{Disk, DiskFile, OpenMode};
use crate::{
    error::Fault,
    framed::{self, Broken, Frames, MAGIC_BYTES},
};

/// The number of bytes that a `FramesReader` reads from its file at a time.
const READ_BYTES: usize = 256 << 10;

/// Writes a stream of checksummed frames to a file, one frame at a time.
pub(crate) struct FramesWriter<F> {
    file: F,
    path: PathBuf,
    offset: u64,
    checksum: u32,
}

impl<F: DiskFile> FramesWriter<F> {
    /// Creates the file at `path`, replacing any existing one, and starts its stream of frames with `magic`.
    pub fn create(
        disk: &impl Disk<File = F>,
        path: &Path,
        magic: &'static [u8; MAGIC_BYTES],
    ) -> Result<Self, Fault> {
        let file = disk.open(path, OpenMode::Truncate).map_err(|e| cannot_write(path, e))?;
        let (start, checksum) = framed::start(magic);
        let mut writer = Self { file, path: path.to_owned(), offset: 0, checksum };
        writer.put(&start)?;
        Ok(writer)
    }

    /// Appends one frame to the file. `fill` writes the frame's payload into the buffer that it is given.
    pub fn write_frame(&mut self, fill: impl FnOnce(&mut BytesMut)) -> Result<(), Fault> {
        let frame = framed::frame(&mut self.checksum, fill);
        self.put(&frame)
    }

    /// Writes the stream's end marker. Returns the file, which is not synced yet, and the checksum of the whole stream.
    pub fn finish(mut self) -> Result<(F, u32), Fault> {
        self.put(&framed::end(self.checksum))?;
        Ok((self.file, self.checksum))
    }

    fn put(&mut self, bytes: &[u8]) -> Result<(), Fault> {
        self.file.write_at(self.offset, bytes).map_err(|e| cannot_write(&self.path, e))?;
        self.offset += bytes.len() as u64;
        Ok(())
    }
}

fn cannot_write(path: &Path, error: io::Error) -> Fault {
    Fault::io(format!("write {}", path.display()), error)
}

/// An iterator over the payloads of the checksummed frames in a file. At the end of the file it checks that the stream
/// is complete, and that it has the expected checksum if one was given. Iteration stops after an error.
pub(crate) struct FramesReader<F> {
    file: F,
    path: PathBuf,
    /// The checksum that the whole stream of frames must have, or `None` if none was recorded.
    expected_checksum: Option<u32>,
    offset: u64,
    frames: Frames,
    done: bool,
}

impl<F: DiskFile> FramesReader<F> {
    /// Creates a reader of the frames in `file`, which must begin with `magic` and, if `expected_checksum` is given,
    /// have that checksum. `path` is used only in error messages.
    pub fn new(
        file: F,
        path: PathBuf,
        magic: &'static [u8; MAGIC_BYTES],
        expected_checksum: Option<u32>,
    ) -> Self {
        Self { file, path, expected_checksum, offset: 0, frames: Frames::new(magic), done: false }
    }

    fn read(&mut self) -> Result<Option<Bytes>, Fault> {
        loop {
            if let Some(payload) = self.frames.next_frame().map_err(|broken| self.corrupt(broken))? {
                assert!(!payload.is_empty(), "empty frame is reserved as the end marker");
                return Ok(Some(payload));
            }

            let mut buffer = vec![0; READ_BYTES];
            let length = self
                .file
                .read_at(self.offset, &mut buffer)
                .map_err(|e| Fault::reading(format!("read {}", self.path.display()), e))?;
            if length == 0 {
                let checksum = self.frames.finish().map_err(|broken| self.corrupt(broken))?;
                if self.expected_checksum.is_some_and(|expected| expected != checksum) {
                    return Err(
                        self.corrupt(Broken("checksum does not match the one recorded in the backend"))
                    );
                }
                return Ok(None);
            }
            self.offset += length as u64;
            self.frames.push(&buffer[..length]);
        }
    }

    fn corrupt(&self, Broken(why): Broken) -> Fault {
        Fault::corrupt(format!("{}: {why}", self.path.display()))
    }
}

impl<F: DiskFile> Iterator for FramesReader<F> {
    type Item = Result<Bytes, Fault>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.done {
            return None;
        }
        let next = self.read().transpose();
        self.done = !matches!(next, Some(Ok(_)));
        next
    }
}
