//! The tonic codecs with which Kontiki's gRPC servers and clients encode and decode messages.
//!
//! tonic's default codec starts each message with 8 KiB, and doubles the buffer when it is full. That is too much for
//! the many small responses, and it copies a large one repeatedly. [`Codec`] instead sizes the buffer from the
//! message's length. It also decodes transactions that are nested as deeply as etcd allows.

use std::{any::Any, marker::PhantomData};

use bytes::{Buf, BufMut, Bytes};
use prost::Message;
use tonic::Status;
use tonic_codec::codec::{BufferSettings, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic_prost::{ProstDecoder, ProstEncoder};

use super::{
    etcdserverpb::TxnRequest,
    nested::{TxnError, decode_txn},
};
use crate::error::Refusal;

/// The initial size of a gRPC codec buffer, which is enough for most small messages with their header.
const BUFFER_BYTES: usize = 256;

/// The encoder batches the messages of a gRPC stream until they total this many bytes; tonic's default.
const YIELD_BYTES: usize = 32 * 1024;

/// The protobuf codec of all generated gRPC services and clients, as configured in `build.rs`. It encodes `T` into
/// buffers of the right size, and decodes `U`, including deeply nested transactions.
#[derive(Debug)]
pub struct Codec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for Codec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T, U> tonic_codec::codec::Codec for Codec<T, U>
where
    T: Message + Send + 'static,
    U: Message + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = Sized<T>;
    type Decoder = Deep<U>;

    fn encoder(&mut self) -> Sized<T> {
        Sized(ProstEncoder::new(settings()))
    }

    fn decoder(&mut self) -> Deep<U> {
        Deep(ProstDecoder::new(settings()))
    }
}

fn settings() -> BufferSettings {
    BufferSettings::new(BUFFER_BYTES, YIELD_BYTES)
}

/// A protobuf encoder that reserves buffer space for the whole message before encoding it.
#[derive(Debug)]
pub struct Sized<T>(ProstEncoder<T>);

impl<T: Message> Encoder for Sized<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, message: T, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.reserve(message.encoded_len());
        message.encode_raw(buffer);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        self.0.buffer_settings()
    }
}

/// A protobuf decoder that also accepts transactions nested beyond prost's recursion limit, by decoding them level by
/// level.
#[derive(Debug)]
pub struct Deep<U>(ProstDecoder<U>);

impl<U: Message + Default + 'static> Decoder for Deep<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        // The downcast succeeds only if `U` is `TxnRequest`. It then gives access to `message` as that type.
        let mut message = None::<U>;
        let Some(txn) = (&mut message as &mut dyn Any).downcast_mut::<Option<TxnRequest>>() else {
            return self.0.decode(buffer);
        };
        let bytes = buffer.copy_to_bytes(buffer.remaining());
        *txn = Some(decode_txn(bytes).map_err(txn_status)?);
        Ok(message)
    }

    fn buffer_settings(&self) -> BufferSettings {
        self.0.buffer_settings()
    }
}

pub(crate) fn txn_status(error: TxnError) -> Status {
    match error {
        TxnError::TooDeep => Refusal::TooManyOps.into(),
        TxnError::Malformed(error) => Status::internal(error.to_string()),
    }
}

/// A gRPC codec that passes messages through as raw bytes, without decoding them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Raw;

impl tonic_codec::codec::Codec for Raw {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put(message);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
