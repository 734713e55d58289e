//! The terminal while the live view has it.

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

/// Switches to the alternate screen, hides the cursor, and stops long lines from wrapping.
const ENTER: &str = "\x1b[?1049h\x1b[?25l\x1b[?7l";
const LEAVE: &str = "\x1b[?7h\x1b[?25h\x1b[?1049l";

const KEY_POLL: Duration = Duration::from_millis(25);

/// Whether somebody can see a live view, and quit it.
pub fn is_interactive() -> bool {
    io::stdin().is_terminal()
        && io::stdout().is_terminal()
        && !env::var("TERM").is_ok_and(|term| term == "dumb")
}

/// The columns of standard output. Files and pipes have no limit.
pub fn width() -> usize {
    Term::stdout().size_checked().map_or(usize::MAX, |(_, columns)| columns.into())
}

/// Dropping it puts the terminal back as it was.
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

    /// Waits for a key. If the future is dropped, none is lost.
    pub async fn key(&self) -> io::Result<Key> {
        // The library's read blocks, and takes any signal for Ctrl-C. So it is called only when there is something to read.
        while rustix::io::ioctl_fionread(io::stdin())? == 0 {
            tokio::time::sleep(KEY_POLL).await;
        }
        Term::stdout().read_key_raw()
    }

    /// Replaces all lines in one write, so that nothing flickers.
    pub fn draw(&self, lines: &[Line], width: usize) -> io::Result<()> {
        let draw = |(at, line): (usize, &Line)| {
            let width = if line.tone == Tone::Header { width } else { 0 };
            let text = pad_str(line.text(), width, Alignment::Left, None);
            // Moves to the line, and clears it.
            format!("\x1b[{};1H\x1b[K{}", at + 1, style(line.tone).apply_to(text))
        };
        write(&lines.iter().enumerate().map(draw).collect::<String>())
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // This fails only if the terminal is gone.
        let _ = write(LEAVE);
    }
}

/// The library leaves styles out if `NO_COLOR` is set.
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
    out.write_all(text.as_bytes()).and_then(|()| out.flush())
}
