//! The object store that the archive tests back up to, either a directory or an S3 server. Has helpers to make it
//! unavailable, damage its objects and run `utl archive` on it.

use std::{fs, os::unix::fs::symlink, path::PathBuf};

use kontiki::wire::etcdserverpb::{PutRequest, kv_client::KvClient};
use serde_json::Value;
use support::{
    process::{self, Program, Signal},
    s3::{self, BUCKET, S3},
    server::{Member, Server},
    wait::eventually,
};
use tempfile::TempDir;

use crate::utl::server::text;

const PREFIX: &str = "some/prefix";

pub struct Store {
    pub url: String,
    pub variables: Vec<(&'static str, String)>,
    server: Option<S3>,
    dir: TempDir,
}

impl Store {
    /// Creates a store in a temporary directory. Its URL leads through a symlink, which [`Self::begin_outage`] redirects to
    /// simulate an outage.
    pub fn directory() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let url = format!("file://{}/mount/{PREFIX}", text(dir.path()));
        let store = Self { url, variables: Vec::new(), server: None, dir };
        fs::create_dir(store.path("disk")).expect("it is new");
        store.mount("disk");
        store
    }

    pub async fn s3() -> Self {
        Self::of(S3::start().await)
    }

    pub fn of(server: S3) -> Self {
        let (url, variables) = (format!("s3://{BUCKET}/{PREFIX}"), s3::variables(&server.endpoint));
        Self { url, variables, server: Some(server), dir: tempfile::tempdir().expect("a directory") }
    }

    /// Returns the path of `name` in the test's temporary directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn mount(&self, target: &str) {
        symlink(target, self.path("link"))
            .and_then(|()| fs::rename(self.path("link"), self.path("mount")))
            .expect("a link");
    }

    /// Makes the store unavailable until `end_outage` is called. Every operation on a directory store fails, and an S3
    /// server stops responding.
    pub fn begin_outage(&self) {
        match &self.server {
            Some(server) => server.process.signal(Signal::STOP),
            None => self.mount("/dev/null"),
        }
    }

    pub fn end_outage(&self) {
        match &self.server {
            Some(server) => server.process.signal(Signal::CONT),
            None => self.mount("disk"),
        }
    }

    /// Overwrites the archive's object `name` with `bytes`, or deletes it if `bytes` is `None`.
    pub async fn replace(&self, name: &str, bytes: Option<&[u8]>) {
        let name = format!("{PREFIX}/{name}");
        match (&self.server, bytes) {
            (Some(server), Some(bytes)) => server.put(&name, bytes).await,
            (Some(server), None) => server.delete(&name).await,
            (None, Some(bytes)) => fs::write(self.path("disk").join(name), bytes).expect("there is room"),
            (None, None) => fs::remove_file(self.path("disk").join(name)).expect("it is there"),
        }
    }

    /// Returns `member` configured to back up continuously to this store.
    pub fn member(&self, member: Member) -> Member {
        let member = member.flag("--backup-url").flag(&self.url).flag("--backup-max-lag=250ms");
        self.variables.iter().fold(member, |member, (name, value)| member.env(name, value))
    }

    /// Returns a `utl archive` command on this store. `line` holds the subcommand and its flags.
    pub fn utl(&self, line: &str) -> Program {
        let program = process::utl(["archive"]).line(line).arg(&self.url);
        self.variables.iter().fold(program, |program, (name, value)| program.env(name, value))
    }

    pub async fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.utl(line).line("-w json").succeed().await).expect("JSON")
    }

    /// Returns the objects of `timeline`, as `utl archive list --objects` prints them in JSON.
    pub async fn objects(&self, timeline: u32) -> Vec<Value> {
        self.json(&format!("list --objects --timeline {timeline}"))
            .await
            .as_array()
            .expect("an array")
            .clone()
    }

    /// Waits until `timeline` can be restored to `revision`, and returns its restorable revision spans as JSON.
    pub async fn has(&self, timeline: u32, revision: i64) -> Vec<Value> {
        eventually(&format!("revision {revision} in timeline {timeline}"), async || {
            let listed = self.utl(&format!("list -w json --timeline {timeline}")).run().await.result()?;
            let spans: Vec<Value> = serde_json::from_str(&listed).expect("JSON");
            let has = spans.last().is_some_and(|span| span["toRevision"].as_i64() >= Some(revision));
            if has { Ok(spans) } else { Err(listed) }
        })
        .await
    }

    /// Restores the archive to a temporary snapshot file, verifies the file, and returns its `HashKV` hash. `moment`
    /// holds the flags that select a revision, time or timeline.
    pub async fn hash(&self, moment: &str) -> String {
        let file = self.path("restored.db");
        self.utl(&format!("restore {moment}")).arg("--output").arg(&file).succeed().await;
        process::utl(["verify", text(&file)]).succeed().await;
        let line = process::utl(["hashkv", text(&file)]).succeed().await;
        fs::remove_file(file).expect("it is there");
        line.split(", ").next().expect("a hash").to_owned()
    }
}

/// Puts a key, retrying until that succeeds, and returns the revision of the put.
pub async fn put(server: &Server, key: &str, value: impl Into<Vec<u8>>) -> i64 {
    let request =
        PutRequest { key: key.to_owned().into(), value: value.into().into(), ..PutRequest::default() };
    let mut client = KvClient::new(server.channel());
    let response = eventually("a put", async || client.put(request.clone()).await).await;
    response.into_inner().header.expect("it has one").revision
}

/// Waits until `server` has `revision`, and returns its `HashKV` hash at that revision.
pub async fn hash(server: &Server, revision: i64) -> String {
    let command = server.ctl().line(&format!("endpoint hashkv --rev {revision}"));
    let line = eventually("the member has the revision", async || command.run().await.result()).await;
    line.trim().split(", ").nth(1).expect("endpoint and hash").to_owned()
}
