//! Builds the [`Settings`] that all `ctl` commands share, such as endpoints, TLS, timeouts and credentials. They come
//! from the global flags, and from the `ETCDCTL_*` environment variables for flags that were not given.

use std::{fmt::Write, time::Duration};

use tonic::metadata::AsciiMetadataValue;

use super::{log, tree::GLOBAL_FLAGS};
use crate::{
    cli::{
        endpoints,
        fail::{Exit, Failure},
        gnu_flags::{Flags, Kind},
        output::{self, Format, Printer},
        prompt, words,
    },
    go,
    server::{
        net::{Reach, Security},
        settings::TlsFiles,
    },
};

/// The connection settings that all `ctl` commands share: endpoints, TLS, timeouts, size limits and credentials.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The server addresses as the user wrote them or DNS discovery found them: `host:port`, `http://…` or `unix://…`.
    pub endpoints: Vec<String>,
    /// The TLS settings: the client's certificate, and which servers are trusted.
    pub security: Security,
    /// How long a connection may take to open.
    pub dial_timeout: Duration,
    /// The timeout for a request of a short-running command (`--command-timeout`).
    pub command_timeout: Duration,
    /// How long a connection may be idle before the client sends a keepalive ping (`--keepalive-time`).
    pub keepalive_time: Duration,
    /// How long the client waits for the response to a keepalive ping (`--keepalive-timeout`).
    pub keepalive_timeout: Duration,
    /// The maximum sizes of a request and of a response, in bytes.
    pub bytes_max: (usize, usize),
    /// The user name and password to authenticate with, if any.
    pub user: Option<(String, String)>,
    /// An auth token supplied with `--auth-jwt-token`. If it is set, `user` is `None`.
    pub token: Option<AsciiMetadataValue>,
}

impl Settings {
    /// Returns the endpoints and connection options for a connection pool.
    pub fn reach(&self) -> Reach {
        Reach {
            endpoints: self.endpoints.clone(),
            security: self.security.clone(),
            dial_timeout: self.dial_timeout,
            keepalive_time: self.keepalive_time,
            keepalive_timeout: self.keepalive_timeout,
            keepalive_idle: false,
        }
    }
}

/// The prefix of the environment variables that set global flags.
const PREFIX: &str = "ETCDCTL_";

/// The environment variable that gives `watch` its key. It corresponds to no flag, and only `watch` reads it.
pub const WATCH_KEY: &str = "ETCDCTL_WATCH_KEY";
/// The environment variable that gives `watch` the end of the key range that starts at [`WATCH_KEY`].
pub const WATCH_RANGE_END: &str = "ETCDCTL_WATCH_RANGE_END";

fn variable_name(flag: &str) -> String {
    format!("{PREFIX}{}", flag.to_uppercase().replace('-', "_"))
}

/// Returns the names of the flags that an `ETCDCTL_*` variable can set.
fn flags_with_variables() -> impl Iterator<Item = &'static str> {
    GLOBAL_FLAGS.iter().map(|flag| flag.name).chain(["cluster"])
}

/// A problem with an environment variable.
#[derive(Debug, PartialEq, Eq)]
enum Env {
    /// The named variable is set and its flag was given too. This is a fatal error.
    Conflict(String),
    /// An `ETCDCTL_*` variable, given as `NAME=value`, matches no flag. This only causes a warning.
    Unknown(String),
}

/// Sets each global flag that was not given from its `ETCDCTL_*` variable, skipping values of the wrong type. Returns
/// the conflicting and the unknown variables, except for the unknown ones in `ignore`.
fn apply_environment(flags: &mut Flags, environment: &[(String, String)], ignore: &[&str]) -> Vec<Env> {
    let mut notes = Vec::new();
    let given: Vec<&str> = flags_with_variables().filter(|name| flags.is_given(name)).collect();
    for (key, value) in environment.iter().filter(|(key, _)| key.starts_with(PREFIX)) {
        match flags_with_variables().find(|name| variable_name(name) == *key) {
            Some(name) if given.contains(&name) => notes.push(Env::Conflict(key.clone())),
            Some(name) if !value.is_empty() => {
                flags.set_from(name, value);
            }
            Some(_) => {}
            None if key == "ETCDCTL_API" || ignore.contains(&key.as_str()) => {}
            None => notes.push(Env::Unknown(format!("{key}={value}"))),
        }
    }
    notes
}

/// Returns the settings and the output printer for a command. Applies the environment to `flags`, then validates the
/// output format and the TLS settings, in etcdctl's order. `ignore` lists the environment variables that the command
/// reads itself.
pub async fn resolve(flags: &mut Flags, ignore: &[&str]) -> Result<(Settings, Box<dyn Printer>), Failure> {
    let environment: Vec<(String, String)> = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect();
    for note in apply_environment(flags, &environment, ignore) {
        match note {
            Env::Conflict(key) => {
                log::fatal_conflict(&key);
                return Err(Failure::silent(Exit::Error));
            }
            Env::Unknown(pair) => log::unknown_variable(&pair),
        }
    }
    if flags.is_on("debug") {
        diag!("{}", debug_text(flags).trim_end());
    }

    let format = Format::parse(flags.text("write-out"))
        .ok_or_else(|| Failure::new(Exit::BadFeature, "unsupported output format"))?;
    let security = security(flags)?;

    let domain = flags.text("discovery-srv");
    let suffix = flags.text("discovery-srv-name");
    let discovered = endpoints::discover(domain, suffix, flags.is_on("insecure-discovery")).await;
    let mut endpoints = discovered.map_err(|error| Failure::new(Exit::Error, error))?;
    if endpoints.is_empty() {
        endpoints = flags.list("endpoints");
    }
    if endpoints.is_empty() {
        return Err(Failure::new(Exit::BadConnection, "etcdclient: no available endpoints"));
    }

    let token = jwt_token(flags)?;
    let user = match token {
        Some(_) => None,
        None => user(flags.text("user"), flags.text("password"), || prompt::password("Password: "))?,
    };

    let settings = Settings {
        endpoints,
        security,
        dial_timeout: match flags.duration("dial-timeout") {
            Duration::ZERO => UNLIMITED,
            limit => limit,
        },
        command_timeout: flags.duration("command-timeout"),
        keepalive_time: flags.duration("keepalive-time"),
        keepalive_timeout: flags.duration("keepalive-timeout"),
        bytes_max: (limit(flags, "max-request-bytes", 2 << 20), limit(flags, "max-recv-bytes", usize::MAX)),
        user,
        token,
    };
    Ok((settings, output::printer(format, flags.is_on("hex"))))
}

/// Returns `--auth-jwt-token` as a header value, or `None` if the flag is empty.
fn jwt_token(flags: &Flags) -> Result<Option<AsciiMetadataValue>, Failure> {
    let text = flags.text("auth-jwt-token");
    if text.is_empty() {
        return Ok(None);
    }
    match text.parse() {
        Ok(token) => Ok(Some(token)),
        Err(_) => Err(Failure::args("--auth-jwt-token contains characters that are invalid in a header")),
    }
}

/// Returns the byte limit set by the flag `name`, or `default` if the flag is absent or not positive.
fn limit(flags: &Flags, name: &str, default: usize) -> usize {
    match usize::try_from(flags.int(name)) {
        Ok(limit) if limit > 0 => limit,
        _ => default,
    }
}

/// The practically infinite timeout that is used for `--dial-timeout=0`.
const UNLIMITED: Duration = Duration::from_secs(u32::MAX as u64);

/// Builds the TLS settings from the files in `--cert`, `--key` and `--cacert`. If any of these is given, endpoints
/// without a scheme use TLS.
fn security(flags: &Flags) -> Result<Security, Failure> {
    let names = ["cert", "key", "cacert"];
    if let Some(name) = names.into_iter().find(|name| flags.is_given(name) && flags.text(name).is_empty()) {
        return Err(Failure::args(format!("empty string is passed to --{name} option")));
    }
    let [cert, key, trusted_ca] = names.map(|name| flags.text(name).to_owned());
    // Members found by SRV discovery must have certificates for that domain, unless discovery is insecure.
    let server_name = if flags.is_on("insecure-discovery") { "" } else { flags.text("discovery-srv") };
    let files = TlsFiles {
        cert,
        key,
        trusted_ca,
        trust_any: flags.is_on("insecure-skip-tls-verify"),
        server_name: server_name.into(),
        ..TlsFiles::default()
    };
    Security::of_files(files, !flags.is_on("insecure-transport")).map_err(Failure::args)
}

/// Returns the user name and password, or `None` if either is empty. The password is `password` if that is set,
/// otherwise the part of `user` after the first colon, otherwise the result of `prompt`.
pub fn user(
    user: &str,
    password: &str,
    prompt: impl FnOnce() -> Result<String, Failure>,
) -> Result<Option<(String, String)>, Failure> {
    let [user, password] = [user, password].map(|word| words::utf8(word).unwrap_or_else(|_| word.into()));
    Ok(match (user.as_str(), password.as_str()) {
        ("", _) => None,
        (user, "") => match user.split_once(':') {
            Some((_, "")) => None,
            Some((name, password)) => Some((name.into(), password.into())),
            None => match prompt()? {
                // An empty password counts as none, as on the command line.
                password if password.is_empty() => None,
                password => Some((user.into(), password)),
            },
        },
        (user, password) => Some((user.into(), password.into())),
    })
}

/// Returns one line `ETCDCTL_<FLAG>=<value>` for each global flag, as `--debug` prints them.
fn debug_text(flags: &Flags) -> String {
    let mut out = String::new();
    for flag in GLOBAL_FLAGS {
        // etcdctl 3.5 has no `--max-*` flags, so they are printed only if given.
        if flag.name.starts_with("max-") && !flags.is_given(flag.name) {
            continue;
        }
        let value = match flag.kind {
            Kind::List => format!("[{}]", flags.list(flag.name).join(",")),
            Kind::Duration => go::format_duration(flags.duration(flag.name)),
            Kind::Bool => flags.is_on(flag.name).to_string(),
            Kind::Text | Kind::Int => flags.text(flag.name).to_string(),
        };
        let _ = writeln!(out, "{}={value}", variable_name(flag.name));
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flags(line: &[&str]) -> Flags {
        Flags::parse(GLOBAL_FLAGS.iter().copied(), &line.iter().map(|w| w.to_string()).collect::<Vec<_>>())
            .expect("a good line")
    }

    fn env(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
        pairs.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect()
    }

    #[test]
    fn environment_sets_flags_that_were_not_given() {
        let mut flags = flags(&["--hex"]);
        let notes = apply_environment(
            &mut flags,
            &env(&[
                ("ETCDCTL_WRITE_OUT", "json"),
                ("ETCDCTL_DIAL_TIMEOUT", "abc"),
                ("ETCDCTL_API", "3"),
                ("HOME", "/"),
            ]),
            &[],
        );
        assert_eq!(notes, []);
        assert_eq!(flags.text("write-out"), "json");
        assert_eq!(flags.duration("dial-timeout"), Duration::from_secs(2));
    }

    #[test]
    fn a_flag_and_its_variable_conflict() {
        let mut flags = flags(&["--endpoints=a:1"]);
        let notes = apply_environment(
            &mut flags,
            &env(&[("ETCDCTL_ENDPOINTS", "b:2"), ("ETCDCTL_NOSUCH", "x")]),
            &[],
        );
        assert_eq!(
            notes,
            [Env::Conflict("ETCDCTL_ENDPOINTS".into()), Env::Unknown("ETCDCTL_NOSUCH=x".into())]
        );
        assert_eq!(apply_environment(&mut flags, &env(&[(WATCH_KEY, "k")]), &[WATCH_KEY]), []);
    }

    #[test]
    fn users_are_split_at_the_first_colon() {
        let given = |name: &str, password: &str| user(name, password, || unreachable!("it is given"));
        assert_eq!(given("a:b:c", ""), Ok(Some(("a".into(), "b:c".into()))));
        assert_eq!(given("a:b", "c"), Ok(Some(("a:b".into(), "c".into()))));
        assert_eq!(given("a:", ""), Ok(None));
        assert_eq!(given("", ""), Ok(None));
        let asked = |answer: &str| user("a", "", || Ok(answer.to_owned()));
        assert_eq!(asked("b"), Ok(Some(("a".into(), "b".into()))));
        assert_eq!(asked(""), Ok(None));
    }

    #[test]
    fn tls_errors_name_the_bad_file_or_flag() {
        let refused = |line: &[&str]| security(&flags(line)).expect_err("it makes no sense");
        let pair = "KeyFile and CertFile must both be present[key: , cert: /nosuch]";
        assert_eq!(refused(&["--cert=/nosuch"]), Failure::args(pair));
        assert_eq!(refused(&["--cacert=/nosuch"]), Failure::args("open /nosuch: no such file or directory"));
        assert_eq!(refused(&["--key="]), Failure::args("empty string is passed to --key option"));
        assert!(security(&flags(&["--endpoints=https://h:1", "--insecure-skip-tls-verify"])).is_ok());
    }
}
