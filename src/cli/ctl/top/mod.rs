//! Implements `ctl top`, which shows which prefixes fill the store, which clients cause the load, and why requests are
//! slow. It polls one member for samples, and renders them as JSON, as plain text or as a live terminal view.
//!
//! ```text
//!                       ┌─▶ json
//!  source ──▶ Sample ───┤
//!                       └─▶ tables ──▶ screen ──▶ lines ──▶ plain text, or the terminal
//! ```
//!
//! Only `source`, `live` and `terminal` do I/O. All text from a server is escaped when it becomes a [`text::Line`].

pub(super) mod json;
mod live;
mod prefixes;
mod screen;
mod source;
mod table;
mod tables;
mod terminal;
#[cfg(test)]
mod tests;
pub(super) mod text;

use std::time::Duration;

use self::source::Source;
use super::{Context, globals};
use crate::{
    cli::{
        emit,
        fail::{Exit, Failure, Outcome},
        output::{Format, Unsupported},
        words,
    },
    go,
};

/// The smallest allowed `--interval`. It is limited because each update makes the endpoint's member query all other
/// members.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

pub async fn top(mut context: Context) -> Outcome {
    let flags = &context.flags;
    let prefix = match &flags.args[..] {
        [] => Default::default(),
        [prefix] => words::bytes(prefix),
        _ => return Err(Failure::args("top takes at most one argument, a prefix")),
    };
    let interval = flags.duration("interval");
    if interval < INTERVAL_MIN {
        let least = go::format_duration(INTERVAL_MIN);
        return Err(Failure::args(format!("--interval must be at least {least}")));
    }
    let limit = match usize::try_from(flags.int("limit")) {
        Ok(0) => usize::MAX,
        Ok(limit) => limit,
        Err(_) => return Err(Failure::args("--limit must not be negative")),
    };
    let (settings, printer) = globals::resolve(&mut context.flags, &[]).await?;
    let flags = &context.flags;
    let format = printer.format();
    if !matches!(format, Format::Simple | Format::Table | Format::Json) {
        return Err(Failure::new(Exit::BadFeature, Unsupported::format(flags.text("write-out")).0));
    }

    let mut source = Source::open(&settings, prefix);
    let sample = source.sample().await?;
    if format != Format::Json && !flags.is_on("once") && terminal::is_interactive() {
        return live::show(source, sample, interval, flags.is_on("hex")).await;
    }
    emit(match format {
        Format::Json => json::print(&sample).into(),
        _ => screen::plain(&sample, limit, terminal::width(), flags.is_on("hex")).into(),
    })?;
    match sample.sizes {
        Ok(_) => Ok(()),
        Err(why) => Err(Failure::new(Exit::Error, text::escape(&why))),
    }
}
