//! Where the records are run: a folder, servers, and what ports and ids are called here.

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

/// What is called otherwise here: a port of this machine, or an id, which is a long number.
static NAME: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"\b(127\.0\.0\.1|localhost):(\d{4,5})\b|\b(?:[0-9a-f]{13,16}|[0-9]{15,20})\b")
        .expect("it is one")
});

pub struct Stage {
    // Dropped before the directory.
    members: BTreeMap<String, Server>,
    dir: tempfile::TempDir,
    /// Recorded ports and ids, with those that take their places.
    ports: BTreeMap<String, u16>,
    ids: BTreeMap<String, String>,
}

impl Stage {
    pub fn new() -> Self {
        // A shell has its work in the background ignore SIGINT, and so would the commands here. For a signal that this process
        // handles, they start with the default.
        let always = Arc::new(AtomicBool::new(true));
        register_conditional_shutdown(SIGINT, 128 + SIGINT, always).expect("it can be handled");
        let dir = tempfile::tempdir().expect("a folder");
        for name in ["etcd", "etcdctl", "etcdutl"] {
            symlink(kontiki(), dir.path().join(name)).expect("a link");
        }
        fs::create_dir(dir.path().join("run")).expect("the recorder had it");
        Self { dir, members: BTreeMap::new(), ports: BTreeMap::new(), ids: BTreeMap::new() }
    }

    /// What the recording says, in the words that are true here.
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

    /// Remembers which id here stands for which recorded one: they come in the same places.
    pub fn learn(&mut self, recorded: &str, here: &str) {
        let ids = |text: &str| -> Vec<String> {
            let found = NAME.captures_iter(text).filter(|found| found.get(1).is_none());
            found.map(|found| found[0].to_owned()).collect()
        };
        let (recorded, here) = (ids(recorded), ids(here));
        for (recorded, here) in recorded.iter().zip(&here).filter(|_| recorded.len() == here.len()) {
            self.ids.entry(recorded.clone()).or_insert_with(|| here.clone());
            if let (Some(recorded), Some(here)) = (other_form(recorded), other_form(here)) {
                self.ids.entry(recorded).or_insert(here);
            }
        }
    }

    /// Does what the recorder did without noting it:
    ///
    /// - `serve NAME CLIENT-PORT PEER-PORT FLAGS` starts a member, and `stop NAME` ends it.
    /// - `ID: COMMAND` runs a command that prints what takes the place of an id.
    /// - Anything else is a command.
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
        self.learn(id, &String::from_utf8_lossy(&output.stdout));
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

    /// Returns when all members serve. Those of one cluster need each other for it.
    pub fn await_members(&self) {
        self.members.values().for_each(|server| block_on(server.ready()));
    }

    /// A shell with a recorded line. Only who is to run out of time gets no more than the recorder gave: this machine may be busy.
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

    /// Returns when the server at port 2379 has so many watchers.
    pub fn await_watchers(&mut self, count: usize) {
        let address = self.here("127.0.0.1:2379");
        let watchers = async || http::metric(&address, "etcd_debugging_mvcc_watcher_total").await;
        block_on(until(&format!("{count} watchers"), async || watchers().await == Some(count as f64)));
    }
}

/// An id in hexadecimal if it is decimal, and the other way round.
fn other_form(id: &str) -> Option<String> {
    match id.parse::<u64>() {
        Ok(number) if id.len() > 16 => Some(format!("{number:x}")),
        _ => u64::from_str_radix(id, 16).ok().map(|number| number.to_string()),
    }
}
