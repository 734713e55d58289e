//! Tests that `kontiki ctl` with `ETCDCTL_API=2` prints what etcdctl prints. The golden files in `scripts` hold shell
//! commands, and the output of etcdctl 3.5.1 against etcd 3.5.1. To record them, name a directory that has these two
//! binaries:
//!
//! ```text
//! RECORD_WITH=DIRECTORY UPDATE_GOLDENFILES=1 cargo test --workspace --test cli ctl2::recorded
//! ```

use std::{
    env,
    error::Error,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

use regex::Regex;
use support::{
    http,
    ports::free_url,
    process::{Program, etcd, kontiki},
    server::{Member, Server},
    wait::{block_on, until},
};

/// The shell functions that the scripts can use. `interrupted N ARGUMENTS` sends SIGINT to a command after it has
/// printed N lines.
const PRELUDE: &str = r#"
etcdctl() { "$CTL" --timeout 60s --total-timeout 60s "$@"; }
interrupted() {
    exec 3< <(exec "$CTL" --timeout 60s --total-timeout 60s "${@:2}")
    head -n "$1" <&3 && kill -INT $! && wait $!
}
"#;

/// Patterns and their replacements for output that is not compared: values that vary between runs, and Kontiki's own
/// usage texts and warning.
const MASKS: [(&str, &str); 6] = [
    (r"(?s)NAME:\n.*", "(usage)\n"),
    (r"\b[0-9a-f]{12,16}\b", "ID"),
    (r#""expiration":"20[0-9-]+T[0-9:.]+Z""#, r#""expiration":TIME"#),
    (r#"("ttl":|TTL: )(9000|89\d\d)"#, "${1}9000"),
    (r"^Warning: the value is the second argument only.*\n", ""),
    (r"(?m)^stty: .*\n", ""),
];

struct Shell {
    server: Server,
    ctl: PathBuf,
    /// A URL at which nobody listens.
    dead: String,
    masks: [(Regex, &'static str); 6],
}

impl goldenscript::Runner for Shell {
    fn run(&mut self, command: &goldenscript::Command) -> Result<String, Box<dyn Error>> {
        let Member { client_url, peer_url, .. } = &self.server.member;
        let urls = [("URL", client_url), ("PEER", peer_url), ("DEAD", &self.dead)];
        let shell = urls.iter().fold(Program::new("bash"), |shell, (name, url)| shell.env(name, url));
        let shell = shell.env("CTL", &self.ctl).env("ETCDCTL_API", "2").env("ETCDCTL_ENDPOINTS", client_url);
        let script = format!("{PRELUDE}{}", command.name);
        let output = shell.current_dir(self.server.member.dir()).args(["-c", &script]).run_blocking();

        let masked = |text: String| {
            let text = urls.iter().fold(text, |text, (name, url)| {
                text.replace(url.trim_start_matches("http://"), &format!("<{name}>"))
            });
            self.masks.iter().fold(text, |text, (mask, with)| mask.replace_all(&text, *with).into_owned())
        };
        let mut shown = masked(output.out);
        shown.extend(masked(output.err).split_inclusive('\n').map(|line| format!("stderr: {line}")));
        if output.code != Some(0) {
            shown += &format!("(exit {})\n", output.code.unwrap_or(-1));
        }
        Ok(shown)
    }
}

fn replay(script: &str, server: PathBuf) {
    let recorder = env::var_os("RECORD_WITH").map(PathBuf::from);
    let server = recorder.as_ref().map_or(server, |dir| dir.join("etcd"));
    let server =
        block_on(Member::new().binary(server).line("--enable-v2 --strict-reconfig-check=false").start());
    // Setting the cluster version is a write to the v2 store, whose indexes are compared.
    let is_settled = async || !http::get(server.url(), "/version").await.contains("not_decided");
    block_on(until("the cluster version", is_settled));
    let ctl = server.member.dir().join("etcdctl");
    symlink(recorder.map_or_else(kontiki, |dir| dir.join("etcdctl")), &ctl).expect("create a link");
    let masks = MASKS.map(|(pattern, with)| (Regex::new(pattern).expect("invalid pattern"), with));
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cli/ctl2/scripts").join(script);
    goldenscript::run(&mut Shell { server, ctl, dead: free_url("http"), masks }, path)
        .expect("run the script");
}

#[test]
fn key_commands_and_flags_match_etcdctl_v2() {
    replay("keys", kontiki());
}

#[test]
fn member_user_and_role_commands_match_etcdctl_v2() {
    replay("cluster", kontiki());
}

#[test]
#[ignore = "needs etcd"]
fn v2_ctl_matches_the_recordings_against_an_etcd_server() {
    replay("keys", etcd("etcd-3.5.1"));
    replay("cluster", etcd("etcd-3.5.1"));
}
