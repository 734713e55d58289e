//! Tests that the API layer accepts and sends gzip-compressed gRPC messages as etcd does, over real connections to a
//! fake member.

use kontiki::wire::etcdserverpb::kv_client::KvClient;
use tonic::{Code, Request, codec::CompressionEncoding::Gzip};

use super::{pb, put_of, range_of, refused, serve};

#[tokio::test]
async fn response_is_compressed_only_if_the_request_was() {
    let served = serve().await;
    let plain = KvClient::new(served.channel.clone()).accept_compressed(Gzip);
    let zipped = plain.clone().send_compressed(Gzip);
    for (mut client, encoding) in [(plain, None), (zipped, Some("gzip"))] {
        let answer = client.range(range_of("a")).await.expect("a range");
        let used = answer.metadata().get("grpc-encoding").map(|value| value.to_str().expect("it is text"));
        assert_eq!(used, encoding);
    }
}

#[tokio::test]
async fn oversized_decompressed_message_or_unknown_encoding_is_rejected() {
    let served = serve().await;
    let max = served.fake.inner.limits.message_bytes_max();
    let mut client = KvClient::new(served.channel.clone()).send_compressed(Gzip);
    let over = pb::PutRequest { value: vec![0; max].into(), ..put_of("k") };
    let text = format!("grpc: received message after decompression larger than max {max}");
    assert_eq!(refused(client.put(over).await), (Code::ResourceExhausted, text));
    let mut other = Request::new(put_of("k"));
    other.metadata_mut().insert("grpc-encoding", "zstd".parse().expect("it is text"));
    let text = "grpc: Decompressor is not installed for grpc-encoding \"zstd\"".to_owned();
    let refused = refused(KvClient::new(served.channel.clone()).put(other).await);
    assert_eq!(refused, (Code::Unimplemented, text));
}
