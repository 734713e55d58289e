//! Sends Range requests for `kontiki bench`, and counts the key-value pairs in each response without decoding them. The
//! load generator only needs to know that the keys arrived.

use bytes::{Buf, Bytes};
use prost::{
    DecodeError, Message,
    encoding::{DecodeContext, decode_key, skip_field},
};
use tonic::{Request, Status, transport::Channel};

use crate::{
    cli::unary::{self, Unary as _},
    wire::etcdserverpb as pb,
};

/// Counts the key-value pairs in an encoded `RangeResponse` without decoding them.
fn count(mut response: Bytes) -> Result<usize, DecodeError> {
    /// The protobuf field number of `RangeResponse.kvs`.
    const KVS: u32 = 2;
    let mut count = 0;
    while response.has_remaining() {
        let (tag, wire_type) = decode_key(&mut response)?;
        skip_field(wire_type, tag, &mut response, DecodeContext::default())?;
        if tag == KVS {
            count += 1;
        }
    }
    Ok(count)
}

/// Sends a Range request, and returns the number of key-value pairs in the response.
pub async fn range(channel: Channel, request: pb::RangeRequest) -> Result<usize, Status> {
    let request = Request::new(request.encode_to_vec().into());
    let response = unary::call(channel, pb::RangeRequest::PATH, request, usize::MAX).await?;
    count(response).map_err(|error| Status::internal(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::RawKeyValue;

    #[test]
    fn key_values_in_a_range_response_are_counted() {
        let kv = RawKeyValue(Bytes::from_static(b"\x0a\x01k\x2a\x01v"));
        let header = Some(pb::ResponseHeader { cluster_id: 1, member_id: 2, revision: 3, raft_term: 4 });
        let answer = pb::RangeResponse { header, kvs: vec![kv; 3], more: true, count: 9 };
        assert_eq!(count(answer.encode_to_vec().into()), Ok(3));
        assert_eq!(count(Bytes::new()), Ok(0));
        assert!(count(Bytes::from_static(b"\x12\x05k")).is_err());
    }
}
