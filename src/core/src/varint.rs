//! Encodes and decodes protobuf's variable-length integers (varints). The pure state machines use these functions
//! because they don't depend on prost.

use bytes::BufMut;

/// Returns the number of bytes that `value` takes when encoded as a protobuf varint.
pub const fn varint_len(value: u64) -> usize {
    // Zero takes a byte, too.
    let bits = 64 - (value | 1).leading_zeros() as usize;
    bits.div_ceil(7)
}

#[inline]
pub fn put_varint(out: &mut impl BufMut, mut value: u64) {
    while value >= 0x80 {
        out.put_u8(value as u8 | 0x80);
        value >>= 7;
    }
    out.put_u8(value as u8);
}

/// Decodes the protobuf varint at the start of `buf`, and advances `buf` past it. Returns `None` if `buf` ends inside
/// the number, or if the number has more than 64 bits.
#[inline]
pub fn take_varint(buf: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for (at, &byte) in buf.iter().enumerate().take(10) {
        value |= u64::from(byte & 0x7f) << (7 * at);
        if byte < 0x80 {
            *buf = &buf[at + 1..];
            // The tenth byte holds only the 64th bit.
            if at == 9 && byte > 1 {
                return None;
            }
            return Some(value);
        }
    }
    None
}
