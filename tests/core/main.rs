//! The tests of `kontiki-core` that need `wire` or `storage`, and the fuzz corpus. Its other tests are in `src/core`.
#![cfg(not(madsim))]

mod encodings;
mod fuzz_corpus;
mod state;
