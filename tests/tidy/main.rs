//! Checks of the repository's own source: sizes, layers, purity, links, and released paths.
#![cfg(not(madsim))]

mod imports;
mod links;
mod released_paths;
mod style;
