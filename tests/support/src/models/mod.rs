//! The reference models that need `wire` or `storage`, and drivers that check the code against them. `tests/core`,
//! `tests/storage` and the fuzz targets supply the inputs. The other models are in `src/core/tests/models`.
#![allow(clippy::unwrap_used, reason = "a panic is how a model fails a test")]
#![allow(missing_docs, reason = "fields are public so that scripts can inspect them")]

pub mod replica;
pub mod wal;
