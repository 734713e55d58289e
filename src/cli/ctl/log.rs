//! Writes the JSON log lines that etcdctl prints to standard error in addition to its plain messages. `ctl` uses the
//! same format, so that programs that parse these lines keep working.

use crate::cli::{
    clock::{now, rfc3339},
    output::json::string,
};

/// Selects the logger name and timestamp format with which a client logs failed calls, matching etcdctl's loggers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Logger {
    /// The logger `etcd-client`, for the main client of a command.
    Command,
    /// The logger `client`, for the per-endpoint clients of `endpoint health`.
    Single,
    /// Failed calls are not logged.
    Silent,
}

/// Logs that a call failed and may be tried again.
pub fn call_failed(logger: Logger, endpoint: &str, attempt: u32, error: &str) {
    let now = now();
    let (stamp, name) = match logger {
        Logger::Command => (string(&rfc3339(now)), "etcd-client"),
        Logger::Single => (format!("{:.7}", now.as_secs_f64()), "client"),
        Logger::Silent => return,
    };
    diag!(
        "{{\"level\":\"warn\",\"ts\":{stamp},\"logger\":\"{name}\",\"caller\":\"ctl/client.rs\",\
         \"msg\":\"retrying of unary invoker failed\",\"target\":{},\"attempt\":{attempt},\"error\":{}}}",
        string(&format!("etcd-endpoints://{endpoint}")),
        string(error)
    );
}

/// Writes an info-level JSON log line for a `snapshot` command. `logger` is the value of the line's `logger` field, if
/// it has one.
pub fn info(logger: Option<&str>, message: &str, fields: &[(&str, &str)]) {
    event("info", logger, "ctl/snapshot.rs", message, fields);
}

/// Writes a warn-level JSON log line for a `snapshot` command. `logger` is the value of the line's `logger` field, if
/// it has one.
pub fn warn(logger: Option<&str>, message: &str, fields: &[(&str, &str)]) {
    event("warn", logger, "ctl/snapshot.rs", message, fields);
}

fn event(level: &str, logger: Option<&str>, caller: &str, message: &str, fields: &[(&str, &str)]) {
    let logger = logger.map(|name| format!("\"logger\":{},", string(name))).unwrap_or_default();
    let fields: String =
        fields.iter().map(|(name, text)| format!(",{}:{}", string(name), string(text))).collect();
    diag!(
        "{{\"level\":\"{level}\",\"ts\":{:.7},{logger}\"caller\":\"{caller}\",\"msg\":{}{fields}}}",
        now().as_secs_f64(),
        string(message)
    );
}

/// Logs the fatal error that an environment variable and its corresponding flag were both set.
pub fn fatal_conflict(variable: &str) {
    let message = "conflicting environment variable is shadowed by corresponding command-line flag \
                   (either unset environment variable or disable flag))";
    event("fatal", None, "ctl/globals.rs", message, &[("environment-variable", variable)]);
}

/// Logs a warning about an unrecognized `ETCDCTL_*` environment variable, given as `NAME=value`.
pub fn unknown_variable(pair: &str) {
    let fields = [("environment-variable", pair)];
    event("warn", None, "ctl/globals.rs", "unrecognized environment variable", &fields);
}
