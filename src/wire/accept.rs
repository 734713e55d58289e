//! Validates payloads before they enter the Raft log, admitting only those that can be written to it and decoded again.
//!
//! A single committed entry that no member can decode would stop all members, again at every restart. So the node calls
//! [`check`] for every payload that is to enter the log, whatever its source: a client of this member, a peer that
//! forwards its clients' requests, the member itself, or the leader that replicates entries to this follower.
//!
//! ```text
//!   clients, the member ─▶ node ─▶ check ─▶ raft ─▶ log ─▶ decode ─▶ state machine
//!   peers: proposals, entries ─────▶ ┘ the same code ───────┘
//! ```

use bytes::Bytes;
use prost::encoding::{WireType, decode_key, decode_varint};

use super::{command, raft};
use crate::{error::Refusal, raft::Payload};

/// The maximum size of a log entry's payload. It is protobuf's limit for a message, so etcd never commits a larger one.
/// `--max-request-bytes` separately limits what this member's own clients may propose.
pub const PAYLOAD_BYTES_MAX: usize = i32::MAX as usize;

/// Rejects a payload that must not enter the Raft log, because it is too large or the state machine could not decode
/// it.
pub fn check(payload: &Payload) -> Result<(), Refusal> {
    match payload {
        Payload::Empty => Ok(()),
        Payload::Command(bytes) => {
            check_size(bytes)?;
            if is_put(bytes) {
                return Ok(());
            }
            // Every command that Kontiki encodes can be decoded, except transactions that are nested too deeply.
            command::decode(bytes).map(drop).map_err(|_| Refusal::TooManyOps)
        }
        Payload::Change(change) => {
            let (_entry_type, data) = raft::encode_change(change);
            check_size(&data)
        }
    }
}

fn check_size(bytes: &Bytes) -> Result<(), Refusal> {
    if bytes.len() > PAYLOAD_BYTES_MAX { Err(Refusal::RequestTooLarge) } else { Ok(()) }
}

/// Returns whether `bytes` are a well-formed put request with no unexpected fields. This is a fast path:
/// [`command::decode`] accepts all such bytes, but takes ten times as long.
fn is_put(bytes: &[u8]) -> bool {
    const PUT_FIELD: u32 = 4;
    const HEADER_FIELD: u32 = 100;
    let mut has_put = false;
    let is_well_formed = all_fields(bytes, &mut |tag, value| match (tag, value) {
        (PUT_FIELD, Value::Bytes(put)) => {
            has_put = true;
            all_fields(put, &mut is_put_field)
        }
        (HEADER_FIELD, Value::Bytes(header)) => all_fields(header, &mut is_header_field),
        _ => false,
    });
    is_well_formed && has_put
}

/// Returns whether a `PutRequest` can have this field: the key and the value, or the lease and the three flags.
fn is_put_field(tag: u32, value: Value<'_>) -> bool {
    match value {
        Value::Bytes(_) => matches!(tag, 1 | 2),
        Value::Number => matches!(tag, 3..=6),
    }
}

/// Returns whether a `RequestHeader` can have this field: the user name, or the id and the auth revision.
fn is_header_field(tag: u32, value: Value<'_>) -> bool {
    match value {
        Value::Bytes(user) => tag == 2 && std::str::from_utf8(user).is_ok(),
        Value::Number => matches!(tag, 1 | 3),
    }
}

enum Value<'a> {
    Number,
    Bytes(&'a [u8]),
}

/// Returns whether `bytes` are a well-formed protobuf message of varint and length-delimited fields, and the `field`
/// callback accepts each of them.
fn all_fields(mut bytes: &[u8], field: &mut dyn FnMut(u32, Value<'_>) -> bool) -> bool {
    while !bytes.is_empty() {
        let Ok((tag, wire)) = decode_key(&mut bytes) else { return false };
        // The varint after the key is either the field's value or its length.
        let Ok(number) = decode_varint(&mut bytes) else { return false };
        let value = match wire {
            WireType::Varint => Value::Number,
            WireType::LengthDelimited => {
                let Ok(len) = usize::try_from(number) else { return false };
                let Some((value, rest)) = bytes.split_at_checked(len) else { return false };
                bytes = rest;
                Value::Bytes(value)
            }
            WireType::ThirtyTwoBit | WireType::SixtyFourBit | WireType::StartGroup | WireType::EndGroup => {
                return false;
            }
        };
        if !field(tag, value) {
            return false;
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        mvcc::{Op, PutRequest, TxnRequest, check_txn},
        state::{Command, Request},
        types::LeaseId,
        wire::nested::TXN_LEVELS_MAX,
    };

    fn encoded(command: Command) -> (Request, Payload) {
        let request = Request { id: 7, user: "é".into(), auth_revision: 3, command };
        let payload = Payload::Command(command::encode(&request));
        (request, payload)
    }

    fn put() -> PutRequest {
        PutRequest { key: "k".into(), value: "value".into(), lease: LeaseId(-1), ..PutRequest::default() }
    }

    fn nested(levels: usize) -> Command {
        let innermost = TxnRequest { success: vec![Op::Put(put())], ..TxnRequest::default() };
        let within = |txn, _| TxnRequest { failure: vec![Op::Txn(txn)], ..TxnRequest::default() };
        Command::Txn((1..levels).fold(innermost, within))
    }

    #[test]
    fn nested_txn_is_accepted_up_to_the_decodable_depth() {
        for levels in 1..=TXN_LEVELS_MAX {
            let (request, payload) = encoded(nested(levels));
            assert_eq!(check(&payload), Ok(()), "{levels} levels");
            let Payload::Command(bytes) = &payload else { unreachable!("it is a command") };
            assert_eq!(command::decode(bytes).expect("it was let in"), request);
        }
        let Command::Txn(deepest) = nested(TXN_LEVELS_MAX - 1) else { unreachable!("it is a transaction") };
        assert_eq!(check_txn(&deepest, 128), Ok(()), "etcd's default lets it through");
        for levels in [TXN_LEVELS_MAX + 1, 2 * TXN_LEVELS_MAX] {
            assert_eq!(check(&encoded(nested(levels)).1), Err(Refusal::TooManyOps));
        }
    }

    #[test]
    fn oversized_payload_is_rejected() {
        let put = PutRequest { value: vec![b'v'; 11 << 20].into(), ..put() };
        assert_eq!(check(&encoded(Command::Put(put)).1), Ok(()));
        // Zeroed pages that are never touched take no memory.
        let beyond = Payload::Command(vec![0; PAYLOAD_BYTES_MAX + 1].into());
        assert_eq!(check(&beyond), Err(Refusal::RequestTooLarge));
    }

    #[test]
    fn bytes_accepted_by_is_put_decode_as_a_put() {
        let Payload::Command(bytes) = encoded(Command::Put(put())).1 else { unreachable!("it is a command") };
        assert!(is_put(&bytes));
        for at in 0..bytes.len() {
            for byte in 0..=u8::MAX {
                let mut changed = bytes.to_vec();
                changed[at] = byte;
                if is_put(&changed) {
                    let request = command::decode(&changed.into()).expect("it passed for a put");
                    assert!(matches!(request.command, Command::Put(_)));
                }
            }
        }
    }
}
