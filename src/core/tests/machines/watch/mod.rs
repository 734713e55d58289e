//! Tests the watch `Hub`, which delivers events to all watch streams of a member, through its public interface. It uses
//! golden scripts, and random inputs checked by model clients that track what they should receive.
#![allow(clippy::unwrap_used)]

mod golden;
mod storm;
