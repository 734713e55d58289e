//! Checks of the repository's own source: sizes, layers and purity.
#![cfg(not(madsim))]

mod imports;
mod style;
