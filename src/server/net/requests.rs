//! The requests of a streaming call that this program makes.

use tokio::sync::oneshot;
use tokio_stream::Stream;

/// One `message`, and the end when the second result is dropped. A proxy would end the call at an
/// earlier end, and without any, hyper would keep the stream open after its responses are dropped.
pub(crate) fn held_open<M: Send>(message: M) -> (impl Stream<Item = M> + Send, oneshot::Sender<()>) {
    let (guard, dropped) = oneshot::channel();
    let requests = async_stream::stream! {
        yield message;
        let _ = dropped.await;
    };
    (requests, guard)
}
