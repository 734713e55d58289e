//! Tests that commands either preserve the exact bytes of keys and values or reject them. Randomly generated input goes
//! to Kontiki's tools and to etcdctl, against a real etcd, and the results are compared.
//!
//! `SEED=N` generates different input. etcdctl 3.7 has no v2 commands and etcdutl reads no keys, so those commands are
//! checked by their results alone.

use std::{ffi::OsStr, io::Write as _, os::unix::ffi::OsStrExt as _};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use kontiki::wire::etcdserverpb::{self as pb, auth_client::AuthClient, kv_client::KvClient};
use rand::{Rng as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use serde_json::Value;
use support::{
    http,
    process::{Process, Program, etcd, utl},
    server::{Member, Server},
    wait::until,
};

const LETTERS: &str =
    "adnx0 \t\r\n\x0b\x0c\"'`\\#%+&=,()?é\u{85}\u{a0}\u{2028}\u{3000}\u{feff}\u{fffd}\u{10ff80}\u{10ffff}";
const NOT_UTF8: [&[u8]; 5] = [b"\xff", b"\x80", b"\xa0", b"\xc3", b"\xed\xa0\x80"];

struct Input(StdRng);

impl Input {
    fn new() -> Self {
        Self(StdRng::seed_from_u64(std::env::var("SEED").map_or(1, |seed| seed.parse().expect("a number"))))
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.choose(&mut self.0).expect("a choice")
    }

    fn bytes(&mut self) -> Vec<u8> {
        let letters: Vec<_> = LETTERS.split_inclusive(|_| true).map(str::as_bytes).chain(NOT_UTF8).collect();
        (0..self.0.random_range(1..7)).flat_map(|_| self.pick(&letters)).copied().collect()
    }

    /// Returns `bytes` as a double-quoted string, with a random mix of escape sequences.
    fn quoted(&mut self, bytes: &[u8]) -> Vec<u8> {
        let mut typed = Vec::new();
        for chunk in bytes.utf8_chunks() {
            for letter in chunk.valid().chars() {
                let spelling = match self.0.random_range(0..5) {
                    0 => format!("\\U{:08x}", u32::from(letter)),
                    1 => letter.to_string().bytes().map(|byte| format!("\\{byte:03o}")).collect(),
                    _ if "\"\\\n".contains(letter) => letter.escape_default().to_string(),
                    _ => letter.to_string(),
                };
                typed.extend(spelling.bytes());
            }
            let escaped: Vec<u8> = chunk.invalid().escape_ascii().collect();
            typed.extend(self.pick(&[chunk.invalid(), &escaped]));
        }
        [b"\"", &typed[..], b"\""].concat()
    }

    /// Returns `bytes` as one word of an interactive input line: bare, single-quoted or double-quoted, chosen at random
    /// among the valid forms.
    fn word(&mut self, bytes: &[u8]) -> Vec<u8> {
        let lacks = |set: &[u8]| !bytes.iter().any(|byte| set.contains(byte));
        let is_blank = String::from_utf8_lossy(bytes).trim().is_empty();
        match self.0.random_range(0..4) {
            0 | 1 if lacks(b" \t\r\n\x0c") && !b"\"'".contains(&bytes[0]) && !is_blank => bytes.to_vec(),
            2 if lacks(b"'\n") => [b"'", bytes, b"'"].concat(),
            _ => self.quoted(bytes),
        }
    }
}

fn os(bytes: &[u8]) -> &OsStr {
    OsStr::from_bytes(bytes)
}

/// Whether a line has none of the bytes that etcdctl is known to replace or to trim.
fn etcdctl_keeps(line: &[u8]) -> bool {
    std::str::from_utf8(line).is_ok_and(|line| line.trim_end() == line.trim_ascii_end())
}

/// Starts a real etcd, and returns it with two clients for it: `kontiki ctl` and etcdctl.
async fn start() -> (Server, [Program; 2]) {
    let server = Member::new().binary(etcd("etcd")).flag("--unsafe-no-fsync").start().await;
    let tools = [server.ctl(), Program::new(etcd("etcdctl")).args(["--endpoints", server.url()])];
    (server, tools.map(|tool| tool.line("--dial-timeout=60s --command-timeout=60s")))
}

type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

/// Returns the revision of the put.
async fn put(server: &Server, key: &[u8], value: &[u8]) -> i64 {
    let request =
        pb::PutRequest { key: key.to_vec().into(), value: value.to_vec().into(), ..Default::default() };
    let response = KvClient::new(server.channel()).put(request).await.expect("a put");
    response.into_inner().header.expect("a header").revision
}

/// Deletes all keys, and returns them with their values.
async fn drain(server: &Server) -> Pairs {
    let request = pb::DeleteRangeRequest { key: "\0".into(), range_end: "\0".into(), prev_kv: true };
    let response =
        KvClient::new(server.channel()).delete_range(request).await.expect("a deletion").into_inner();
    let kvs = response.prev_kvs.iter().map(|raw| raw.decode_kv().expect("a key"));
    kvs.map(|kv| (kv.key.to_vec(), kv.value.to_vec())).collect()
}

/// Runs `txn` with `line` as its only operation, then deletes and returns the stored keys and values. Asserts that the
/// command failed exactly if it stored nothing.
async fn stored_by(server: &Server, tool: &Program, line: &[u8]) -> Pairs {
    let output = tool.clone().arg("txn").stdin([b"\n", line, b"\n\n\n"].concat()).run().await;
    let stored = drain(server).await;
    assert_eq!(output.code != Some(0), stored.is_empty(), "{:?}: {output:?}", os(line));
    stored
}

async fn prints(process: &Process, value: &[u8]) {
    let field = format!("\"value\":\"{}\"", STANDARD.encode(value));
    until(&field, async || process.stdout().contains(&field)).await;
}

#[tokio::test]
#[ignore = "needs a real etcd"]
async fn txn_stores_and_compares_what_was_typed() {
    let ((server, [ours, theirs]), mut input) = (start().await, Input::new());
    for _ in 0..60 {
        let (key, value) = (input.bytes(), input.bytes());
        let space = input.pick(&[" ", "\t", " \x0c "]).as_bytes();
        let tools = |line: &[u8]| [&ours].into_iter().chain(etcdctl_keeps(line).then_some(&theirs));
        let line = [&b"put"[..], &input.word(&key), &input.word(&value)].join(space);
        for tool in tools(&line) {
            assert_eq!(
                stored_by(&server, tool, &line).await,
                [(key.clone(), value.clone())],
                "{:?}",
                os(&line)
            );
        }
        put(&server, &key, &value).await;
        let line =
            [&b"val("[..], &input.quoted(&key), b")", space, b"=", space, &input.quoted(&value), b"\n\n\n\n"]
                .concat();
        for tool in tools(&line) {
            assert_eq!(
                tool.clone().arg("txn").stdin(&line[..]).succeed().await,
                "SUCCESS\n",
                "{:?}",
                os(&line)
            );
        }
        drain(&server).await;
    }
}

#[tokio::test]
#[ignore = "needs a real etcd"]
async fn txn_reads_a_malformed_line_as_etcdctl_does_or_refuses_it() {
    let ((server, [ours, theirs]), mut input) = (start().await, Input::new());
    let parts = ["a", "d", " ", "\"", "'", "`", "\\", "\\x", "ff", "\\400", "\\ud800", "\\'", "\u{a0}a"];
    for _ in 0..100 {
        let (quote, count) = (input.pick(&["", "\"", "'"]), input.0.random_range(1..4));
        let text: String = (0..count).map(|_| input.pick(&parts)).collect();
        let line = format!("put k {quote}{text}{quote}");
        let expected = stored_by(&server, &theirs, line.as_bytes()).await;
        let stored = stored_by(&server, &ours, line.as_bytes()).await;
        let was_kept = expected.iter().any(|(_, value)| value == text.as_bytes());
        assert!(stored == expected || stored.is_empty() && !was_kept, "{line}: {stored:?}, {expected:?}");
    }
}

#[tokio::test]
#[ignore = "needs a real etcd"]
async fn binary_arguments_select_the_same_keys_and_ranges_as_in_etcdctl() {
    let ((server, tools), mut input) = (start().await, Input::new());
    let mut auth = AuthClient::new(server.channel());
    auth.role_add(pb::AuthRoleAddRequest { name: "r".into() }).await.unwrap();
    for _ in 0..15 {
        let (key, value) = (input.bytes(), input.bytes());
        let end = [key.clone(), input.bytes()].concat();
        let range = [os(&key), os(input.pick(&[&end[..], b"--prefix", b"--from-key"]))];
        let mut results = Vec::new();
        for tool in &tools {
            let run = async |line| tool.clone().line(line).args(range).succeed().await;
            tool.clone().arg("put").args([os(&key), os(&value)]).succeed().await;
            tool.clone().arg("put").arg(os(&end)).stdin([&value[..], b"\0\n"].concat()).succeed().await;
            let printed =
                [run("get --hex").await, run("del").await, run("role grant-permission r read").await];
            let role = auth.role_get(pb::AuthRoleGetRequest { role: "r".into() }).await.unwrap();
            run("role revoke-permission r").await;
            results.push((printed, role.into_inner().perm, drain(&server).await));
        }
        assert_eq!(results[0], results[1], "{range:?}");
    }
}

#[tokio::test]
#[ignore = "needs a real etcd"]
async fn watch_lock_elect_and_mirror_use_the_keys_that_were_typed() {
    let ((server, tools), (mirror, _), mut input) = (start().await, start().await, Input::new());
    for _ in 0..10 {
        let (key, value) = (input.bytes(), input.bytes());
        let word = input.word(&key);
        for (tool, reads_word) in tools.iter().zip([true, etcdctl_keeps(&word)]) {
            let with = |line: &str| tool.clone().line(line).arg("-wjson");
            let watch = format!("watch --rev={} ", put(&server, &key, &value).await);
            prints(&with(watch.trim()).arg(os(&key)).spawn(), &value).await;
            prints(&with(watch.trim()).env("ETCDCTL_WATCH_KEY", os(&key)).spawn(), &value).await;
            if reads_word {
                let (reader, mut writer) = std::io::pipe().unwrap();
                writer.write_all(&[watch.as_bytes(), &word, b"\n"].concat()).unwrap();
                let mut command = with("watch -i").command();
                command.stdin(reader);
                prints(&Process::spawn(command), &value).await;
            }

            let prefixes = [os(b"--prefix"), os(&key), os(b"--dest-prefix"), os(&value)];
            let copying = with("make-mirror").args(prefixes).arg(mirror.url()).spawn();
            until("the copy", async || drain(&mirror).await == [(value.clone(), value.clone())]).await;
            drop(copying);
            drain(&server).await;

            let script = r#"printf %s "${ETCD_LOCK_KEY%/*}$0" | base64 -w 0"#;
            let lock = with("lock").arg(os(&key)).args(["--", "/bin/sh", "-c", script]).arg(os(&value));
            assert_eq!(lock.succeed().await, STANDARD.encode([&key[..], &value].concat()));
            let leader = with("elect").args([os(&key), os(&value)]).spawn();
            prints(&leader, &value).await;
            prints(&with("elect -l").arg(os(&key)).spawn(), &value).await;
            assert!(drain(&server).await[0].0.starts_with(&[&key[..], b"/"].concat()), "{:?}", os(&key));
        }
    }
}

#[tokio::test]
#[ignore = "needs a real etcd"]
async fn v2_stores_utf8_and_refuses_other_bytes() {
    let (server, mut input) =
        (Member::new().binary(etcd("etcd-3.5.1")).flag("--enable-v2").start().await, Input::new());
    let v2 =
        Program::kontiki().env("ETCDCTL_API", "2").line("ctl --timeout 60s --total-timeout 60s --endpoints");
    for round in 0..60 {
        let (key, value) = ([format!("/{round}/").into_bytes(), input.bytes()].concat(), input.bytes());
        let set = v2.clone().args([server.url(), "set"]).arg(os(&key));
        let output = if round % 2 == 0 { set.arg(os(&value)) } else { set.stdin(&value[..]) }.run().await;
        let listing: Value =
            serde_json::from_str(&http::get(server.url(), &format!("/v2/keys/{round}")).await).unwrap();
        let node = &listing["node"]["nodes"][0];
        let typed = std::str::from_utf8(&key).ok().zip(std::str::from_utf8(&value).ok());
        assert_eq!(node["key"].as_str().zip(node["value"].as_str()), typed);
        assert_eq!(output.code == Some(0), typed.is_some(), "{output:?}");
    }
}

#[tokio::test]
async fn quota_check_and_utl_find_the_prefix_that_was_typed() {
    let (server, mut input) = (Server::start().await, Input::new());
    let prefixes: Vec<_> = (b'A'..b'G').map(|first| [vec![first, 0xff], input.bytes()].concat()).collect();
    for prefix in &prefixes {
        put(&server, &[&prefix[..], b"rest"].concat(), b"").await;
        let quota = server.ctl().line("quota set --keys 1").arg(os(prefix)).run().await;
        assert!(quota.err.contains("has reached this quota"), "{quota:?}");
        let check = server.ctl().line("check perf --prefix").arg(os(prefix)).run().await;
        assert!(check.err.contains("has keys"), "{check:?}");
    }
    server.stop().await;
    for prefix in &prefixes {
        let run = async |args, bytes| utl(args).arg(os(bytes)).arg(&server.member.data_dir).succeed().await;
        assert_eq!(run(["log", "--prefix"], &prefix[..]).await.matches("rest").count(), 1);
        let unsplit = run(["keys", "--separator"], &b"absent"[..]).await;
        assert_ne!(run(["keys", "--separator"], &prefix[1..]).await, unsplit);
    }
}
