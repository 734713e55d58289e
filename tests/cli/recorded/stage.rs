//! The environment in which `replay` runs recorded etcdctl commands: a temporary directory, running members, and a
//! mapping from the recorded ports and ids to those of this run.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::symlink,
    process::{Command, Stdio},
    sync::{Arc, LazyLock, atomic::AtomicBool},
};

use regex::{Captures, Regex};
use signal_hook::{consts::SIGINT, flag::register_conditional_shutdown};
use support::{
    http,
    ports::free_port,
    process::{Program, kontiki},
    server::{Member, Server},
    wait::{block_on, until},
};

/// Matches the parts of a recording that must be translated for this run: a local address with its port, or an id (a
/// long decimal or hexadecimal number).
static NAME: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"\b(127\.0\.0\.1|localhost):(\d{4,5})\b|\b(?:[0-9a-f]{13,16}|[0-9]{15,20})\b")
        .expect("it is one")
});

pub struct Stage {
    // Dropped before the directory.
    members: BTreeMap<String, Server>,
    dir: tempfile::TempDir,
    /// Maps each recorded port to the port that replaces it in this run. `ids` does so for member, cluster and lease
    /// ids.
    ports: BTreeMap<String, u16>,
    ids: BTreeMap<String, String>,
}

impl Stage {
    pub fn new() -> Self {
        // A shell makes background jobs ignore SIGINT, and the replayed commands would inherit that. If this process
        // handles the signal, they start with the default action.
        let always = Arc::new(AtomicBool::new(true));
        register_conditional_shutdown(SIGINT, 128 + SIGINT, always).expect("it can be handled");
        let dir = tempfile::tempdir().expect("a folder");
        for name in ["etcd", "etcdctl", "etcdutl"] {
            symlink(kontiki(), dir.path().join(name)).expect("a link");
        }
        fs::create_dir(dir.path().join("run")).expect("the recorder had it");
        Self { dir, members: BTreeMap::new(), ports: BTreeMap::new(), ids: BTreeMap::new() }
    }

    /// Returns the recorded `text` with its working directory, ports and ids replaced by those of this run.
    pub fn here(&mut self, text: &str) -> String {
        let work = self.dir.path().display().to_string();
        let (ids, ports) = (&self.ids, &mut self.ports);
        let name = |found: &Captures<'_>| match (found.get(1), found.get(2)) {
            (Some(host), Some(port)) => {
                let port = ports.entry(port.as_str().to_owned()).or_insert_with(free_port);
                format!("{}:{port}", host.as_str())
            }
            _ => ids.get(&found[0]).cloned().unwrap_or_else(|| found[0].to_owned()),
        };
        NAME.replace_all(&text.replace("$WORK", &work), name).into_owned()
    }

    /// Maps the ids in the `recorded` output to the ids at the same positions in this run's output, `here`. Does
    /// nothing if their counts differ.
    pub fn map_ids(&mut self, recorded: &str, here: &str) {
        let ids = |text: &str| -> Vec<String> {
            let found = NAME.captures_iter(text).filter(|found| found.get(1).is_none());
            found.map(|found| found[0].to_owned()).collect()
        };
        let (recorded, here) = (ids(recorded), ids(here));
        for (recorded, here) in recorded.iter().zip(&here).filter(|_| recorded.len() == here.len()) {
            self.ids.entry(recorded.clone()).or_insert_with(|| here.clone());
            if let (Some(recorded), Some(here)) = (other_radix(recorded), other_radix(here)) {
                self.ids.entry(recorded).or_insert(here);
            }
        }
    }

    /// Runs one setup step that the original session needed but did not record:
    ///
    /// - `serve NAME CLIENT-PORT PEER-PORT FLAGS` starts a member, and `stop NAME` stops it.
    /// - `ID: COMMAND` runs a command that prints the id that replaces the recorded `ID`.
    /// - Any other line is run as a shell command.
    pub fn prepare(&mut self, line: &str) {
        if let Some(line) = line.strip_prefix("serve ") {
            return self.serve(line);
        }
        self.await_members();
        if let Some(name) = line.strip_prefix("stop ") {
            block_on(self.members.remove(name).expect("it serves").stop());
            return;
        }
        let (id, line) = line.split_once(": ").filter(|(id, _)| NAME.is_match(id)).unwrap_or(("", line));
        let output = self.command(line, true).output().expect("it runs");
        assert!(output.status.success(), "{line}: {output:?}");
        self.map_ids(id, &String::from_utf8_lossy(&output.stdout));
    }

    fn serve(&mut self, line: &str) {
        let mut words = line.splitn(4, ' ');
        let mut word = || words.next().unwrap_or_default();
        let (name, client, peer, flags) = (word(), word(), word(), word());
        let member = Member::new()
            .binary(self.dir.path().join("etcd"))
            .current_dir(self.dir.path())
            .name(name)
            .data_dir(format!("run/{name}-{client}.etcd"))
            .client_url(self.here(&format!("http://127.0.0.1:{client}")))
            .peer_url(self.here(&format!("http://127.0.0.1:{peer}")))
            .line(&self.here(flags));
        self.members.insert(name.to_owned(), member.spawn());
    }

    /// Waits until all started members serve clients. Start all members of a cluster first, because they need a quorum
    /// to become ready.
    pub fn await_members(&self) {
        self.members.values().for_each(|server| block_on(server.ready()));
    }

    /// Returns a bash command that runs the recorded `line` with this run's ports and ids. If `in_time` is true, the
    /// line is not expected to time out, and its timeouts are raised for a busy machine.
    pub fn command(&mut self, line: &str, in_time: bool) -> Command {
        let mut command = Program::new("bash").command();
        let path = format!("{}:{}", self.dir.path().display(), std::env::var("PATH").expect("there is one"));
        let line = if in_time { line.replace("timeout=2s", "timeout=60s") } else { line.to_owned() };
        if in_time && !line.contains("-timeout") {
            command.env("ETCDCTL_COMMAND_TIMEOUT", "60s").env("ETCDCTL_DIAL_TIMEOUT", "60s");
        }
        command.args(["-c", &self.here(&line)]).env("PATH", path).current_dir(self.dir.path());
        if !line.contains("--endpoints") {
            command.env("ETCDCTL_ENDPOINTS", self.here("127.0.0.1:2379"));
        }
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Waits until the member at the recorded port 2379 has exactly `count` watchers.
    pub fn await_watchers(&mut self, count: usize) {
        let address = self.here("127.0.0.1:2379");
        let watchers = async || http::metric(&address, "etcd_debugging_mvcc_watcher_total").await;
        block_on(until(&format!("{count} watchers"), async || watchers().await == Some(count as f64)));
    }
}

/// Converts a decimal id to hexadecimal, or a hexadecimal id to decimal.
fn other_radix(id: &str) -> Option<String> {
    match id.parse::<u64>() {
        Ok(number) if id.len() > 16 => Some(format!("{number:x}")),
        _ => u64::from_str_radix(id, 16).ok().map(|number| number.to_string()),
    }
}
