//! Sets up `tracing` to write the log in etcd's format: one JSON object per line, or plain text with
//! `--log-format console`. Lines go to standard output, standard error, files or systemd's journal.

use std::{
    borrow::Cow,
    fmt::{Debug, Result as Written, Write as _},
    io,
    path::Path,
    sync::Arc,
};

use serde_json::{Value, json};
use tracing::{
    Event, Level, Metadata, Subscriber,
    field::{Field, Visit},
};
use tracing_subscriber::{
    filter::{LevelFilter, Targets},
    fmt::{self, FmtContext, FormatEvent, FormatFields, MakeWriter, format::Writer},
    layer::SubscriberExt,
    registry::LookupSpan,
    reload,
    util::SubscriberInitExt,
};

use super::{
    clock::{now, rfc3339},
    journal::Journal,
    log_file::LogFile,
    secrets::without_userinfo,
    server::overridden,
};
use crate::{
    server::settings::{JOURNAL, LogRotation, Logging, SetLevel},
    sync::{Mutex, lock},
};

/// Installs the global logger; call it once per process. Returns a function that changes the log level at run time.
///
/// # Errors
/// Fails if a log file can't be opened, or if the rotation settings are invalid.
pub fn start(logging: &Logging) -> io::Result<SetLevel> {
    start_for_server(logging, None)
}

/// Installs the global logger, like [`start`]. If the server uses a `config_file`, each warning or error that mentions
/// a flag gets a `hint` field that names the corresponding key in that file.
pub(super) fn start_for_server(logging: &Logging, config_file: Option<&str>) -> io::Result<SetLevel> {
    let initial_level = parse_level(&logging.level).unwrap_or(LevelFilter::INFO);
    let (filter, filter_handle) = reload::Layer::new(targets(initial_level));
    let rotation = logging.file_rotation().map_err(io::Error::other)?;
    let outputs =
        logging.outputs.iter().map(|name| Output::open(name, rotation)).collect::<io::Result<_>>()?;
    let lines = fmt::layer()
        .event_format(EtcdFormat {
            json: logging.format != "console",
            config_file: config_file.map(str::to_owned),
        })
        .with_writer(SharedOutputs(Mutex::new(Outputs(outputs))));
    tracing_subscriber::registry().with(filter).with(lines).init();

    Ok(Arc::new(move |name| {
        let Some(level) = parse_level(name) else { return false };
        filter_handle.reload(targets(level)).is_ok()
    }))
}

/// Returns the log filter for `level`. It always drops the debug lines of libraries, such as one for each HTTP/2 frame.
/// It also drops all lines of `object_store`, because its messages about retries are not filtered for secrets.
fn targets(level: LevelFilter) -> Targets {
    Targets::new()
        .with_target(env!("CARGO_CRATE_NAME"), level)
        .with_target("object_store", LevelFilter::OFF)
        .with_default(level.min(LevelFilter::INFO))
}

/// Parses one of etcd's log level names, such as `warn`. Returns `None` for an unknown name.
fn parse_level(name: &str) -> Option<LevelFilter> {
    Some(match name.to_ascii_lowercase().as_str() {
        "debug" => LevelFilter::DEBUG,
        "info" => LevelFilter::INFO,
        "warn" | "warning" => LevelFilter::WARN,
        "error" | "dpanic" | "panic" | "fatal" => LevelFilter::ERROR,
        _ => return None,
    })
}

/// One destination of log lines, as named in `--log-outputs`.
enum Output {
    Stdout,
    Stderr,
    Journal(Journal),
    File(LogFile),
}

impl Output {
    fn open(name: &str, rotation: Option<LogRotation>) -> io::Result<Self> {
        match name {
            "stdout" => Ok(Self::Stdout),
            "default" | "stderr" => Ok(Self::Stderr),
            JOURNAL => Ok(Self::Journal(Journal::open())),
            path => {
                // etcd also accepts `file://` URLs.
                let path = match path.strip_prefix("file://") {
                    Some(absolute) if absolute.starts_with('/') => absolute,
                    _ => path,
                };
                let file = LogFile::open(Path::new(path), rotation)
                    .map_err(|error| io::Error::new(error.kind(), format!("{path}: {error}")))?;
                Ok(Self::File(file))
            }
        }
    }

    fn write_all(&mut self, line: &[u8], level: Level) -> io::Result<()> {
        use io::Write as _;
        match self {
            Self::Stdout => io::stdout().write_all(line),
            Self::Stderr => io::stderr().write_all(line),
            Self::Journal(journal) => journal.write(line, level),
            Self::File(file) => file.write_all(line),
        }
    }
}

struct Outputs(Vec<Output>);

impl Outputs {
    fn write_all(&mut self, line: &[u8], level: Level) -> io::Result<()> {
        // Write to all outputs before reporting an error, so that one failing output does not block the others.
        let written: Vec<_> = self.0.iter_mut().map(|output| output.write_all(line, level)).collect();
        written.into_iter().collect()
    }
}

/// The writer for one log event at the given level. Each write sends a whole line to all outputs under one lock, so
/// lines never interleave.
struct Line<'a> {
    outputs: &'a Mutex<Outputs>,
    level: Level,
}

impl io::Write for Line<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        lock(self.outputs).write_all(line, self.level)?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for SharedOutputs {
    type Writer = Line<'a>;

    fn make_writer(&'a self) -> Line<'a> {
        Line { outputs: &self.0, level: Level::INFO }
    }

    fn make_writer_for(&'a self, event: &Metadata<'_>) -> Line<'a> {
        Line { outputs: &self.0, level: *event.level() }
    }
}

struct SharedOutputs(Mutex<Outputs>);

struct EtcdFormat {
    json: bool,
    config_file: Option<String>,
}

impl<S, N> FormatEvent<S, N> for EtcdFormat
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(&self, _: &FmtContext<'_, S, N>, mut out: Writer<'_>, event: &Event<'_>) -> Written {
        let mut fields = Fields::default();
        event.record(&mut fields);
        let level = match *event.metadata().level() {
            Level::ERROR if fields.fatal => "fatal",
            Level::ERROR => "error",
            Level::WARN => "warn",
            Level::INFO => "info",
            Level::DEBUG | Level::TRACE => "debug",
        };
        let time = rfc3339(now());
        let caller = event.metadata().target();
        let Fields { message, mut others, .. } = fields;
        if let Some(file) = self.config_file.as_ref()
            && *event.metadata().level() <= Level::WARN
        {
            let text = format!("{message} {}", format_json_object(&others));
            if let Some(hint) = overridden::hint(file, &text) {
                others.push(("hint".into(), json!(hint)));
            }
        }

        let line = if self.json {
            let head =
                [("level", level), ("ts", time.as_str()), ("caller", caller), ("msg", message.as_str())];
            let mut all: Vec<_> = head.into_iter().map(|(name, text)| (name.into(), json!(text))).collect();
            all.append(&mut others);
            format_json_object(&all)
        } else if others.is_empty() {
            format!("{time}\t{level}\t{caller}\t{message}")
        } else {
            format!("{time}\t{level}\t{caller}\t{message}\t{}", format_json_object(&others))
        };
        writeln!(out, "{}", without_userinfo(&line))
    }
}

/// Formats log fields as a JSON object, keeping their order. Underscores in names become dashes, as in etcd's
/// `remote-peer-id`.
fn format_json_object(fields: &[(Cow<'static, str>, Value)]) -> String {
    let mut text = String::from("{");
    for (i, (name, value)) in fields.iter().enumerate() {
        let comma = if i == 0 { "" } else { "," };
        write!(text, "{comma}{}:{value}", json!(name.replace('_', "-"))).expect("writing to a string failed");
    }
    text + "}"
}

#[derive(Default)]
struct Fields {
    message: String,
    fatal: bool,
    others: Vec<(Cow<'static, str>, Value)>,
}

/// The name of a special log field that carries fields whose names are only known at run time. Its value is a JSON
/// array of name-value pairs, which the formatter expands.
const FIELDS: &str = "fields";

/// The name of a boolean log field that raises an error to the level `fatal`, which `tracing` lacks. It marks the error
/// that makes the process exit.
const FATAL: &str = "fatal";

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        if field.name() == "message" {
            self.message = format!("{value:?}");
        } else {
            self.others.push((field.name().into(), json!(format!("{value:?}"))));
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == FIELDS
            && let Ok(fields) = serde_json::from_str::<Vec<(String, Value)>>(value)
        {
            self.others.extend(fields.into_iter().map(|(name, value)| (name.into(), value)));
            return;
        }
        self.others.push((field.name().into(), json!(value)));
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.others.push((field.name().into(), json!(value)));
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.others.push((field.name().into(), json!(value)));
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        match field.name() {
            FATAL => self.fatal = value,
            name => self.others.push((name.into(), json!(value))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Output;

    #[test]
    fn log_output_accepts_file_url_and_error_names_the_path() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("etcd.log");
        assert!(Output::open(&format!("file://{}", path.display()), None).is_ok() && path.exists());
        let missing = dir.path().join("none/etcd.log").display().to_string();
        let Err(error) = Output::open(&missing, None) else { panic!("its folder is not there") };
        assert!(error.to_string().starts_with(&format!("{missing}: ")), "{error}");
    }
}
