//! Maps the small numbers in a plan to the keys, users, roles, locks and elections that the clients name in their
//! requests.

use bytes::Bytes;
use kontiki::wire::v3electionpb as electionpb;

use super::client::ROOT;
use crate::{history::Call, plan::Span};

/// Edge-case keys: prefixes and extensions of the ordinary keys, keys with the bytes 0x00 and 0xff, and a very long
/// key.
const ODD: [&[u8]; 8] =
    [b"k00", b"k000\0", b"\0", b"k001\xff\xff", b"\xff", b"k002\0\xff", b"k", &[b'k'; 700]];

/// Returns the key for a plan's key number. Numbers 3 to 10 give edge-case keys, and the others `k000`, `k001` and so
/// on.
pub fn key(number: u8) -> Bytes {
    match number {
        0..=2 | 11.. => format!("k{number:03}").into_bytes().into(),
        3..=10 => Bytes::from_static(ODD[usize::from(number - 3)]),
    }
}

/// Returns the user name for a plan's user number. User 0 is root.
pub fn user_name(user: u8) -> String {
    if user == 0 { ROOT.to_owned() } else { format!("u{user}") }
}

/// Returns the role name for a plan's role number. Role 0 is root.
pub fn role_name(role: u8) -> String {
    if role == 0 { ROOT.to_owned() } else { format!("r{role}") }
}

/// Converts a plan's key range to the `key` and `range_end` fields of a request.
pub fn bounds(span: Span) -> (Bytes, Bytes) {
    match span {
        Span::Key(number) => (key(number), Bytes::new()),
        Span::Between(from, to) => {
            let one = key(from);
            let other = key(to);
            (one.clone().min(other.clone()), one.max(other))
        }
        Span::From(from) => (key(from), Bytes::from_static(b"\0")),
        Span::All => (Bytes::from_static(b"\0"), Bytes::from_static(b"\0")),
    }
}

/// Returns the name of the lock with this number, or of the election if `election` is true.
pub fn turn_name(election: bool, number: u8) -> Bytes {
    let kind = if election { "elect" } else { "lock" };
    format!("{kind}{number}").into_bytes().into()
}

/// Returns whether `name`, as returned by [`turn_name`], names an election rather than a lock.
pub(super) fn is_election(name: &[u8]) -> bool {
    name.starts_with(b"elect")
}

/// Builds a `Leader` request for the election with this number.
pub fn lead_request(number: u8) -> Call {
    electionpb::LeaderRequest { name: turn_name(true, number) }.into()
}
