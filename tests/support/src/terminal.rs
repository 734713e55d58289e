//! Runs a program in a pseudo-terminal, for tests of interactive commands. A test can type keys, resize the terminal,
//! and wait for output.

use std::{
    fs::File,
    io::{Read as _, Write as _},
    os::fd::OwnedFd,
    process::Child,
    sync::{Arc, Mutex},
    thread,
};

use rustix::{
    fs::{Mode, OFlags},
    pty::{self, OpenptFlags},
    termios::{self, LocalModes, Winsize},
};

use crate::{
    process::{Program, Signal, send_signal},
    wait::poll,
};

/// A pseudo-terminal that is the standard input, output and error of a running program. Dropping it kills the program.
#[derive(Debug)]
pub struct Terminal {
    master: File,
    slave: OwnedFd,
    child: Child,
    output: Arc<Mutex<Vec<u8>>>,
}

impl Terminal {
    /// Starts a program in a terminal of 120 columns and 40 lines.
    pub fn spawn(program: &Program) -> Self {
        let master = pty::openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC);
        let master = File::from(master.expect("open a pseudo-terminal"));
        pty::grantpt(&master).and_then(|()| pty::unlockpt(&master)).expect("unlock the terminal");
        let name = pty::ptsname(&master, Vec::new()).expect("get the terminal's name");
        let slave = rustix::fs::open(name, OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC, Mode::empty());
        let slave = slave.expect("open the terminal");
        set_size(&master, 120, 40);
        let end = || slave.try_clone().expect("duplicate the terminal");
        let mut command = program.clone().env("TERM", "xterm").command();
        let child = command.stdin(end()).stdout(end()).stderr(end()).spawn().expect("start the program");
        let output = Arc::<Mutex<Vec<u8>>>::default();
        let (mut reader, written) = (master.try_clone().expect("duplicate the terminal"), output.clone());
        thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(count @ 1..) = reader.read(&mut buffer) {
                written.lock().expect("lock the output").extend(&buffer[..count]);
            }
        });
        Self { master, slave, child, output }
    }

    /// Writes `keys` to the terminal, as if the user had typed them.
    pub fn press(&self, keys: &str) {
        (&self.master).write_all(keys.as_bytes()).expect("write to the terminal");
    }

    /// Changes the terminal's size, and sends the program SIGWINCH.
    pub fn resize(&self, columns: u16, lines: u16) {
        set_size(&self.master, columns, lines);
        self.signal(Signal::WINCH);
    }

    /// Sends the program a signal.
    pub fn signal(&self, signal: Signal) {
        send_signal(self.child.id(), signal);
    }

    /// Returns everything that the program has written so far, including escape sequences.
    pub fn output(&self) -> String {
        String::from_utf8_lossy(&self.output.lock().expect("lock the output")).into_owned()
    }

    /// Waits until the program's output from this call on contains all of `parts`, and returns that output. Use it for
    /// a program that keeps redrawing the screen.
    pub async fn shows(&self, parts: &[&str]) -> String {
        let start = self.output.lock().expect("lock the output").len();
        self.wait_from(start, parts).await
    }

    /// Waits until the program's output since its start contains all of `parts`, and returns that output.
    pub async fn has_shown(&self, parts: &[&str]) -> String {
        self.wait_from(0, parts).await
    }

    async fn wait_from(&self, start: usize, parts: &[&str]) -> String {
        poll(&format!("the terminal does not show {parts:?}"), || {
            let text =
                String::from_utf8_lossy(&self.output.lock().expect("lock the output")[start..]).into_owned();
            let tail =
                || text[text.floor_char_boundary(text.len().saturating_sub(5000))..].replace('\x1b', "^");
            if parts.iter().all(|part| text.contains(part)) { Ok(text) } else { Err(tail()) }
        })
        .await
    }

    /// Returns whether the terminal is in cooked mode (echo, line editing and signal keys enabled), as a shell's
    /// commands expect.
    pub fn is_cooked(&self) -> bool {
        let modes = termios::tcgetattr(&self.slave).expect("get the terminal's modes").local_modes;
        modes.contains(LocalModes::ECHO | LocalModes::ICANON | LocalModes::ISIG)
    }

    /// Waits until the program exits. Returns its exit code, or `None` if a signal killed it.
    pub async fn exited(&mut self) -> Option<i32> {
        let status = || self.child.try_wait().expect("wait for a child").ok_or_else(String::new);
        poll("the program does not exit", status).await.code()
    }
}

fn set_size(terminal: &File, ws_col: u16, ws_row: u16) {
    let size = Winsize { ws_row, ws_col, ws_xpixel: 0, ws_ypixel: 0 };
    termios::tcsetwinsize(terminal, size).expect("set the terminal's size");
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
