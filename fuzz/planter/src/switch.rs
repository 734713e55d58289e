//! Which mutant is alive: the one whose number is in the workspace's file `alive`. With `record` there none is, and the numbers
//! of those that are come by are appended to the file `seen`. These are files because tests start servers without an environment.
//! The variable `MUTANT` takes the place of `alive`, so that several simulators can run at once.
#![allow(clippy::all, missing_docs)]

use std::{
    fs::{File, OpenOptions},
    io::Write,
    sync::{
        LazyLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

const ALIVE_FILE: &str = concat!(env!("PLANTER_FOLDER"), "/alive");
const SEEN_FILE: &str = concat!(env!("PLANTER_FOLDER"), "/seen");
const RECORD: u32 = u32::MAX;

static ALIVE: LazyLock<u32> = LazyLock::new(|| match std::env::var("MUTANT").or_else(|_| std::fs::read_to_string(ALIVE_FILE)) {
    Ok(text) if text == "record" => RECORD,
    Ok(text) => text.parse().expect("it is a number or `record`"),
    Err(_) => RECORD - 1,
});

static SEEN: [AtomicBool; 1 << 18] = [const { AtomicBool::new(false) }; _];

static SEEN_LOG: LazyLock<File> =
    LazyLock::new(|| OpenOptions::new().create(true).append(true).open(SEEN_FILE).expect("it can be written"));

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
    let seen = &SEEN[mutant as usize];
    if !seen.load(Relaxed) && !seen.swap(true, Relaxed) {
        // In one write: several processes append.
        (&*SEEN_LOG).write_all(format!("{mutant}\n").as_bytes()).expect("it can be written");
    }
}
