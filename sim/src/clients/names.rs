//! What clients call things: keys, users, roles, locks and elections.

use bytes::Bytes;
use kontiki::wire::v3electionpb as electionpb;

use super::client::ROOT;
use crate::{history::Call, plan::Span};

/// Keys that are not like the others: a part of them, longer, with the smallest and the largest of bytes, or long.
const ODD: [&[u8]; 8] =
    [b"k00", b"k000\0", b"\0", b"k001\xff\xff", b"\xff", b"k002\0\xff", b"k", &[b'k'; 700]];

/// A key of the universe.
pub fn key(number: u8) -> Bytes {
    match number {
        0..=2 | 11.. => format!("k{number:03}").into_bytes().into(),
        3..=10 => Bytes::from_static(ODD[usize::from(number - 3)]),
    }
}

/// A user of the universe; the first may do everything.
pub fn user_name(user: u8) -> String {
    if user == 0 { ROOT.to_owned() } else { format!("u{user}") }
}

/// A role, likewise.
pub fn role_name(role: u8) -> String {
    if role == 0 { ROOT.to_owned() } else { format!("r{role}") }
}

/// The first key of a span, and where it ends, as requests have them.
pub fn bounds(span: Span) -> (Bytes, Bytes) {
    match span {
        Span::Key(number) => (key(number), Bytes::new()),
        Span::Between(from, to) => {
            let (one, other) = (key(from), key(to));
            (one.clone().min(other.clone()), one.max(other))
        }
        Span::From(from) => (key(from), Bytes::from_static(b"\0")),
        Span::All => (Bytes::from_static(b"\0"), Bytes::from_static(b"\0")),
    }
}

/// The name that locks, or elections, go by.
pub fn turn_name(election: bool, number: u8) -> Bytes {
    let kind = if election { "elect" } else { "lock" };
    format!("{kind}{number}").into_bytes().into()
}

/// Whether a name is an election's.
pub(super) fn is_election(name: &[u8]) -> bool {
    name.starts_with(b"elect")
}

/// The question who leads an election.
pub fn lead_request(number: u8) -> Call {
    electionpb::LeaderRequest { name: turn_name(true, number) }.into()
}
