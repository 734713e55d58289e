//! Implements `ctl export` and `ctl import`, which copy the keys of a prefix to a file and back. They use the format
//! and the rules of the console's export and import, and work with etcd, too.
//!
//! | file | what it does |
//! |---|---|
//! | `file` | writes and parses the file, without I/O |
//! | `export` | reads a prefix page by page, at one revision |
//! | `import` | shows the plan, and asks |
//! | `steps` | compares the file with the store, and writes in compare-and-swap batches |

mod export;
mod file;
mod import;
mod steps;

pub use self::{export::export, import::import};
