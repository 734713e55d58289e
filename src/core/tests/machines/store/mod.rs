//! Tests the parts of the MVCC store that the server builds on, such as quotas, row locators and the saved index.
//! Writes go through the state machine, as in a member, because only it can set quotas and defer reads.

mod backend;
mod blank;
mod cache;
mod checks;
mod compaction;
mod cursor_memory;
mod deferred;
mod hashes;
mod key_history;
mod locators;
mod member;
mod placeholders;
mod quota_clean_up;
mod quotas;
mod saved_index;
mod sizes;
mod sorting;
