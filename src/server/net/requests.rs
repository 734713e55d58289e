//! Builds the request stream for streaming gRPC calls in which this program is the client and sends only one message,
//! such as a watch.

use tokio::sync::oneshot;
use tokio_stream::Stream;

/// Returns a request stream that yields `message` and then stays open, and a guard that ends the stream when dropped.
/// If the stream ended sooner, a proxy would end the call; if it never ended, hyper would keep it open after the
/// responses are dropped.
pub(crate) fn held_open<M: Send>(message: M) -> (impl Stream<Item = M> + Send, oneshot::Sender<()>) {
    let (guard, dropped) = oneshot::channel();
    let requests = async_stream::stream! {
        yield message;
        let _ = dropped.await;
    };
    (requests, guard)
}
