//! Tests the v2 store and its watchers with golden scripts, and its log, snapshot and JSON formats with unit tests. The
//! script commands are:
//!
//! ```text
//!   put|post|delete|get|watch KEY [VALUE] [FIELD=…]   a request, with the fields of etcd's forms and `ttl`
//!   sync SECONDS                                      advances the clock, and the leader proposes a SYNC
//!   count N                                           applies N changes to the cluster, which consume indexes
//!   upgrade                                           starts over, with the backend of a release without a v2 store
//! ```
//!
//! `first=` and `seen=` set the v2 index that the proposer attaches to the entry. Each write is encoded and decoded as
//! a log entry. After each command, loading the backend rows and loading etcd's snapshot JSON must both reproduce the
//! store.

use std::{collections::BTreeMap, error::Error as StdError, fmt::Write as _};

use bytes::Bytes;
use goldenscript::Command;

use super::*;
use crate::{
    error::Fault,
    membership::Roster,
    table::{Batch, RowFn, Scan, Table, Tables, Write},
};

/// An in-memory fake of the backend's meta table, which accepts only rows of the v2 store.
#[derive(Default)]
struct Rows(BTreeMap<Bytes, Bytes>);

impl Rows {
    fn write(&mut self, batch: Batch) {
        for write in batch.writes {
            match write {
                Write::Put(Table::Meta, key, value) if key.starts_with(b"kontiki_v2/") => {
                    self.0.insert(key, value)
                }
                Write::Delete(Table::Meta, key) => self.0.remove(&key),
                other => panic!("{other:?} is not a row of the store"),
            };
        }
    }
}

impl Tables for Rows {
    fn get(&self, _: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        Ok(self.0.get(key).cloned())
    }

    fn scan(&self, _: Table, start: &[u8], _: Option<&[u8]>, row: &mut RowFn<'_>) -> Result<(), Fault> {
        for (key, value) in self.0.range(Bytes::copy_from_slice(start)..) {
            if row(key, value)? == Scan::Stop {
                break;
            }
        }
        Ok(())
    }
}

/// The time at which scripts begin.
const START: Timestamp = Timestamp(1_800_000_000_000_000_000);

#[derive(Default)]
struct Runner {
    store: Store,
    rows: Rows,
    watchers: Watchers<String>,
    seconds: u64,
}

fn show_node(node: &Node) -> String {
    let mut out = node.key.strip_prefix(KEYS).unwrap_or(&node.key).to_owned();
    out +=
        &node.value.as_ref().map_or(if node.dir { "/" } else { "" }.to_owned(), |value| format!("={value}"));
    out += &format!(" {}/{}", node.created_index, node.modified_index);
    if node.expiration.is_some() {
        out += &format!(" ttl {}", node.ttl);
    }
    if !node.nodes.is_empty() {
        out += &format!(" [{}]", node.nodes.iter().map(show_node).collect::<Vec<_>>().join(", "));
    }
    out
}

fn show(result: Result<&Event, &Error>) -> String {
    match result {
        Ok(event) => {
            let nodes: Vec<_> = event.node.iter().chain(&event.prev_node).map(show_node).collect();
            format!("{} {}", event.action.name(), nodes.join(", was "))
        }
        Err(error) => format!("{} {error} at {}", error.code.0, error.index),
    }
}

impl Runner {
    fn parse(&self, method: Method, command: &Command) -> Result<Entry, Box<dyn StdError>> {
        let time = START.after_seconds(self.seconds);
        let mut args = command.consume_args();
        let mut positional = || args.next_pos().map(|arg| arg.value.clone()).unwrap_or_default();
        let path = clean(&format!("{KEYS}/{}", positional()));
        let value = positional();
        let request = Request {
            value,
            time,
            dir: args.lookup_parse("dir")?.unwrap_or_default(),
            prev_value: args.lookup_parse("prevValue")?.unwrap_or_default(),
            prev_index: args.lookup_parse("prevIndex")?.unwrap_or_default(),
            prev_exist: args.lookup_parse("prevExist")?,
            expiration: args.lookup_parse("ttl")?.map(|ttl| time.after_seconds(ttl)),
            since: args.lookup_parse("waitIndex")?.unwrap_or_default(),
            recursive: args.lookup_parse("recursive")?.unwrap_or_default(),
            stream: args.lookup_parse("stream")?.unwrap_or_default(),
            refresh: args.lookup_parse("refresh")?.unwrap_or_default(),
            ..Request::new(method, path)
        };
        let first = args.lookup_parse("first")?.map(|index| ProposerIndex::First { index, applied: 0 });
        let base = first.or(args.lookup_parse("seen")?.map(ProposerIndex::Seen));
        args.reject_rest()?;
        Ok(Entry { id: 1, request, base: base.unwrap_or_default() })
    }

    fn apply(&mut self, entry: Entry) -> Result<String, Box<dyn StdError>> {
        let mut effects = Effects::default();
        let mut out = String::new();
        let before = self.store.index_state();
        assert_eq!(Entry::decode(&entry.encode()).as_ref(), Some(&entry));
        self.store.apply(1, &entry, &mut effects);
        self.rows.write(effects.batch);
        for Outcome { result, removed, .. } in effects.outcomes {
            writeln!(out, "{}", show(result.as_ref()))?;
            let Ok(event) = result else { continue };
            self.watchers.notify(&event, &removed, |name| writeln!(out, "  wakes {name}").is_ok());
        }
        if self.store.index_state() == IndexState::Diverged && before != IndexState::Diverged {
            out += "diverged\n";
        }
        Ok(out)
    }

    fn watch(&mut self, request: &Request) -> String {
        let Request { path, recursive, stream, .. } = request.clone();
        match self.store.watch(request) {
            Ok(WatchStart::From(since)) => {
                let sink = format!("{}{}", &path[KEYS.len()..], if recursive { "/*" } else { "" });
                self.watchers.add(&path, Watcher { recursive, stream, since, sink });
                format!("waits from {since}, with {} watchers", self.watchers.count())
            }
            Ok(WatchStart::Past(event)) => show(Ok(&event)),
            Err(error) => show(Err(&error)),
        }
    }
}

fn assert_snapshot_keeps(store: &Store) {
    let json = store.to_snapshot(&Roster::default());
    assert_eq!(Roster::from_snapshot(&json), Ok(Roster::default()));
    let read = Store::from_snapshot(&json).expect("it was just written");
    assert_eq!(read.is_written(), store.is_written());
    assert_eq!(&Store { index_state: store.index_state, ..read }, store);
}

#[test]
fn snapshot_keeps_the_index_agreed_at_a_failed_first_write() {
    let request = Request::new(Method::Delete, format!("{KEYS}/missing"));
    let entry = Entry { id: 1, request, base: ProposerIndex::First { index: 0, applied: 0 } };
    let mut sender = Store::default();
    sender.apply(3, &entry, &mut Effects::default());
    let mut receiver =
        Store::from_snapshot(&sender.to_snapshot(&Roster::default())).expect("it was just written");
    for store in [&mut sender, &mut receiver] {
        store.apply(9, &entry, &mut Effects::default());
    }
    assert_eq!(receiver, sender);
}

impl goldenscript::Runner for Runner {
    fn run(&mut self, command: &Command) -> Result<String, Box<dyn StdError>> {
        let number = || command.args[0].value.parse::<u64>();
        let out = match command.name.as_str() {
            "put" => self.apply(self.parse(Method::Put, command)?)?,
            "post" => self.apply(self.parse(Method::Post, command)?)?,
            "delete" => self.apply(self.parse(Method::Delete, command)?)?,
            "watch" => self.watch(&self.parse(Method::Get, command)?.request),
            "get" => {
                let request = self.parse(Method::Get, command)?.request;
                show(self.store.get(&request, request.time).as_ref())
            }
            "sync" => {
                self.seconds += number()?;
                self.apply(self.parse(Method::Sync, command)?)?
            }
            "count" => {
                let mut effects = Effects::default();
                (0..number()?).for_each(|_| self.store.count(Action::Set, &mut effects));
                self.rows.write(effects.batch);
                format!("index {}", self.store.index())
            }
            "upgrade" => {
                *self = Self { store: Store::load(&Rows::default(), false)?, ..Self::default() };
                return Ok(format!("{:?}", self.store.index_state()));
            }
            other => return Err(format!("unknown command {other}").into()),
        };
        assert_eq!(Store::load(&self.rows, true)?, self.store);
        assert_snapshot_keeps(&self.store);
        Ok(out)
    }
}

#[test]
fn scripts() {
    for name in ["keys", "ttls", "watches", "indexes"] {
        let path = format!("{}/src/v2/scripts/{name}", env!("CARGO_MANIFEST_DIR"));
        goldenscript::run(&mut Runner::default(), path).expect("the script runs");
    }
}

fn put(store: &mut Store, path: &str, value: &str) {
    let request = Request { value: value.into(), ..Request::new(Method::Put, path) };
    store.apply(1, &Entry { id: 1, request, base: ProposerIndex::Unknown }, &mut Effects::default());
}

#[test]
fn path_beyond_the_limits_is_rejected_but_kept_if_etcd_wrote_it() {
    let path = |levels: usize| format!("{KEYS}{}", "/d".repeat(levels));
    let check = |method, path: String| Request::new(method, path).validate().map(drop).map_err(|e| e.cause);
    assert_eq!(check(Method::Put, path(DEPTH_MAX)), Ok(()));
    assert_eq!(check(Method::Post, path(DEPTH_MAX)), Err("the key is more than 256 levels deep".into()));
    assert_eq!(check(Method::Delete, path(DEPTH_MAX + 1)), Ok(()));
    assert!(check(Method::Put, format!("{KEYS}/{}", "k".repeat(64 << 10))).is_err());
    assert_eq!(
        check(Method::Put, "/1/../0/version".into()),
        Err("the path leads out of the key space".into())
    );

    let mut store = Store::default();
    let all = Request { recursive: true, ..Request::new(Method::Get, KEYS) };
    put(&mut store, &path(DEPTH_MAX), "v");
    assert!(
        crate::go::json(&store.get(&all, START).expect("it is within the limit")).contains(r#""value":"v""#)
    );
    put(&mut store, &format!("{KEYS}/e{}", "/d".repeat(1_000)), "v");
    assert_eq!(store.get(&all, START).map_err(|error| error.code), Err(ErrorCode::INVALID_FIELD));
    assert_snapshot_keeps(&store);
}

#[test]
fn a_damaged_snapshot_is_an_error() {
    let mut store = Store::default();
    put(&mut store, "/1/a/b", "<\"é\">");
    let json = String::from_utf8(store.to_snapshot(&Roster::default())).expect("JSON is text");
    for end in (0..1_000).chain([json.len() - 1]) {
        assert!(Store::from_snapshot(&json.as_bytes()[..end]).is_err(), "{end}");
    }
    let orphan = json.replace(r#""Path":"/1/a/b""#, r#""Path":"/1/x/b""#);
    assert_eq!(
        Store::from_snapshot(orphan.as_bytes()),
        Err(r#"v2 node "/1/x/b" is not in a directory"#.into())
    );
}

#[test]
fn entry_decodes_bare_or_wrapped_and_with_invalid_utf8() {
    let bare = b"\x08\x07\x12\x03PUT\x1a\x04/1/a\x22\x01\xff";
    let request = Request { value: "\u{fffd}".into(), ..Request::new(Method::Put, "/1/a") };
    let expected = Some(Entry { id: 7, request, base: ProposerIndex::Unknown });
    assert_eq!(Entry::decode(bare), expected);
    assert_eq!(Entry::decode(&[&[0x12, bare.len() as u8][..], &bare[..]].concat()), expected);
    assert_eq!(Entry::decode(b"\x22\x03\x0a\x01k"), None, "a put of the v3 API");
}

#[test]
fn events_and_errors_have_etcds_json() {
    let node = Node {
        value: Some(String::new()),
        expiration: Some(Timestamp(START.0 + 120_000_000)),
        ttl: 5,
        ..Node::new("/a", 4, 5)
    };
    let event = Event::new(Action::CompareAndSwap, node, 0);
    let json = r#"{"action":"compareAndSwap","node":{"key":"/a","value":"","expiration":"2027-01-15T08:00:00.12Z","ttl":5,"modifiedIndex":5,"createdIndex":4}}"#;
    assert_eq!(crate::go::json(&event), json);
    assert_eq!(serde_json::from_str::<Event>(json).expect("it is an event"), event);
    let error = Error::new(ErrorCode::KEY_NOT_FOUND, "/a", 3);
    assert_eq!(
        crate::go::json(&error),
        r#"{"errorCode":100,"message":"Key not found","cause":"/a","index":3}"#
    );
}
