//! Uses each public item of releases 0.2 to 0.5: its paths, signature, fields, variants and trait impls. The test is
//! that this compiles, and nothing in it runs. `make semver` generates `uses` from the releases' documentation, so fix the
//! library if it fails, and not these files.
#![cfg(not(madsim))]
#![allow(warnings, clippy::all, reason = "generated code, which uses deprecated names and is never called")]

/// Gives each item a scope of its own, so that all functions can have the same name.
macro_rules! each_in_its_own_scope {
    ($($item:item)*) => { $(const _: () = { $item };)* };
}

mod uses;
