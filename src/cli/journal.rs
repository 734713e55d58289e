//! Sends the server's log to systemd's journal (`--log-outputs systemd/journal`). It is one of the outputs that
//! `logging` writes to.
//!
//! The `tracing-journald` crate is not used, because it blocks while the journal is busy, drops what it can't send, and
//! does not put the JSON line in `MESSAGE`.

use std::{
    io::{self, Write as _},
    os::unix::net::UnixDatagram,
    path::Path,
};

use tracing::Level;

/// The datagram socket on which systemd's journal accepts entries.
const SOCKET: &str = "/run/systemd/journal/socket";

/// A connection to systemd's journal, or `None` if connecting failed. Log lines then go to stderr, as in etcd.
pub(super) struct Journal(Option<UnixDatagram>);

impl Journal {
    /// Connects to systemd's journal. If that fails, the returned value writes to stderr instead.
    pub fn open() -> Self {
        Self(connect(Path::new(SOCKET)).ok())
    }

    /// Sends one log line to the journal without blocking. If the journal is busy or unavailable, the line goes to
    /// stderr, so that logging never stalls the server.
    pub fn write(&self, line: &[u8], level: Level) -> io::Result<()> {
        match &self.0 {
            Some(socket) if socket.send(&encode_entry(line, level)).is_ok() => Ok(()),
            Some(_) | None => io::stderr().write_all(line),
        }
    }
}

fn connect(path: &Path) -> io::Result<UnixDatagram> {
    let socket = UnixDatagram::unbound()?;
    socket.connect(path)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Encodes a log line in the journal's native protocol. The message is length-prefixed, so its contents can't inject
/// other fields.
fn encode_entry(line: &[u8], level: Level) -> Vec<u8> {
    let priority = match level {
        Level::ERROR => 3,
        Level::WARN => 4,
        Level::INFO => 6,
        Level::DEBUG | Level::TRACE => 7,
    };
    let text = line.strip_suffix(b"\n").unwrap_or(line);
    let mut entry = format!("PRIORITY={priority}\nSYSLOG_IDENTIFIER=kontiki\nMESSAGE\n").into_bytes();
    entry.extend((text.len() as u64).to_le_bytes());
    entry.extend(text);
    entry.push(b'\n');
    entry
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixDatagram;

    use tracing::Level;

    use super::{Journal, connect};

    #[test]
    fn log_line_cannot_inject_journal_fields() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("socket");
        let journal = UnixDatagram::bind(&path).expect("a socket");
        let log = Journal(connect(&path).ok());
        log.write(b"a\nPRIORITY=0\n", Level::WARN).expect("it is sent");
        let mut buffer = [0; 100];
        let length = journal.recv(&mut buffer).expect("it arrives");
        let entry = b"PRIORITY=4\nSYSLOG_IDENTIFIER=kontiki\nMESSAGE\n\x0c\0\0\0\0\0\0\0a\nPRIORITY=0\n";
        assert_eq!(buffer[..length], entry[..]);
    }
}
