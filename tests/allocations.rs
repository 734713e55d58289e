//! Counts the allocations of a request on its way through the services. Each one costs every request, so their number
//! may not grow unnoticed.
#![cfg(not(madsim))]
#![allow(unsafe_code, reason = "there is no other way to see allocations")]

use std::{
    alloc::{GlobalAlloc, Layout, System},
    cell::Cell,
};

use http_body_util::BodyExt;
use kontiki::server::api::Grpc;
use support::fake_member::{call, put_of, range_of, serve};
use tonic::codegen::Service;

struct Counting;

thread_local! {
    static ALLOCATIONS: Cell<usize> = const { Cell::new(0) };
}

#[global_allocator]
static COUNTING: Counting = Counting;

// SAFETY: the system's allocator does all the work.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        // SAFETY: the caller keeps the same contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        // SAFETY: the caller keeps the same contract.
        unsafe { System.dealloc(memory, layout) }
    }
}

#[tokio::test]
async fn a_read_and_a_write_take_few_allocations() {
    let mut grpc = Grpc::new(serve().await.fake);
    // The read is one whose bytes are charged, which takes some of them.
    let calls = || [(call("Range", &range_of("k")), 25), (call("Put", &put_of("k")), 18)];
    // What is allocated once does not count.
    for round in 0..2 {
        for (request, max) in calls() {
            let path = request.uri().path().to_owned();
            let before = ALLOCATIONS.get();
            let Ok(response) = grpc.call(request).await;
            let answer = response.into_body().collect().await.expect("an answer");
            let taken = ALLOCATIONS.get() - before;
            assert!(!answer.to_bytes().is_empty());
            assert!(round == 0 || taken <= max, "{path} took {taken} allocations");
        }
    }
}
