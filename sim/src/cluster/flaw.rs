//! Flaws of a running member's tables, which its scrubber has to find.
//!
//! Only checks see them. A client that read a wrong row before the next check would rightly get no linearizable answer.

use std::sync::{Arc, Mutex};

use kontiki::{
    error::Fault,
    storage::{Backend, MemBackend},
    table::{Batch, Table, Tables},
};

use crate::base::lock::lock;

/// The role that tables with [`Flaw::WrongRow`] have besides, and its row.
const WRONG_ROW: (&[u8], &[u8]) = (b"wrong", b"\x0a\x05wrong");

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flaw {
    /// They have a row that no entry wrote, with a right checksum.
    WrongRow,
    /// One of their files fails its checksum.
    Unreadable,
}

/// The flaw of one member's tables. It outlives processes, and ends when the tables are replaced.
#[derive(Clone, Debug, Default)]
pub(crate) struct Flawed(Arc<Mutex<Option<Flaw>>>);

impl Flawed {
    pub fn get(&self) -> Option<Flaw> {
        *lock(&self.0)
    }

    pub fn set(&self, flaw: Option<Flaw>) {
        *lock(&self.0) = flaw;
    }

    /// The view that a check gets of `tables`.
    pub fn view(&self, tables: &MemBackend) -> Result<<MemBackend as Backend>::View, Fault> {
        if self.get() != Some(Flaw::WrongRow) {
            return tables.snapshot();
        }
        let (copy, mut batch) = (tables.crash(usize::MAX), Batch::default());
        batch.put(Table::AuthRoles, WRONG_ROW.0, WRONG_ROW.1);
        copy.write(batch)?;
        copy.snapshot()
    }

    pub fn verify(&self) -> Result<(), Fault> {
        match self.get() {
            Some(Flaw::Unreadable) => Err(Fault::corrupt("/data/member/kontiki: the backend is corrupt")),
            Some(Flaw::WrongRow) | None => Ok(()),
        }
    }
}

/// Whether a wrong row was copied into these tables.
pub(crate) fn has_spread_to(tables: &MemBackend) -> bool {
    tables.get(Table::AuthRoles, WRONG_ROW.0).is_ok_and(|row| row.is_some())
}
