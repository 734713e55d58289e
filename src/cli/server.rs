//! Parses the server's flags, `ETCD_` environment variables and configuration file into a validated [`Config`], or into
//! the reason not to start.
//!
//! As in etcd, giving both a flag and its variable is an error, and an unknown variable is a warning. A malformed flag
//! prints the usage and exits with 2. Any other error is logged, and exits with 1.

#[cfg(not(fuzzing))]
pub mod check_takeover;
pub(super) mod help;
pub(super) mod overridden;
pub(super) mod unlike_etcd;

use std::{
    collections::BTreeMap,
    env::consts::{ARCH, OS},
    fmt::Write as _,
    net::{IpAddr, Ipv4Addr, UdpSocket},
    time::Duration,
};

use serde_json::{Value as Json, json};

use super::{
    clock, config_file,
    flags::{Flag, FlagError, Shape, Value, split, wrong_value},
    secrets,
    server_flags::{SECTIONS, Settings, ignored::IGNORED},
};
use crate::server::settings::{
    Config, Extensions,
    config::{ConfigError, VERSION},
    unlike_etcd::WhyIgnored,
};

/// The prefix of the environment variables that set the server's flags.
const PREFIX: &str = "ETCD_";

/// The message that etcd logs, with the field `path`, after it has read a configuration file.
const FILE_LOADED: &str = "loaded server configuration, other configuration command line flags and environment variables \
                           will be ignored if provided";

/// A log message produced while parsing the server's options. It is kept until it can be written, because the logger is
/// not running yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Note {
    /// The log level: `info`, `warn` or `fatal`.
    pub level: &'static str,
    /// The `msg` field of the log line.
    pub message: String,
    /// The additional fields of the log line, as names and values in output order.
    pub fields: Vec<(&'static str, Json)>,
}

impl Note {
    fn new(level: &'static str, message: &str, fields: Vec<(&'static str, Json)>) -> Self {
        Self { level, message: message.into(), fields }
    }

    /// Formats the message as a JSON log line in etcd's format, with URL credentials redacted. `time` is an RFC 3339
    /// timestamp.
    pub fn line(&self, time: &str) -> String {
        let head = [("level", json!(self.level)), ("ts", json!(time)), ("msg", json!(self.message))];
        let mut line = String::new();
        for (name, value) in head.iter().chain(&self.fields) {
            let separator = if line.is_empty() { '{' } else { ',' };
            write!(line, "{separator}{}:{value}", json!(name)).expect("failed to write to a string");
        }
        line.push('}');
        secrets::without_userinfo(&line).into_owned()
    }
}

/// The result of successfully parsing the server's command line: what the server needs in order to start.
#[derive(Debug)]
pub struct Start {
    /// The validated configuration from the flags, the environment or the configuration file.
    pub config: Config,
    /// The messages from parsing, to be logged as soon as the logger has started.
    pub notes: Vec<Note>,
}

impl Start {
    /// Returns the path of the configuration file, if the options came from one.
    #[cfg(not(fuzzing))]
    pub(super) fn config_file(&self) -> Option<&str> {
        let note = self.notes.iter().find(|note| note.message == FILE_LOADED)?;
        let (_, path) = note.fields.first()?;
        path.as_str()
    }
}

/// The reason why the process exits after parsing the command line, instead of starting the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stop {
    /// The user asked for the help or the version. The text goes to stdout, and the exit code is 0.
    Say(String),
    /// A flag is unknown or malformed. The text, which includes the usage, goes to stderr, and the exit code is 2.
    Usage(String),
    /// The configuration is invalid. The messages go to stderr as log lines, and the exit code is 1.
    Refuse(Vec<Note>),
}

impl Stop {
    /// Returns the exit code for the process: 0 for help or version, 2 for a usage error, and 1 for an invalid
    /// configuration.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Say(_) => 0,
            Self::Usage(_) => 2,
            Self::Refuse(_) => 1,
        }
    }

    /// Returns the texts to print as `(stdout, stderr)`. `now` is the Unix time for the timestamps of log lines.
    pub fn output(&self, now: Duration) -> (String, String) {
        match self {
            Self::Say(text) => (text.clone(), String::new()),
            Self::Usage(text) => (String::new(), text.clone()),
            Self::Refuse(notes) => {
                let time = clock::rfc3339(now);
                (String::new(), notes.iter().map(|note| note.line(&time) + "\n").collect())
            }
        }
    }
}

/// Formats a Unix time in milliseconds as RFC 3339, like [`clock::rfc3339`].
#[deprecated = "use `cli::clock::rfc3339`"]
pub fn rfc3339(unix_millis: u64) -> String {
    clock::rfc3339(Duration::from_millis(unix_millis))
}

/// Parses the server's arguments and environment like [`parse_extended`], for a caller that needs only the [`Config`]
/// and not the `Extensions`.
pub fn parse(args: &[String], env: &BTreeMap<String, String>) -> Result<Start, Stop> {
    parse_extended(args, env).map(|(start, _)| start)
}

/// Parses and validates the server's arguments (without the program name), environment variables and configuration
/// file. Returns a [`Stop`] if the process should exit instead of starting the server.
pub fn parse_extended(args: &[String], env: &BTreeMap<String, String>) -> Result<(Start, Extensions), Stop> {
    let mut settings = Settings::default();
    let mut version = false;
    let mut file = String::new();
    let words = split(&all_flags(), args, &mut |flag, value| {
        set_flag(&mut settings, flag, value)?;
        match flag.name {
            VERSION_FLAG => version = value.starts_with(['1', 't', 'T']),
            FILE_FLAG => value.clone_into(&mut file),
            _ => {}
        }
        Ok(())
    })
    .map_err(stop_at_flag)?;
    if let Some(word) = words.first() {
        return Err(refuse(Vec::new(), format!("'{word}' is not a valid flag")));
    }

    if version {
        // Only ETCD_REPORTED_VERSION matters here. As in etcd, `--version` does not fail on a bad environment.
        let mut env = env.clone();
        env.retain(|key, _| *key == variable("reported-version"));
        let _ = read_env(&mut settings, &env);
        return Err(Stop::Say(version_text(settings.extensions.reported_version.as_str())));
    }

    let notes = match config_path(&file, env) {
        None => read_env(&mut settings, env)?,
        Some(path) => {
            let ignored = overridden::options(&settings.config, env);
            // The file replaces all flags, so it is applied to the defaults.
            settings = Settings::default();
            let mut notes = read_file(&mut settings, path)?;
            notes.extend(ignored.iter().map(|option| Note::new("warn", &option.warning, Vec::new())));
            notes
        }
    };
    check(settings, notes)
}

/// Returns the path of the configuration file: `flag`, the value of `--config-file`, or else `ETCD_CONFIG_FILE`.
/// Returns `None` if both are empty.
fn config_path<'a>(flag: &'a str, env: &'a BTreeMap<String, String>) -> Option<&'a str> {
    if !flag.is_empty() {
        return Some(flag);
    }
    let path = env.get(&variable(FILE_FLAG))?;
    if path.is_empty() { None } else { Some(path) }
}

fn set_flag(settings: &mut Settings, flag: &Flag<Settings>, value: &str) -> Result<(), FlagError> {
    settings.config.given.insert(flag.name);
    // etcd's help shows an empty default for --backend-batch-interval. Accept it, although it is not a valid duration.
    if matches!(flag.value, Value::Ignored(Shape::Duration)) && value == flag.default {
        return Ok(());
    }
    flag.set(settings, value).map_err(|why| wrong_value(flag, value, why.to_string()))
}

/// Reads the configuration file at `path` into `settings`, and returns the messages to log, including a warning about
/// unknown keys.
fn read_file(settings: &mut Settings, path: &str) -> Result<Vec<Note>, Stop> {
    let text = std::fs::read_to_string(path).map_err(|error| {
        let why = match error.kind() {
            std::io::ErrorKind::NotFound => "no such file or directory".to_owned(),
            _ => error.to_string(),
        };
        refuse(Vec::new(), format!("open {path}: {why}"))
    })?;
    let unused = config_file::read(&text, &all_flags(), settings)
        .map_err(|error| refuse(Vec::new(), format!("{path}: {error}")))?;

    let mut notes = vec![Note::new("info", FILE_LOADED, vec![("path", json!(path))])];
    for (keys, message) in [
        (unused.unknown, "ignoring unknown keys in the configuration file"),
        (
            unused.overridden,
            "ignoring misplaced keys in the configuration file, which also has them at their right place",
        ),
    ] {
        if !keys.is_empty() {
            notes.push(Note::new("warn", message, vec![("path", json!(path)), ("keys", json!(keys))]));
        }
    }
    Ok(notes)
}

/// Returns this machine's IPv4 address on its default route. It connects a UDP socket to find the address, which only
/// looks up the route and sends nothing.
fn default_host() -> Option<Ipv4Addr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect((Ipv4Addr::new(203, 0, 113, 1), 9)).ok()?;
    match socket.local_addr().ok()?.ip() {
        IpAddr::V4(host) => Some(host),
        IpAddr::V6(_) => None,
    }
}

fn check(settings: Settings, mut notes: Vec<Note>) -> Result<(Start, Extensions), Stop> {
    let Settings { mut config, extensions } = settings;
    if extensions.proxy.may_run(&config) && !config.given.contains("advertise-client-urls") {
        // For a v2 proxy, --listen-client-urls does not require --advertise-client-urls.
        config.given.remove("listen-client-urls");
    }
    if let Some(host) = default_host()
        && config.advertise_host(host)
    {
        let fields = vec![("host", json!(host))];
        notes.push(Note::new("info", "detected default host for advertise", fields));
    }

    match config.check() {
        Ok(()) => {}
        Err(error @ ConfigError::AdvertiseMissing) => {
            let mut stop = refuse(notes, error.to_string());
            if let Stop::Refuse(notes) = &mut stop {
                let fields = vec![("error", json!(error.to_string()))];
                notes.push(Note::new("warn", "advertise client URLs are not set", fields));
            }
            return Err(stop);
        }
        Err(error) => return Err(refuse(notes, error.to_string())),
    }
    if let Err(error) = extensions.check(&config) {
        return Err(refuse(notes, error.to_string()));
    }

    let has_other_backup_flags =
        config.given.iter().any(|flag| flag.starts_with("backup-") && *flag != "backup-url");
    if extensions.backup_url.is_none() && has_other_backup_flags {
        let text =
            "there is no continuous backup: the other --backup flags have no effect without --backup-url";
        notes.push(Note::new("warn", text, Vec::new()));
    }
    for warning in extensions.ignored_by_etcd.0.iter().filter_map(unlike_etcd::warning) {
        notes.push(Note::new("warn", &warning, Vec::new()));
    }
    notes.extend(no_effect_notes(&config));
    notes.extend(config.warnings().iter().map(|warning| Note::new("warn", warning, Vec::new())));
    Ok((Start { config, notes }, extensions))
}

const VERSION_FLAG: &str = "version";
const FILE_FLAG: &str = "config-file";
const GATES_FLAG: &str = "feature-gates";

/// The flags that control parsing itself and are not stored in the configuration: `--version` and `--config-file`.
static OWN_FLAGS: &[Flag<Settings>] = &[
    Flag {
        name: VERSION_FLAG,
        value: Value::Ignored(Shape::Bool),
        default: "",
        help: "print the versions and exit",
    },
    Flag {
        name: FILE_FLAG,
        value: Value::Ignored(Shape::Text),
        default: "",
        help: "read all options from this YAML or JSON file; flags and environment variables are then ignored",
    },
];

fn all_flags() -> Vec<&'static Flag<Settings>> {
    SECTIONS.iter().flat_map(|(_, flags)| *flags).chain(IGNORED).chain(OWN_FLAGS).collect()
}

fn stop_at_flag(error: FlagError) -> Stop {
    match error {
        FlagError::Help => Stop::Say(format!("{}\n{}", help::usage(), help::flags())),
        FlagError::Unknown(_)
        | FlagError::NoValue(_)
        | FlagError::Syntax(_)
        | FlagError::Value { .. }
        | FlagError::Bool { .. } => {
            Stop::Usage(format!("{}\n{}", secrets::without_userinfo(&error.to_string()), help::usage()))
        }
    }
}

fn refuse(mut notes: Vec<Note>, error: String) -> Stop {
    notes.push(Note::new("warn", "failed to verify flags", vec![("error", json!(error))]));
    Stop::Refuse(notes)
}

/// Applies the `ETCD_` environment variables to `settings`, and returns the messages to log. An empty variable is
/// ignored. A variable whose flag was also given is an error.
fn read_env(settings: &mut Settings, env: &BTreeMap<String, String>) -> Result<Vec<Note>, Stop> {
    let mut notes = Vec::new();
    let has_backup = settings.extensions.backup_url.is_some()
        || env.get(&variable("backup-url")).is_some_and(|url| !url.is_empty());
    for (key, value) in env.iter().filter(|(key, _)| key.starts_with(PREFIX)) {
        let known = all_flags().into_iter().find(|flag| *key == variable(flag.name));
        let Some(flag) = known else {
            let shown = secrets::of_unknown_variable(key, value);
            let field = ("environment-variable", json!(format!("{key}={shown}")));
            notes.push(Note::new("warn", "unrecognized environment variable", vec![field]));
            continue;
        };
        if flag.name == VERSION_FLAG {
            let fields = vec![("key", json!(key)), ("value", json!(value))];
            notes.push(Note::new("warn", "cannot set special environment variable", fields));
            continue;
        }
        if settings.config.given.contains(flag.name) {
            let text = "conflicting environment variable is shadowed by corresponding command-line flag (either \
                        unset environment variable or disable flag))";
            notes.push(Note::new("fatal", text, vec![("environment-variable", json!(key))]));
            return Err(Stop::Refuse(notes));
        }
        if value.is_empty() {
            if flag.name == "backup-key-file" && has_backup {
                let text = "ETCD_BACKUP_KEY_FILE is empty, so the continuous backup is not encrypted";
                notes.push(Note::new("warn", text, Vec::new()));
            }
            continue;
        }

        let shown = secrets::redact_flag_value(flag.name, value);
        let why_ignored = unlike_etcd::why_ignored(flag.name);
        // Backup scripts set such variables for themselves, and etcd starts with them.
        if flag.name.starts_with("backup-") && !has_backup {
            settings.config.given.insert(flag.name);
            continue;
        }
        if let Err(why) = flag.set(settings, value) {
            let error = format!("invalid value {shown:?} for {key}: {why}");
            if !matches!(why_ignored, Some(WhyIgnored::RemovedIn(_))) {
                return Err(refuse(notes, error));
            }
            let fields = vec![("error", json!(error))];
            notes.push(Note::new("warn", "ignoring an invalid variable that etcd 3.7 does not know", fields));
            continue;
        }

        if let Some(why) = why_ignored {
            unlike_etcd::note(settings, flag, key, value, why);
        }
        settings.config.given.insert(flag.name);
        let fields = vec![("variable-name", json!(key)), ("variable-value", json!(shown))];
        notes.push(Note::new("info", "recognized and used environment variable", fields));
    }
    Ok(notes)
}

fn variable(flag: &str) -> String {
    format!("{PREFIX}{}", flag.to_ascii_uppercase().replace('-', "_"))
}

/// Flags without an effect for which etcd 3.7 logs a specific message, each with the message to log here. Scripts may
/// wait for these messages.
const LOGGED_AS_IN_3_7: [(&str, &str); 2] = [
    (
        "max-snapshots",
        "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8 of etcd. This server still \
         accepts it",
    ),
    ("bootstrap-defrag-threshold-megabytes", "Skipping defragmentation: the backend is compacted online"),
];

/// Returns log messages about the given flags and feature gates that have no effect in Kontiki. Each message gives the
/// option's own reason; flags without one share a general message.
fn no_effect_notes(config: &Config) -> Vec<Note> {
    let mut notes = Vec::new();
    let mut without_reason = Vec::new();
    for flag in IGNORED {
        // The other flags in this table set feature gates, which supply their own reasons.
        let is_discarded = matches!(flag.value, Value::Ignored(_));
        let has_own_message = LOGGED_AS_IN_3_7.iter().any(|(name, _)| *name == flag.name);
        if !is_discarded || has_own_message || !config.given.contains(flag.name) {
            continue;
        }
        if flag.help.is_empty() {
            without_reason.push(flag.name);
        } else {
            notes.push(no_effect_note(&format!("--{}", flag.name), flag.help));
        }
    }
    for (option, why) in config.gates.idle() {
        notes.push(no_effect_note(&option, why));
    }
    for (name, message) in LOGGED_AS_IN_3_7 {
        if config.given.contains(name) {
            notes.push(Note::new("info", message, Vec::new()));
        }
    }

    if !without_reason.is_empty() {
        let fields = vec![("options", json!(without_reason))];
        notes.push(Note::new(
            "info",
            "these etcd options have no effect: they tune components that this server does not have",
            fields,
        ));
    }
    notes
}

fn no_effect_note(option: &str, why: &str) -> Note {
    Note::new("info", &format!("{option} has no effect on this server: {why}"), Vec::new())
}

/// Returns the output of `--version`: the lines from which tools parse etcd's version, here `etcd`, followed by
/// Kontiki's version.
fn version_text(etcd: &str) -> String {
    let arch = match ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    format!(
        "etcd Version: {etcd}\nGit SHA: kontiki-{VERSION}\nGo Version: none (Rust)\n\
         Go OS/Arch: {OS}/{arch}\nKontiki Version: {VERSION}\n"
    )
}
