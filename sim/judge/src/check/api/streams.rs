//! Checks of streaming responses, called by the simulator's clients. The parts of a `RangeStream` or `Snapshot` stream
//! must be framed as in etcd, and a stream with `hasleader: true` must close at the right time when its member loses
//! the leader.

use kontiki::wire::etcdserverpb as pb;
use sha2::{Digest as _, Sha256};

use crate::history::Micros;

/// The size of each blob of a `Snapshot` stream except the last, as in etcd.
const BLOB_BYTES: usize = 32 * 1024;

/// Joins the parts of a successful `RangeStream` into one response.
///
/// # Errors
/// If the parts are framed wrongly. Only the last part may have the header, `more` and `count`, all others must have
/// keys, and a part must end at the key that reaches `keys_max` or `bytes_max`.
pub fn join_range(
    parts: Vec<pb::RangeStreamResponse>,
    keys_max: usize,
    bytes_max: usize,
) -> Result<pb::RangeResponse, String> {
    crate::judged!("api/range-stream");
    let count = parts.len();
    let mut joined = pb::RangeResponse::default();
    for (part, number) in parts.into_iter().zip(1..) {
        let part = part.range_response.unwrap_or_default();
        // The last key may reach the limit, so it does not count.
        let bytes: usize = part.kvs.iter().rev().skip(1).map(|kv| kv.0.len()).sum();
        let closes = part.header.is_some() || part.more || part.count != 0;
        let is_last = number == count;
        if !is_last && closes {
            return Err(format!("part {number} of {count} has a header, `more` or `count`"));
        }
        if !is_last && part.kvs.is_empty() {
            return Err(format!("part {number} of {count} is empty"));
        }
        if part.kvs.len() > keys_max || bytes >= bytes_max {
            return Err(format!("part {number} of {count} is too large"));
        }

        joined.kvs.extend(part.kvs);
        joined.header = part.header;
        joined.more = part.more;
        joined.count = part.count;
    }
    if joined.header.is_none() {
        return Err(format!("it ends after {count} parts without a header"));
    }
    Ok(joined)
}

/// Joins the parts of a successful `Snapshot` stream into the backup file.
///
/// # Errors
/// If a part has the wrong size or `remaining_bytes`, or the last part is not the SHA-256 of the file.
pub fn join_backup(parts: &[pb::SnapshotResponse]) -> Result<Vec<u8>, String> {
    let (checksum, blobs) = parts.split_last().ok_or("it has no parts")?;
    let file = blobs.iter().map(|part| &part.blob[..]).collect::<Vec<_>>().concat();
    let mut bytes_left = file.len();
    for (part, number) in blobs.iter().zip(1..) {
        let expected_bytes = bytes_left.min(BLOB_BYTES);
        bytes_left -= part.blob.len();
        if part.blob.len() != expected_bytes || part.remaining_bytes != bytes_left as u64 {
            let bytes = part.blob.len();
            let remaining = part.remaining_bytes;
            return Err(format!(
                "part {number} has {bytes} bytes and {remaining} remaining, not {expected_bytes} and {bytes_left}"
            ));
        }
    }
    let has_checksum = checksum.remaining_bytes == 0 && checksum.blob[..] == Sha256::digest(&file)[..];
    if !has_checksum {
        return Err("it does not end with its SHA-256".to_owned());
    }
    Ok(file)
}

/// Returns a violation unless a stream with `hasleader: true` closed exactly when its member had been without a leader
/// for `leaderless_max` in a row.
///
/// `outages` are the (start, end) times of the leaderless periods while the stream was open, and `ended` is when it
/// closed with "no leader", all by the member's clock. The member may notice each leader change up to `slack` late.
pub fn cut(
    outages: &[(Micros, Micros)],
    ended: Option<Micros>,
    leaderless_max: Micros,
    slack: Micros,
) -> Option<String> {
    let late = is_late(outages, ended, leaderless_max, slack);
    if !late && !is_early(outages, ended, leaderless_max, slack) {
        return None;
    }

    let ended = ended.map_or("did not end".to_owned(), |at| format!("ended at {at}"));
    let outages: Vec<String> = outages.iter().map(|(from, to)| format!("from {from} to {to}")).collect();
    Some(format!(
        "it may go {leaderless_max} without a leader, had none {}, and {ended}",
        outages.join(" and ")
    ))
}

/// Returns true if the stream stayed open past the deadline of the first outage that was long enough to close it. The
/// arguments are the same as for [`cut`].
fn is_late(
    outages: &[(Micros, Micros)],
    ended: Option<Micros>,
    leaderless_max: Micros,
    slack: Micros,
) -> bool {
    for &(from, to) in outages {
        let deadline = from.after(leaderless_max).after(slack).after(slack);
        if deadline <= to {
            return ended.is_none_or(|ended| ended > deadline);
        }
    }
    false
}

/// Returns true if a stream with `hasleader: true` closed (at `ended`) before any of the leaderless periods in
/// `outages` had lasted for `leaderless_max`. The arguments are the same as for [`cut`].
#[doc(hidden)]
pub fn is_early(
    outages: &[(Micros, Micros)],
    ended: Option<Micros>,
    leaderless_max: Micros,
    slack: Micros,
) -> bool {
    /// The tolerance for timers, which round to milliseconds.
    const ROUNDING: Micros = Micros::from_millis(2);
    let mut merged: Vec<(Micros, Micros)> = Vec::new();
    for &(from, to) in outages {
        match merged.last_mut() {
            Some((_, last_end)) if from.since(*last_end) <= slack => *last_end = to,
            _ => merged.push((from, to)),
        }
    }
    ended.is_some_and(|ended| {
        merged.iter().all(|(from, to)| from.after(leaderless_max) > ended.min(*to).after(ROUNDING))
    })
}
