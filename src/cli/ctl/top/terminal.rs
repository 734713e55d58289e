//! Terminal I/O for the interactive view of `ctl top`: switches to the alternate screen, reads key presses, draws
//! frames, and restores the terminal afterwards. The event loop in `live` uses it.

use std::{
    env,
    io::{self, IsTerminal as _, Write as _},
    time::Duration,
};

use console::{Alignment, Key, Style, Term, pad_str};

use super::{
    screen::Size,
    text::{Line, Tone},
};
use crate::cli::prompt::Quiet;

/// The escape sequences that switch to the alternate screen, hide the cursor and turn off line wrapping.
const ENTER: &str = "\x1b[?1049h\x1b[?25l\x1b[?7l";
const LEAVE: &str = "\x1b[?7h\x1b[?25h\x1b[?1049l";

const KEY_POLL: Duration = Duration::from_millis(25);

/// Returns whether the interactive view can run: standard input and output are both terminals, and `TERM` is not
/// `dumb`.
pub fn is_interactive() -> bool {
    io::stdin().is_terminal()
        && io::stdout().is_terminal()
        && !env::var("TERM").is_ok_and(|term| term == "dumb")
}

/// Returns the width of standard output in columns, or `usize::MAX` if it is a file or a pipe.
pub fn width() -> usize {
    Term::stdout().size_checked().map_or(usize::MAX, |(_, columns)| columns.into())
}

/// The terminal in full-screen mode, for the interactive view. Dropping this value restores the terminal's previous
/// state.
pub struct Terminal {
    _quiet: Quiet,
}

impl Terminal {
    pub fn enter() -> io::Result<Self> {
        let terminal = Self { _quiet: Quiet::begin().ok_or_else(io::Error::last_os_error)? };
        write(ENTER)?;
        Ok(terminal)
    }

    pub fn size(&self) -> Size {
        let (height, width) = Term::stdout().size();
        Size { width: width.into(), height: height.into() }
    }

    /// Waits for a key press. This is cancel-safe: no key is lost if the future is dropped.
    pub async fn key(&self) -> io::Result<Key> {
        // The `console` crate's read blocks, and treats any signal as Ctrl-C. So call it only when input is available.
        while rustix::io::ioctl_fionread(io::stdin())? == 0 {
            tokio::time::sleep(KEY_POLL).await;
        }
        Term::stdout().read_key_raw()
    }

    /// Redraws the screen with `lines` in a single write, to avoid flicker.
    pub fn draw(&self, lines: &[Line], width: usize) -> io::Result<()> {
        let mut frame = String::new();
        for (index, line) in lines.iter().enumerate() {
            let width = if line.tone == Tone::Header { width } else { 0 };
            let text = pad_str(line.text(), width, Alignment::Left, None);
            // Moves to the line, and clears it.
            frame += &format!("\x1b[{};1H\x1b[K{}", index + 1, style(line.tone).apply_to(text));
        }
        write(&frame)
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // This fails only if the terminal is gone.
        let _ = write(LEAVE);
    }
}

/// Returns the terminal style for `tone`. The `console` crate omits styles if `NO_COLOR` is set.
fn style(tone: Tone) -> Style {
    match tone {
        Tone::Plain => Style::new(),
        Tone::Faint => Style::new().dim(),
        Tone::Title => Style::new().bold(),
        Tone::Header => Style::new().reverse(),
        Tone::Warning => Style::new().yellow(),
        Tone::Critical => Style::new().red().bold(),
    }
}

fn write(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes())?;
    out.flush()
}
