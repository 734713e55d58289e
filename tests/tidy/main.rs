//! Checks of the repository's own source: sizes, layers, purity, and released paths.
#![cfg(not(madsim))]

mod imports;
mod released_paths;
mod style;
