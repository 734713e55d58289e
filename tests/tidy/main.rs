//! Lints for the repository itself, run as tests. They check file and function sizes, module layers, the core's
//! dependencies, Markdown links, that advice in messages is tested, and that released library paths still work.
#![cfg(not(madsim))]

mod advice;
mod imports;
mod links;
mod released_paths;
mod style;
