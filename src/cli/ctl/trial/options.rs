//! Parses and validates the flags of `ctl trial`, and derives from them the server configuration of the temporary
//! learner.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use crate::{
    cli::{
        fail::Failure,
        gnu_flags::Flags,
        server::{self, Stop},
    },
    membership::urls::Url,
    server::settings::{Config, Extensions},
};

/// The learner's name in the member list.
pub const NAME: &str = "kontiki-trial";

/// The server flags that the user may pass to the learner after `--`; a trailing `*` matches any suffix. Other flags
/// are rejected, because they could make the learner serve the data or write outside its directory.
const SERVER_FLAGS: [&str; 11] = [
    "peer-*",
    "tls-*",
    "cipher-suites",
    "listen-peer-urls",
    "heartbeat-interval",
    "election-timeout",
    "max-learners",
    "max-request-bytes",
    "memory-budget-bytes",
    "feature-gates",
    "log-level",
];

pub struct Options {
    pub peer_url: Url,
    pub dir: PathBuf,
    pub duration: Duration,
    pub join_timeout: Duration,
    server_flags: Vec<String>,
}

impl Options {
    pub fn of(flags: &Flags) -> Result<Self, Failure> {
        if flags.before_dash.unwrap_or(flags.args.len()) > 0 {
            return Err(Failure::args("trial takes no arguments; flags for the learner follow --"));
        }
        for word in &flags.args {
            check_server_flag(word)?;
        }

        let parsed = match flags.text("peer-url") {
            "" => {
                Err("give a URL of this machine that the members can reach, such as https://10.0.0.9:2390"
                    .into())
            }
            text => Url::parse(text).map_err(|why| why.to_string()),
        };
        let peer_url = parsed.map_err(|why| Failure::args(format!("--peer-url: {why}")))?;
        if peer_url.scheme().is_unix()
            || peer_url.port() == "0"
            || address(&peer_url).is_some_and(|ip| ip.is_unspecified())
        {
            return Err(Failure::args(
                "--peer-url: give the host and the TCP port that the members are to connect to",
            ));
        }

        Ok(Self {
            peer_url,
            dir: flags.text("dir").into(),
            duration: duration_flag(flags, "duration")?,
            join_timeout: duration_flag(flags, "join-timeout")?,
            server_flags: flags.args.clone(),
        })
    }

    /// Builds the server configuration for the learner, with its data directory under `dir`. `ETCD_*` environment
    /// variables are ignored, because they may be meant for a real member.
    pub fn learner_config(&self, dir: &Path) -> Result<(Config, Extensions), Failure> {
        let url = &self.peer_url;
        let listen = if address(url).is_some() || url.host() == "localhost" {
            url.to_string()
        } else {
            format!("{}://0.0.0.0:{}", url.scheme().name(), url.port())
        };
        let mut args = vec![
            format!("--name={NAME}"),
            format!("--initial-advertise-peer-urls={url}"),
            format!("--listen-peer-urls={listen}"),
            "--initial-cluster-state=existing".into(),
            "--quota-backend-bytes=-1".into(),
            "--log-level=warn".into(),
        ];
        args.extend_from_slice(&self.server_flags);
        let (start, extensions) = server::parse_extended(&args, &BTreeMap::new()).map_err(|stop| {
            Failure::args(format!("the learner's flags, which follow --: {}", cause(&stop)))
        })?;
        Ok((Config { data_dir: dir.join("data"), listen_client: Vec::new(), ..start.config }, extensions))
    }
}

/// Returns the duration in the flag `name`, which must be at least a second.
fn duration_flag(flags: &Flags, name: &str) -> Result<Duration, Failure> {
    let duration = flags.duration(name);
    if duration < Duration::from_secs(1) {
        return Err(Failure::args(format!("--{name} must be at least 1s")));
    }
    Ok(duration)
}

fn address(url: &Url) -> Option<IpAddr> {
    url.host().trim_matches(['[', ']']).parse().ok()
}

fn check_server_flag(word: &str) -> Result<(), Failure> {
    let name = word.trim_start_matches('-').split('=').next().unwrap_or_default();
    let is_allowed = SERVER_FLAGS.into_iter().any(|pattern| match pattern.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => name == pattern,
    });
    if !word.starts_with('-') || is_allowed {
        return Ok(());
    }
    Err(Failure::args(format!(
        "the learner does not take --{name}; after -- it takes --{}",
        SERVER_FLAGS.join(", --")
    )))
}

fn cause(stop: &Stop) -> &str {
    let cause = match stop {
        Stop::Say(text) | Stop::Usage(text) => text.lines().next(),
        Stop::Refuse(notes) => notes.last().and_then(|note| note.fields.first()?.1.as_str()),
    };
    cause.unwrap_or_default()
}
