//! What could make two runs of one seed differ, and what is done about each.
//!
//! | what | what is done |
//! | --- | --- |
//! | order of hash maps | pure modules have none (`clippy.toml` bans them); the simulator has none |
//! | real time | members ask `Runtime::clock`; `clippy.toml` bans the others; a run's own duration is never looked at |
//! | randomness of the process | members ask `Runtime::entropy`; all draws come from [`crate::base::rng`] |
//! | unbiased `select!` | every one is `biased` (`tests/tidy/style.rs`) |
//! | threads | `storm` has one for each run; nothing in a run starts another |
//! | addresses of memory | nothing is ordered or hashed by them |
//! | order of wake-ups of `tokio::sync::watch`, which draws from randomness of its thread | `storm` puts what is ready in order before the next is drawn ([`super::storm::Executor`]); a run of `whole` has a process of its own |
//! | statics | members share none that changes; runs share only the empty stacks of threads that have ended |
//! | thread-locals of a task that is held in the middle of a poll | a stop saves and restores the only one, that of `async_stream` |
//!
//! `run --twice` runs each seed two times and compares the hashes of all that happened: messages, batches with their
//! state hashes, answers and watch responses, each with its time.
//! `tools/sim-agree` compares those of a debug build and of an optimized one: what only one of them does (assertions with an
//! effect, arithmetic that wraps) would show.
