//! systemd's journal as a log output (`--log-outputs systemd/journal`).
//!
//! `tracing-journald` blocks while the journal is busy, drops what it can't send, and has no JSON line as `MESSAGE`.

use std::{
    io::{self, Write as _},
    os::unix::net::UnixDatagram,
    path::Path,
};

use tracing::Level;

/// Where systemd takes entries.
const SOCKET: &str = "/run/systemd/journal/socket";

/// A connection to the journal. Without one, lines go to stderr, as with etcd.
pub(super) struct Journal(Option<UnixDatagram>);

impl Journal {
    /// Connects to the machine's journal.
    pub fn open() -> Self {
        Self(connect(Path::new(SOCKET)).ok())
    }

    /// Sends a line. A journal that is too busy to take it must not stop the server: stderr gets the line then.
    pub fn write(&self, line: &[u8], level: Level) -> io::Result<()> {
        match &self.0 {
            Some(socket) if socket.send(&entry(line, level)).is_ok() => Ok(()),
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

/// An entry in the journal's own format. The text has its length before it, so whatever it holds, it adds no fields.
fn entry(line: &[u8], level: Level) -> Vec<u8> {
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
    fn a_line_is_one_entry_whatever_it_holds() {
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
