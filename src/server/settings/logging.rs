//! The options of the server's diagnostic log, with their validation: its level and format, its outputs
//! (`--log-outputs`), and the rotation of its file (`--log-rotation-config-json`).

use std::sync::Arc;

use serde::Deserialize;
use thiserror::Error;

const LOG_LEVELS: [&str; 8] = ["debug", "info", "warn", "warning", "error", "dpanic", "panic", "fatal"];
/// The value of `--log-outputs` that sends the log to systemd's journal.
pub const JOURNAL: &str = "systemd/journal";
const ROTATION_DEFAULT: &str =
    r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#;

/// A callback that changes the log level while the server runs. It takes the name of a level, and returns false if the
/// name is unknown.
pub type SetLevel = Arc<dyn Fn(&str) -> bool + Send + Sync>;

/// The options of the server's diagnostic log: its level, format, outputs and rotation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Logging {
    /// The name of the logger (`--logger`). As in etcd, the only valid value is `zap`.
    pub logger: String,
    /// The lowest level that is logged: `debug`, `info`, `warn`, `error`, `panic` or `fatal`.
    pub level: String,
    /// The destinations of the log (`--log-outputs`): `default` (stderr), `stderr`, `stdout`, `systemd/journal`, or
    /// file paths.
    pub outputs: Vec<String>,
    /// The format of log lines (`--log-format`): `json` or `console`.
    pub format: String,
    /// Whether the log file is rotated.
    pub rotated: bool,
    /// The log rotation options (`--log-rotation-config-json`): a [`LogRotation`] in JSON.
    pub rotation: String,
}

impl Default for Logging {
    /// Returns etcd's defaults: JSON lines at the level `info`, written to stderr.
    fn default() -> Self {
        Self {
            logger: "zap".into(),
            level: "info".into(),
            outputs: vec!["default".into()],
            format: "json".into(),
            rotated: false,
            rotation: ROTATION_DEFAULT.into(),
        }
    }
}

impl Logging {
    /// Validates the logger name, level, format, outputs and rotation options.
    pub fn check(&self) -> Result<(), LoggingError> {
        let Logging { logger, level, outputs, format, rotated: _, rotation: _ } = self;
        if logger != "zap" {
            return Err(LoggingError::Logger(logger.clone()));
        }
        if !LOG_LEVELS.contains(&level.to_lowercase().as_str()) {
            return Err(LoggingError::LogLevel(level.clone()));
        }
        if !["json", "console"].contains(&format.as_str()) {
            return Err(LoggingError::LogFormat(format.clone()));
        }
        let has_several_outputs = outputs.len() > 1;
        if has_several_outputs && outputs.iter().any(|output| output == "default") {
            return Err(LoggingError::LogOutputs);
        }
        if has_several_outputs && outputs.iter().any(|output| output == JOURNAL) {
            let quoted: Vec<_> = outputs.iter().map(|output| format!("{output:?}")).collect();
            return Err(LoggingError::JournalOutputs(quoted.join(" ")));
        }
        self.file_rotation()?;
        Ok(())
    }

    /// Parses the rotation options of the log file. Returns `None` if rotation is disabled.
    pub fn file_rotation(&self) -> Result<Option<LogRotation>, RotationError> {
        if !self.rotated {
            return Ok(None);
        }
        LogRotation::parse(&self.rotation, &self.outputs).map(Some)
    }
}

/// The reason why the logging options are invalid. The messages match etcd's.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[allow(missing_docs)]
pub enum LoggingError {
    #[error("unknown logger option {0:?}")]
    Logger(String),
    #[error("unrecognized level: {0:?}")]
    LogLevel(String),
    #[error("unknown log format {0:?}")]
    LogFormat(String),
    #[error(
        "running with systemd/journal but other '--log-outputs' values ([{0}]) are configured with 'default'; \
         override 'default' value with something else"
    )]
    JournalOutputs(String),
    #[error("multi logoutput for \"default\" is not supported yet")]
    LogOutputs,
    #[error(transparent)]
    Rotation(#[from] RotationError),
}

/// The options for rotating the log file, as parsed from the JSON in `--log-rotation-config-json`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct LogRotation {
    /// The size in MiB at which the log file is rotated. 0 means 100.
    #[serde(rename = "maxsize")]
    pub megabytes_max: u64,
    /// The number of days after which rotated log files are deleted, or 0 for no age limit.
    #[serde(rename = "maxage")]
    pub days_max: u64,
    /// The number of rotated log files to keep, or 0 to keep all.
    #[serde(rename = "maxbackups")]
    pub backups_max: usize,
    /// Whether the timestamps in the names of rotated log files are in local time instead of UTC.
    pub localtime: bool,
    /// Whether rotated log files are compressed.
    pub compress: bool,
}

/// The reason why the log rotation options are invalid. The messages match etcd's.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[allow(missing_docs)]
pub enum RotationError {
    #[error("--log-outputs requires a single file path when --log-rotate-config-json is defined")]
    Outputs,
    #[error("improperly formatted log rotation config: {0}")]
    Syntax(String),
    #[error("invalid log rotation config: {0}")]
    Value(String),
}

impl LogRotation {
    /// Parses the log rotation options from the JSON in `text`. Fails unless the log's `outputs` contain exactly one
    /// file.
    pub fn parse(text: &str, outputs: &[String]) -> Result<Self, RotationError> {
        let streams = ["default", "stderr", "stdout", JOURNAL];
        let file_count = outputs.iter().filter(|output| !streams.contains(&output.as_str())).count();
        if file_count != 1 {
            return Err(RotationError::Outputs);
        }
        serde_json::from_str(text).map_err(|error| {
            if error.is_data() {
                RotationError::Value(error.to_string())
            } else {
                RotationError::Syntax(error.to_string())
            }
        })
    }

    /// Returns the size in bytes at which the log file is rotated.
    pub fn bytes_max(&self) -> u64 {
        let megabytes = if self.megabytes_max == 0 { 100 } else { self.megabytes_max };
        megabytes.saturating_mul(1 << 20)
    }

    /// Returns an empty list of warnings, because Kontiki supports all rotation options. It is kept for compatibility.
    #[deprecated = "all options are followed, so there are no warnings"]
    pub fn warnings(&self) -> Vec<String> {
        Vec::new()
    }
}
