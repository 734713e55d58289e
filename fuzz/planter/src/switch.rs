//! Which mutant is alive: the one whose number is in the crate's file `alive`. With `record` there none is, and the numbers
//! of those that are come by are appended to the file `seen`. These are files because tests start servers without an environment.
#![allow(clippy::all, missing_docs)]

use std::{
    collections::BTreeSet,
    fs::{File, OpenOptions},
    io::Write,
    sync::{LazyLock, Mutex},
};

const ALIVE_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/alive");
const SEEN_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/seen");
const RECORD: u32 = u32::MAX;

static ALIVE: LazyLock<u32> = LazyLock::new(|| match std::fs::read_to_string(ALIVE_FILE) {
    Ok(text) if text == "record" => RECORD,
    Ok(text) => text.parse().expect("it is a number or `record`"),
    Err(_) => RECORD - 1,
});

static SEEN: LazyLock<Mutex<(BTreeSet<u32>, File)>> = LazyLock::new(|| {
    let file = OpenOptions::new().create(true).append(true).open(SEEN_FILE).expect("it can be written");
    Mutex::new((BTreeSet::new(), file))
});

#[inline]
pub fn on(mutant: u32) -> bool {
    let alive = *ALIVE;
    if alive == RECORD {
        record(mutant);
    }
    alive == mutant
}

#[cold]
fn record(mutant: u32) {
    let mut seen = SEEN.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
    if seen.0.insert(mutant) {
        // In one write: several processes append.
        seen.1.write_all(format!("{mutant}\n").as_bytes()).expect("it can be written");
    }
}
