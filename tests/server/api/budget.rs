//! Answers to ranges share a budget until their clients have taken them. Who asks for little always has room.

use kontiki::wire::etcdserverpb::kv_client::KvClient;
use support::{
    fake_member::{LARGE, call, range_of, serve},
    wait::within,
};
use tonic::{Code, codegen::Service};

use super::refused;

#[tokio::test]
async fn an_answer_that_nobody_takes_leaves_no_room_for_another_large_one() {
    let mut served = serve().await;
    let mut kv = KvClient::new(served.channel.clone()).max_decoding_message_size(usize::MAX);
    std::future::poll_fn(|cx| served.channel.poll_ready(cx)).await.expect("connected");
    // The body of its answer is left where it is: the connection holds 64 KiB of it, the server the rest.
    let unread = served.channel.call(call("Range", &range_of(LARGE))).await.expect("an answer");
    assert_eq!(unread.headers().get("grpc-status"), None, "it has a body");
    let too_many = (Code::Unknown, "etcdserver: too many requests".to_owned());
    assert_eq!(refused(kv.range(range_of(LARGE)).await), too_many);
    kv.range(range_of("k")).await.expect("there is room for little");
    drop(unread);
    // The server hears of it when it can, which nobody tells us of.
    let read = async {
        // What stands for the answer is no message: a client that has it says so.
        while kv.range(range_of(LARGE)).await.is_err_and(|status| status.message() == too_many.1) {
            tokio::task::yield_now().await;
        }
    };
    within("there is room again", read).await;
}
