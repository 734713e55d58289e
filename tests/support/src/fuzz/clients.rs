//! Fuzz targets for input from clients and operators: gRPC requests, command-line options, and the HTTP/2 frames of a
//! connection.

use std::collections::BTreeMap;

use arbitrary::Result;
use bytes::Bytes;
use kontiki::{
    go::parse_nanoseconds,
    membership::urls::{Url, normalize},
    mvcc::{check_delete, check_put, check_range, check_txn},
    raft::Payload,
    server::{net::repair_authority, settings::Config},
    state::{Command, Request},
    types::{Instant, Revision},
    watch::{Hub, HubOptions, WatchRequest},
    wire::{accept, command, etcdserverpb as pb, kv, nested, v3electionpb, v3lockpb},
};
use prost::Message;

use super::arb::{self, Source, list, one, text, upto};
use models::watch::{self, Model};

/// Encodes `command` as a log entry with an arbitrary header, and asserts that the log accepts it and that it decodes
/// unchanged.
fn assert_log_round_trip(u: &mut Source<'_>, command: Command) -> Result<()> {
    let request = Request { id: u.arbitrary()?, user: text(u, 3)?, auth_revision: u.arbitrary()?, command };
    let bytes = command::encode(&request);
    assert_eq!(accept::check(&Payload::Command(bytes.clone())), Ok(()));
    assert_eq!(command::decode(&bytes).expect("it was just written"), request);
    Ok(())
}

fn decode_checked<M: Message + Default + PartialEq + std::fmt::Debug>(bytes: &[u8]) -> Option<M> {
    let message = M::decode(bytes).ok()?;
    assert_eq!(M::decode(&message.encode_to_vec()[..]).as_ref(), Ok(&message));
    Some(message)
}

/// Fuzz target that decodes arbitrary bytes as a client request or a log entry. Validation must not panic, and whatever
/// decodes must survive a round trip through the log's encoding.
pub fn requests(u: &mut Source<'_>) -> Result<()> {
    let kind = upto(u, 8)?;
    let (id, bytes) = (u.arbitrary()?, u.bytes(u.len())?);
    let mut rest = arb::Source::new(id);
    let u = &mut rest;
    match kind {
        0 => {
            let Some(request) = decode_checked(bytes).map(kv::range) else { return Ok(()) };
            let _ = check_range(&request);
            assert_log_round_trip(u, Command::Range(request))
        }
        1 => {
            let Some(request) = decode_checked(bytes).map(kv::put) else { return Ok(()) };
            let _ = check_put(&request);
            assert_log_round_trip(u, Command::Put(request))
        }
        2 => {
            let Some(request) = decode_checked(bytes).map(kv::delete) else { return Ok(()) };
            let _ = check_delete(&request);
            assert_log_round_trip(u, Command::Delete(request))
        }
        3 | 4 => {
            let bytes = Bytes::copy_from_slice(bytes);
            let Ok(request) = nested::decode_txn(bytes).map(kv::txn) else { return Ok(()) };
            let _ = check_txn(&request, 128);
            assert_log_round_trip(u, Command::Txn(request))
        }
        5 => watches(bytes),
        6 => {
            // Treat the bytes as the payload of a log entry.
            let bytes = Bytes::copy_from_slice(bytes);
            let accepted = accept::check(&Payload::Command(bytes.clone())).is_ok();
            let read = command::decode(&bytes);
            assert_eq!(
                accepted,
                read.is_ok(),
                "what is let into the log, and nothing else, can be read from it"
            );
            let Ok(request) = read else { return Ok(()) };
            assert_eq!(command::decode(&command::encode(&request)).expect("it was just written"), request);
            Ok(())
        }
        7 => assert_log_round_trip(u, arb::command(&mut arb::Source::new(bytes))?),
        _ => {
            decode_checked::<pb::LeaseGrantRequest>(bytes);
            decode_checked::<pb::LeaseKeepAliveRequest>(bytes);
            decode_checked::<pb::CompactionRequest>(bytes);
            decode_checked::<pb::AlarmRequest>(bytes);
            decode_checked::<v3lockpb::LockRequest>(bytes);
            decode_checked::<v3electionpb::CampaignRequest>(bytes);
            if let Some(request) = decode_checked::<pb::MemberAddRequest>(bytes) {
                let _ = kontiki::membership::Member::added(&request.peer_ur_ls, 1, request.is_learner);
            }
            Ok(())
        }
    }
}

/// Decodes `bytes` as length-prefixed watch requests and sends them to a watch hub on one stream, with a write after
/// each.
fn watches(bytes: &[u8]) -> Result<()> {
    let mut model = Model::new();
    let mut hub = Hub::new(HubOptions::default(), model.revision());
    let stream = hub.open_stream();
    let mut rest = bytes;
    while let Some((len, more)) = rest.split_first() {
        let (message, more) = more.split_at(more.len().min((*len).into()));
        rest = more;
        let request = decode_checked(message).and_then(kv::watch_request);
        if let Some(
            request @ (WatchRequest::Create(_) | WatchRequest::Cancel { .. } | WatchRequest::Progress),
        ) = request
        {
            hub.request(stream, request, model.revision(), Instant(0));
        }
        let key = Bytes::copy_from_slice(&message[..message.len().min(1)]);
        let events = model.write(&[watch::Change::Put(key, Bytes::new())]);
        hub.events(&events, model.revision());
        for (_, frame) in hub.poll(&model).expect("the model has no faults") {
            assert!(frame.revision <= model.revision() && frame.revision >= Revision(0));
            hub.drained(stream, 1);
        }
    }
    Ok(())
}

/// Fuzz target for the server's configuration: it parses arbitrary URLs, durations, `--initial-cluster` values, flags
/// and environment variables.
pub fn options(u: &mut Source<'_>) -> Result<()> {
    match upto(u, 4)? {
        0 => {
            let text = text(u, 30)?;
            let _ = Url::parse_list(&text);
            // Like Go's `net/url`, the parser can't read back its own output for some IPv6 zones, or for white space
            // before an empty fragment.
            if text.contains("%25") || !text.is_ascii() || text.contains(" #") {
                return Ok(());
            }
            if let Ok(url) = Url::parse(&text) {
                assert_eq!(Url::parse(&url.to_string()), Ok(url.clone()), "{text:?}");
                assert!(url.host_port().ends_with(url.port()));
            }
            if let Ok(urls) = normalize(std::slice::from_ref(&text)) {
                assert_eq!(normalize(&urls), Ok(urls), "{text:?}");
            }
        }
        1 => durations(u)?,
        2 => {
            let parts = ["a", "b", "=", ",", "http://", "https://", "1.2.3.4", ":", "1", "/", "[::1]", ""];
            let cluster = list(u, 24, |u| one(u, &parts))?.concat();
            let mut config = Config { name: one(u, &["a", "b", "default"])?.into(), ..Config::default() };
            config.initial_cluster = cluster;
            let _ = config.check();
            if let Ok(roster) = config.initial_roster() {
                assert_eq!(
                    config.initial_members().map(|members| members.len()),
                    Ok(roster.members().count())
                );
            }
        }
        _ => flags(u)?,
    }
    Ok(())
}

fn durations(u: &mut Source<'_>) -> Result<()> {
    let nanoseconds = u.arbitrary::<i64>()?.checked_abs().unwrap_or(0);
    assert_eq!(parse_nanoseconds(&format!("{nanoseconds}ns")), Ok(nanoseconds));
    let (seconds, fraction) = (nanoseconds / 1_000_000_000, nanoseconds % 1_000_000_000);
    let split = format!("{}h{}m{}.{fraction:09}s", seconds / 3600, seconds / 60 % 60, seconds % 60);
    assert_eq!(parse_nanoseconds(&split), Ok(nanoseconds), "{split}");
    let parts = ["1", "0", ".", "9223372036854775807", "h", "m", "s", "us", "µs", "ns", "-", "+", "a"];
    let text = list(u, 8, |u| one(u, &parts))?.concat();
    if let Ok(found) = parse_nanoseconds(&text) {
        let positive = text.trim_start_matches(['-', '+']);
        assert_eq!(found.abs(), parse_nanoseconds(positive).expect("its sign alone is gone"));
    }
    Ok(())
}

fn flags(u: &mut Source<'_>) -> Result<()> {
    const NAMES: &[&str] = &[
        "name",
        "data-dir",
        "listen-client-urls",
        "advertise-client-urls",
        "listen-peer-urls",
        "initial-advertise-peer-urls",
        "initial-cluster",
        "initial-cluster-state",
        "heartbeat-interval",
        "election-timeout",
        "auto-compaction-retention",
        "auto-compaction-mode",
        "quota-backend-bytes",
        "max-request-bytes",
        "grpc-keepalive-timeout",
        "log-outputs",
        "cors",
        "host-whitelist",
        "pre-vote",
        "version",
        "config-file",
    ];
    let words =
        ["", "true", "0", "-1", "1h", "18446744073709551616", "http://a:1", "http://1.2.3.4:1,https://b:2"];
    let value = |u: &mut Source<'_>| if u.arbitrary()? { text(u, 8) } else { Ok(one(u, &words)?.to_owned()) };
    let arguments = list(u, 5, |u| {
        let (dashes, name) = (one(u, &["--", "-", "", "---"])?, one(u, NAMES)?);
        Ok(if u.arbitrary()? { format!("{dashes}{name}={}", value(u)?) } else { format!("{dashes}{name}") })
    })?;
    let environment: BTreeMap<String, String> = list(u, 2, |u| {
        let name = one(u, NAMES)?.replace('-', "_").to_uppercase();
        Ok((format!("ETCD_{name}"), text(u, 8)?))
    })?
    .into_iter()
    .collect();
    let _ = kontiki::cli::server::parse(&arguments, &environment);
    Ok(())
}

/// Fuzz target for `repair_authority`, which fixes invalid `:authority` headers in a client's HTTP/2 frames. The output
/// must not be longer than the input, must need no further repair, and must not depend on how the input is split into
/// reads.
pub fn authority(u: &mut Source<'_>) -> Result<()> {
    const FIELDS: [&[u8]; 7] = [
        b"\x41\x90\x9d\x29\xae\xe3\x0c\x04\x4e\xae\x05\xc0\xb8\x6e\x32\x17\x19\x07",
        b"\x01\x08http://a",
        b"\x40\x01n\x01v",
        b"\x41\x00",
        b"\x7e\x06host:1",
        b"\xbe\xbf\xc0",
        b"\x41\x7f\x80\x04",
    ];
    let mut bytes = Vec::new();
    if upto(u, 9)? > 0 {
        bytes.extend(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
    }
    for _ in 0..upto(u, 5)? {
        let mut payload = Vec::new();
        for _ in 0..upto(u, 6)? {
            match upto(u, 9)? {
                8 => payload.extend([b'x'; 639]),
                9 => payload.extend(arb::bytes(u, 12)?),
                field => payload.extend(FIELDS[field as usize % FIELDS.len()]),
            }
        }
        let said = if upto(u, 9)? == 9 { upto(u, 300)? as usize } else { payload.len() };
        bytes.extend(&(said as u32).to_be_bytes()[1..]);
        let any_flags = u.arbitrary()?;
        bytes.extend([one(u, &[1, 1, 1, 0, 9])?, one(u, &[4, 4, 0, any_flags])?, 0, 0, 0, 1]);
        bytes.extend(&payload);
    }
    let repaired = |bytes: &[u8], piece| {
        let mut bytes = bytes.to_vec();
        let left = repair_authority(&mut bytes, piece);
        bytes.truncate(left);
        bytes
    };
    let whole = repaired(&bytes, usize::MAX);
    assert_eq!(repaired(&whole, usize::MAX), whole);
    // DATA frames are merged only within one read, so repair once more before comparing.
    assert_eq!(repaired(&repaired(&bytes, one(u, &[1, 7, 40, 100])?), usize::MAX), whole);
    Ok(())
}
