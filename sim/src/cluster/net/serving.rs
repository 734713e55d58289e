//! The handles that the simulated cluster keeps for a member that serves clients: its gRPC services, and a way to stop
//! it gracefully.

use futures_util::{FutureExt as _, future::BoxFuture};
use kontiki::{
    runtime::Runtime,
    server::{Handle, Running, api::Api},
};

pub(crate) struct Serving<R: Runtime> {
    /// The member's gRPC services, which simulated clients call.
    pub api: Api<Handle<R>>,
    /// Stops the member gracefully. If it has listeners, they are shut down first.
    pub stop: Box<dyn FnOnce(Running<R>) -> BoxFuture<'static, ()> + Send>,
}

impl<R: Runtime> Serving<R> {
    /// Creates the handles for a member without listeners, whose clients call its gRPC router directly.
    pub fn without_listeners(api: Api<Handle<R>>) -> Self {
        Self { api, stop: Box::new(|running| running.stop().boxed()) }
    }
}
