//! The JSON lines that etcdctl writes to standard error beside its own sentences, for programs that parse them.

use crate::cli::{
    clock::{now, rfc3339},
    output::json::string,
};

/// The logger that a line names: etcdctl's client for all endpoints, or for one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Logger {
    /// The client of a command.
    Command,
    /// A client made for one endpoint by `endpoint health`.
    Single,
    /// A client whose failed tries are not logged.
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
    tell!(
        "{{\"level\":\"warn\",\"ts\":{stamp},\"logger\":\"{name}\",\"caller\":\"ctl/client.rs\",\
         \"msg\":\"retrying of unary invoker failed\",\"target\":{},\"attempt\":{attempt},\"error\":{}}}",
        string(&format!("etcd-endpoints://{endpoint}")),
        string(error)
    );
}

/// Logs that something was done. `logger` is the client's name, if the line has one.
pub fn info(logger: Option<&str>, message: &str, fields: &[(&str, &str)]) {
    event("info", logger, "ctl/snapshot.rs", message, fields);
}

/// Logs that something failed.
pub fn warn(logger: Option<&str>, message: &str, fields: &[(&str, &str)]) {
    event("warn", logger, "ctl/snapshot.rs", message, fields);
}

fn event(level: &str, logger: Option<&str>, caller: &str, message: &str, fields: &[(&str, &str)]) {
    let logger = logger.map(|name| format!("\"logger\":{},", string(name))).unwrap_or_default();
    let fields: String =
        fields.iter().map(|(name, text)| format!(",{}:{}", string(name), string(text))).collect();
    tell!(
        "{{\"level\":\"{level}\",\"ts\":{:.7},{logger}\"caller\":\"{caller}\",\"msg\":{}{fields}}}",
        now().as_secs_f64(),
        string(message)
    );
}

/// Logs that a variable and its flag were both given.
pub fn fatal_conflict(variable: &str) {
    let message = "conflicting environment variable is shadowed by corresponding command-line flag \
                   (either unset environment variable or disable flag))";
    event("fatal", None, "ctl/globals.rs", message, &[("environment-variable", variable)]);
}

/// Logs that a variable has no meaning here.
pub fn unknown_variable(pair: &str) {
    let fields = [("environment-variable", pair)];
    event("warn", None, "ctl/globals.rs", "unrecognized environment variable", &fields);
}
