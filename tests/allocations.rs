//! Uses a counting allocator to bound the cost of a request: the allocations of a range and a put in the gRPC services,
//! and the memory and disk writes of a put in an embedded member. Every request pays these costs, so they must not grow
//! unnoticed.
#![cfg(not(madsim))]
#![allow(unsafe_code, reason = "there is no other way to see allocations")]

use std::{
    alloc::{GlobalAlloc, Layout, System},
    cell::Cell,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
};

use http_body_util::BodyExt;
use kontiki::{embed, server::api::Grpc};
use support::fake_member::{call, put_of, range_of, serve};
use tonic::codegen::Service;

struct Counting;

thread_local! {
    static ALLOCATIONS: Cell<usize> = const { Cell::new(0) };
    static IS_TEST: Cell<bool> = const { Cell::new(false) };
}

/// The number of allocations and the allocated bytes of all threads but the tests' own, that is, of the embedded
/// member. RocksDB's allocations are not counted.
static MEMBER_ALLOCATIONS: [AtomicUsize; 2] = [const { AtomicUsize::new(0) }; 2];

#[global_allocator]
static COUNTING: Counting = Counting;

// SAFETY: the system's allocator does all the work.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        if !IS_TEST.get() {
            MEMBER_ALLOCATIONS[0].fetch_add(1, Relaxed);
            MEMBER_ALLOCATIONS[1].fetch_add(layout.size(), Relaxed);
        }
        // SAFETY: the caller keeps the same contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        // SAFETY: the caller keeps the same contract.
        unsafe { System.dealloc(memory, layout) }
    }
}

#[tokio::test]
async fn grpc_range_and_put_stay_within_allocation_budget() {
    IS_TEST.set(true);
    let mut grpc = Grpc::new(serve().await.fake);
    // The range reserves memory for its response, which accounts for some of its allocations.
    let calls = || [(call("Range", &range_of("k")), 25), (call("Put", &put_of("k")), 18)];
    // The first round is a warm-up, so that one-time allocations are not counted.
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

/// Returns how many bytes this process has written, excluding the writes of the calling thread.
#[cfg(target_os = "linux")]
#[allow(clippy::disallowed_methods, reason = "the kernel counts them")]
fn bytes_written() -> usize {
    let of = |whom| {
        let counters =
            std::fs::read_to_string(format!("/proc/{whom}/io")).expect("the kernel has I/O accounting");
        let written = counters.lines().find_map(|line| line.strip_prefix("wchar: ")?.parse::<usize>().ok());
        written.expect("a count of bytes")
    };
    of("self") - of("thread-self")
}

/// Starts an embedded member and measures puts of new keys. Returns the cost per put: allocations, allocated bytes and
/// written bytes.
#[cfg(target_os = "linux")]
async fn cost_of_a_put(value_bytes: usize, rounds: usize) -> Result<[usize; 3], Box<dyn std::error::Error>> {
    const PUTS_IN_ROUND: usize = 5;
    let (dir, mut extensions) = (tempfile::tempdir()?, embed::Extensions::default());
    extensions.disable_snap_db = true;
    let mut config = embed::Config::loopback(dir.path().join("data"));
    // Ticks allocate. At the default interval, a busy machine has several of them in every round.
    config.heartbeat_ms = 5_000;
    config.election_ms = 50_000;
    let member = embed::start_with(config, extensions).await?;
    member.ready().await?;
    let (client, before, mut value) = (member.client(), bytes_written(), vec![0_u8; value_bytes]);
    // The cheapest round counts, because ticks and background work fall into others.
    let mut least = [usize::MAX; 2];
    for round in 0..rounds {
        for put in 0..PUTS_IN_ROUND {
            rand::fill(&mut value[..]);
            client.put(format!("{round}/{put}"), &value).await?;
        }
        least = [0, 1].map(|at| least[at].min(MEMBER_ALLOCATIONS[at].swap(0, Relaxed) / PUTS_IN_ROUND));
    }
    // This flushes the backend.
    member.stop().await?;
    Ok([least[0], least[1], (bytes_written() - before) / (rounds * PUTS_IN_ROUND)])
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn put_in_a_member_stays_within_allocation_and_disk_write_budgets() {
    IS_TEST.set(true);
    // Each value is written to the WAL and to a RocksDB table file. For small values, the WAL also writes zeros ahead
    // of the records.
    for (value_bytes, rounds, most) in
        [(4_000, 160, [66, 35_200, 13_200]), (100_000, 20, [115, 900_000, 210_000])]
    {
        let cost = cost_of_a_put(value_bytes, rounds).await.expect("the member serves");
        assert!(
            cost.iter().zip(most).all(|(cost, most)| *cost <= most),
            "{value_bytes} bytes: {cost:?}, above {most:?}"
        );
    }
}
