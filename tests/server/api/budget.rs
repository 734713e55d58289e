//! Tests the memory budget that range responses share until their clients have read them, over real gRPC connections to
//! a fake member. A small range is served even when the budget is exhausted.

use kontiki::wire::etcdserverpb::kv_client::KvClient;
use support::{
    fake_member::{LARGE, call, range_of, serve},
    wait::within,
};
use tonic::{Code, codegen::Service};

use super::refused;

#[tokio::test]
async fn unread_large_response_causes_other_large_ranges_to_be_rejected() {
    let mut served = serve().await;
    let mut kv = KvClient::new(served.channel.clone()).max_decoding_message_size(usize::MAX);
    std::future::poll_fn(|cx| served.channel.poll_ready(cx)).await.expect("connected");
    // Leave the response body unread: the connection buffers 64 KiB of it, and the server holds the rest.
    let unread = served.channel.call(call("Range", &range_of(LARGE))).await.expect("an answer");
    assert_eq!(unread.headers().get("grpc-status"), None, "it has a body");
    let too_many = (Code::Unknown, "etcdserver: too many requests".to_owned());
    assert_eq!(refused(kv.range(range_of(LARGE)).await), too_many);
    kv.range(range_of("k")).await.expect("there is room for little");
    drop(unread);
    // Nothing signals when the server has noticed the dropped response, so poll.
    let read = async {
        // The fake's large response is not a valid message, so an admitted request fails too, with a decoding error.
        while kv.range(range_of(LARGE)).await.is_err_and(|status| status.message() == too_many.1) {
            tokio::task::yield_now().await;
        }
    };
    within("there is room again", read).await;
}
