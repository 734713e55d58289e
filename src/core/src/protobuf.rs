//! Reads and writes single fields of protobuf messages. The state machines encode their few messages with these
//! functions, because they don't depend on prost.

use crate::varint::{put_varint, take_varint};

/// The value of one decoded protobuf field, by wire type.
pub enum Field<'a> {
    Number(u64),
    Bytes(&'a [u8]),
    /// A 32-bit or 64-bit fixed-width field, whose value is skipped.
    Fixed,
}

fn take<'a>(bytes: &mut &'a [u8], len: usize) -> Option<&'a [u8]> {
    let (taken, rest) = bytes.split_at_checked(len)?;
    *bytes = rest;
    Some(taken)
}

/// Decodes the field at the start of `bytes` into its number and value, and advances `bytes` past it.
pub fn take_field<'a>(bytes: &mut &'a [u8]) -> Option<(u64, Field<'a>)> {
    let tag = take_varint(bytes)?;
    let field = match tag & 7 {
        0 => Field::Number(take_varint(bytes)?),
        1 => {
            take(bytes, 8)?;
            Field::Fixed
        }
        2 => {
            let len = usize::try_from(take_varint(bytes)?).ok()?;
            Field::Bytes(take(bytes, len)?)
        }
        5 => {
            take(bytes, 4)?;
            Field::Fixed
        }
        _ => return None,
    };
    Some((tag >> 3, field))
}

/// Returns the contents of the first length-delimited field with the given field number in a protobuf message.
pub fn find_bytes(mut message: &[u8], number: u64) -> Option<&[u8]> {
    loop {
        if let (found, Field::Bytes(field)) = take_field(&mut message)?
            && found == number
        {
            return Some(field);
        }
    }
}

pub(crate) fn put_bytes(out: &mut Vec<u8>, field: u8, bytes: &[u8]) {
    out.push(field << 3 | 2);
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

pub(crate) fn put_nonempty(out: &mut Vec<u8>, field: u8, bytes: &[u8]) {
    if !bytes.is_empty() {
        put_bytes(out, field, bytes);
    }
}
