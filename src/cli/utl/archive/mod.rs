//! The commands `utl archive list`, `verify` and `restore`. They work on the archive that a cluster's continuous backup
//! writes to `--backup-url`.

mod dry_run;
mod encryption;
mod list;
mod restore;
mod verify;

pub use list::list;
pub use restore::restore;
pub use verify::verify;
