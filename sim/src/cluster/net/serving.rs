//! What the world keeps of a member that serves clients.

use futures_util::{FutureExt as _, future::BoxFuture};
use kontiki::{
    runtime::Runtime,
    server::{Handle, Running, api::Api},
};

pub(crate) struct Serving<R: Runtime> {
    /// The services, as the clients reach them.
    pub api: Api<Handle<R>>,
    /// Ends the member gracefully, after its listeners if it has some.
    pub stop: Box<dyn FnOnce(Running<R>) -> BoxFuture<'static, ()> + Send>,
}

impl<R: Runtime> Serving<R> {
    /// For clients that call the member's router directly.
    pub fn without_listeners(api: Api<Handle<R>>) -> Self {
        Self { api, stop: Box::new(|running| running.stop().boxed()) }
    }
}
