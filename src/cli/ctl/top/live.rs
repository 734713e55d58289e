//! The event loop of the interactive view of `ctl top`. It fetches samples from the `Source`, handles key presses and
//! signals, and draws the `Screen` on the terminal.

use std::{io, pin::pin, time::Duration};

use console::Key;
use futures_util::StreamExt as _;
use rustix::process::{Signal, kill_current_process_group};
use tokio::signal::unix::{SignalKind, signal};

use super::{
    screen::Screen,
    source::{Error, Sample, Source},
    terminal::Terminal,
};
use crate::{
    cli::fail::{Exit, Failure, Outcome},
    go,
};

const CTRL_Z: Key = Key::Char('\x1a');

/// Runs the interactive view: shows the sample `first`, then a fresh one every `interval`, until the user quits or the
/// server denies access.
pub async fn show(source: Source, first: Sample, interval: Duration, hex: bool) -> Outcome {
    match run(source, Screen::new(first, hex), interval).await {
        Ok(outcome) => outcome,
        Err(error) => Err(Failure::new(Exit::Io, format!("the terminal failed: {}", go::io_text(&error)))),
    }
}

async fn run(mut source: Source, mut screen: Screen, interval: Duration) -> io::Result<Outcome> {
    let mut samples = pin!(async_stream::stream! {
        loop {
            tokio::time::sleep(interval).await;
            yield source.sample().await;
        }
    });
    // Catch these signals, so that they can't kill the process before the terminal is restored.
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let mut resize = signal(SignalKind::window_change())?;
    let mut terminal = Terminal::enter()?;
    loop {
        let size = terminal.size();
        terminal.draw(&screen.frame(size), size.width)?;
        tokio::select! {
            biased;
            _ = interrupt.recv() => break,
            _ = terminate.recv() => break,
            _ = hangup.recv() => break,
            _ = resize.recv() => {}
            key = terminal.key() => match key? {
                Key::Char('q' | 'Q') | Key::CtrlC => break,
                CTRL_Z => {
                    drop(terminal);
                    // This returns when the shell continues the job.
                    kill_current_process_group(Signal::TSTP)?;
                    terminal = Terminal::enter()?;
                }
                key => screen.handle_key(&key),
            },
            Some(sample) = samples.next() => match sample {
                Err(denied @ Error::Denied(_)) => return Ok(Err(denied.into())),
                _ if screen.paused => {}
                Ok(sample) => {
                    screen.sample = sample;
                    screen.error = None;
                }
                Err(error) => screen.error = Some(error.sentence()),
            },
        }
    }
    Ok(Ok(()))
}
