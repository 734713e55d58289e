//! Defines [`RawKeyValue`], which replaces `mvccpb.KeyValue` in the generated messages. It keeps the key-value encoded,
//! so that stored bytes are copied into responses without being decoded and encoded again.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::{
    DecodeError, Message,
    encoding::{DecodeContext, WireType, decode_varint, encode_key, encode_varint, encoded_len_varint},
};

use crate::{
    mvcc::{KvBytes, Malformed},
    types::KeyValue,
};

/// A `mvccpb.KeyValue` kept in its encoded form. As a protobuf message, it encodes to exactly those bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct RawKeyValue(pub Bytes);

impl RawKeyValue {
    /// Encodes `kv` as etcd does: fields in order, zero ones left out.
    pub fn encode(kv: &KeyValue) -> Self {
        Self(KvBytes::encode(kv).0)
    }

    /// Decodes the key-value. Its key and value share the buffer.
    pub fn decode_kv(&self) -> Result<KeyValue, Malformed> {
        KvBytes(self.0.clone()).decode()
    }
}

impl Message for RawKeyValue {
    fn encode_raw(&self, buf: &mut impl BufMut) {
        buf.put_slice(&self.0);
    }

    // Re-encodes each field as prost passes it in, which reassembles the bytes that were read.
    fn merge_field(
        &mut self,
        tag: u32,
        wire: WireType,
        buf: &mut impl Buf,
        ctx: DecodeContext,
    ) -> Result<(), DecodeError> {
        let mut out = BytesMut::from(self.0.as_ref());
        match wire {
            WireType::Varint => {
                let value = decode_varint(buf)?;
                encode_key(tag, wire, &mut out);
                encode_varint(value, &mut out);
            }
            WireType::LengthDelimited => {
                let mut value = Bytes::new();
                prost::encoding::bytes::merge(wire, &mut value, buf, ctx)?;
                out.reserve(value.len() + 2 + encoded_len_varint(value.len() as u64));
                encode_key(tag, wire, &mut out);
                encode_varint(value.len() as u64, &mut out);
                out.put_slice(&value);
            }
            WireType::ThirtyTwoBit | WireType::SixtyFourBit | WireType::StartGroup | WireType::EndGroup => {
                prost::encoding::skip_field(wire, tag, buf, ctx)?;
            }
        }
        self.0 = out.freeze();
        Ok(())
    }

    fn encoded_len(&self) -> usize {
        self.0.len()
    }

    fn clear(&mut self) {
        self.0 = Bytes::new();
    }
}
