//! Wakes a simulated member's tasks in an order that depends only on the seed, so that runs are reproducible.
//!
//! tokio's `watch` channel wakes its receivers in a random order, using a generator that madsim does not seed. So each
//! future of a member queues its wake-ups here, and one dispatcher task delivers them in the order in which the futures
//! were created.

use std::{
    collections::BTreeMap,
    future::poll_fn,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, Wake, Waker},
};

use futures_util::{StreamExt as _, stream, task::AtomicWaker};
use tonic::{
    Response, Status,
    codegen::{BoxFuture, BoxMessageStream, Service},
    transport::NamedService,
};

use crate::sync::{Mutex, lock};

/// A queue that delivers the wake-ups of one simulated member's futures in a deterministic order. Clones share the
/// queue.
#[derive(Clone)]
pub(super) struct WakeOrder(Arc<Queue>);

#[derive(Default)]
struct Queue {
    futures: AtomicU64,
    woken: Mutex<BTreeMap<u64, Waker>>,
    dispatcher: AtomicWaker,
}

impl WakeOrder {
    /// Creates a wake-up queue, and spawns the task that delivers its wake-ups on the current madsim node.
    pub fn start() -> Self {
        let order = Self(Arc::default());
        let queue = Arc::clone(&order.0);
        madsim::task::spawn(poll_fn(move |context| {
            queue.dispatcher.register(context.waker());
            let woken = std::mem::take(&mut *lock(&queue.woken));
            for waker in woken.into_values() {
                waker.wake();
            }
            Poll::<()>::Pending
        }));
        order
    }

    /// Runs `future`, and routes its wake-ups through this queue so that they are delivered in a deterministic order.
    pub async fn run<F: Future>(self, future: F) -> F::Output {
        let relay = self.relay();
        let mut future = pin!(future);
        poll_fn(|context| {
            let waker = relay.waker(context);
            future.as_mut().poll(&mut Context::from_waker(&waker))
        })
        .await
    }

    /// Wraps a gRPC service so that its handlers and response streams are woken through this queue, in a deterministic
    /// order.
    pub fn service<S>(&self, service: S) -> Ordered<S> {
        Ordered { service, order: self.clone() }
    }

    fn relay(&self) -> Arc<OrderedWaker> {
        let number = self.0.futures.fetch_add(1, Relaxed);
        Arc::new(OrderedWaker { number, task: AtomicWaker::new(), queue: Arc::clone(&self.0) })
    }
}

/// A waker for one future. Instead of waking the future's task directly, it queues the wake-up under the future's
/// sequence number, for delivery in a deterministic order.
struct OrderedWaker {
    number: u64,
    task: AtomicWaker,
    queue: Arc<Queue>,
}

impl OrderedWaker {
    fn waker(self: &Arc<Self>, context: &Context<'_>) -> Waker {
        self.task.register(context.waker());
        Arc::clone(self).into()
    }
}

impl Wake for OrderedWaker {
    fn wake(self: Arc<Self>) {
        if let Some(task) = self.task.take() {
            lock(&self.queue.woken).insert(self.number, task);
            self.queue.dispatcher.wake();
        }
    }
}

pub(super) struct Ordered<S> {
    service: S,
    order: WakeOrder,
}

impl<S: NamedService> NamedService for Ordered<S> {
    const NAME: &'static str = S::NAME;
}

impl<S, R> Service<R> for Ordered<S>
where
    S: Service<R, Error = Status, Future = BoxFuture<Response<BoxMessageStream>, Status>>,
{
    type Response = Response<BoxMessageStream>;
    type Error = Status;
    type Future = S::Future;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Status>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, request: R) -> S::Future {
        let response = self.order.clone().run(self.service.call(request));
        let relay = self.order.relay();
        Box::pin(async move {
            let response = response.await?;
            Ok(response.map(|messages| ordered_stream(messages, relay)))
        })
    }
}

/// Returns a stream of `messages` whose wake-ups go through `relay`.
fn ordered_stream(mut messages: BoxMessageStream, relay: Arc<OrderedWaker>) -> BoxMessageStream {
    Box::pin(stream::poll_fn(move |context| {
        let waker = relay.waker(context);
        messages.poll_next_unpin(&mut Context::from_waker(&waker))
    }))
}
