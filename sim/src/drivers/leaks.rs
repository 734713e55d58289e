//! Documents the sources of nondeterminism that could make two runs of one seed differ, and how the simulator excludes
//! each. This module has no code.
//!
//! | source | how it is excluded |
//! | --- | --- |
//! | order of hash maps | pure modules have none (`clippy.toml` bans them); the simulator has none |
//! | real time | members use `Runtime::clock`; `clippy.toml` bans other clocks; a run never reads its own real duration |
//! | randomness of the process | members use `Runtime::entropy`; all draws come from [`crate::base::rng`] |
//! | unbiased `select!` | every `select!` is `biased` (`tests/tidy/style.rs`) |
//! | threads | the event-loop driver has one thread for each run; nothing in a run starts another |
//! | memory addresses | nothing is ordered or hashed by them |
//! | wake-up order of `tokio::sync::watch`, which uses thread-local randomness | the event-loop driver sorts the ready tasks before it picks one ([`super::event_loop::Executor`]); each madsim run has its own process |
//! | statics | members share no mutable statics; runs share only the empty stacks of finished fibers |
//! | thread-locals of a task that is paused in the middle of a poll | a pause saves and restores the only one, that of `async_stream` |
//!
//! `run --twice` runs each seed twice and compares the hashes of all events: messages, applied batches with their state
//! hashes, responses and watch responses, each with its time. `tools/sim-agree` compares the hashes of a debug build
//! and an optimized build, which reveals behaviour that only one of them has, such as assertions with side effects or
//! wrapping arithmetic.
