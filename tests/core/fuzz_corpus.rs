//! Runs each fuzz target on its corpus in `fuzz/corpus/`, which includes the inputs that once caused a failure. It also
//! fuzzes each target briefly with seeded mutations of that corpus.
//!
//! Mutated input `N` of a target depends only on the seed and `N`; the time limit only decides how many inputs run.
//! `KONTIKI_FUZZ_SEED` sets the seed, and `KONTIKI_FUZZ_MILLIS` the time per target. For coverage-guided fuzzing, use
//! `fuzz/run`.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "reads the repository and a clock")]

use std::{
    env, fs,
    panic::catch_unwind,
    path::{Path, PathBuf},
    sync::atomic::{AtomicUsize, Ordering},
    thread,
    time::{Duration, Instant},
};

use rand::{Rng, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use support::fuzz;

/// The maximum length in bytes of a mutated fuzz input. Longer inputs only take more time.
const INPUT_MAX: usize = 2_048;

/// Returns the path and contents of each file in a fuzz target's corpus, sorted by path.
fn corpus(target: &str) -> Vec<(PathBuf, Vec<u8>)> {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus");
    let mut inputs: Vec<_> = fs::read_dir(corpus.join(target))
        .unwrap_or_else(|error| panic!("{target}: {error}"))
        .map(|entry| entry.expect("readable").path())
        .collect();
    inputs.sort();
    assert!(!inputs.is_empty(), "{target} has no corpus");
    let read = |path: PathBuf| {
        let data = fs::read(&path).expect("readable");
        (path, data)
    };
    inputs.into_iter().map(read).collect()
}

#[test]
fn every_fuzz_target_passes_on_its_corpus() {
    for target in fuzz::TARGETS {
        for (path, data) in corpus(target) {
            let run = catch_unwind(|| fuzz::run(target, &data));
            assert!(run.is_ok(), "{} breaks it", path.display());
        }
    }
}

fn number(name: &str, default: u64) -> u64 {
    env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

/// Returns the `n`th mutated input for `seed`: a random corpus entry with a few random edits. `target` is the fuzz
/// target's index in `fuzz::TARGETS`.
fn mutated(corpus: &[(PathBuf, Vec<u8>)], target: usize, seed: u64, n: u64) -> Vec<u8> {
    let mut rng = StdRng::seed_from_u64(seed.wrapping_mul(1 << 40) ^ ((target as u64) << 32) ^ n);
    let pick = |rng: &mut StdRng| corpus.choose(rng).map(|(_, data)| data.clone()).unwrap_or_default();
    let mut data = pick(&mut rng);
    for _ in 0..rng.random_range(1..6) {
        let at = rng.random_range(0..=data.len());
        let end = rng.random_range(at..=data.len().min(at + 32));
        match rng.random_range(0..8) {
            0 => data.truncate(at),
            1 => drop(data.drain(at..end)),
            2 => data[at..end].fill_with(|| rng.random()),
            3 => {
                let new: Vec<u8> = (0..rng.random_range(1..16)).map(|_| rng.random()).collect();
                data.splice(at..at, new);
            }
            4 => {
                let again = data[at..end].to_vec();
                data.splice(at..at, again);
            }
            5 => {
                // Crossover: keep the head of this input and append the tail of another.
                let other = pick(&mut rng);
                data.truncate(at);
                data.extend_from_slice(&other[at.min(other.len())..]);
            }
            _ if at < data.len() => {
                let odd = [
                    0,
                    1,
                    0x7f,
                    0x80,
                    0xff,
                    data[at] ^ (1 << rng.random_range(0..8)),
                    data[at] - data[at] % 2,
                ];
                data[at] = *odd.choose(&mut rng).expect("there are some");
            }
            _ => data.push(rng.random()),
        }
    }
    data.truncate(INPUT_MAX);
    data
}

/// Runs mutated inputs through the fuzz target `fuzz::TARGETS[at]` for `span`, and returns how many ran. If an input
/// fails, saves it to a temporary file and panics.
fn fuzz_for(at: usize, seed: u64, span: Duration) -> u64 {
    let target = fuzz::TARGETS[at];
    let corpus = corpus(target);
    let until = Instant::now() + span;
    let mut n = 0;
    while Instant::now() < until {
        let data = mutated(&corpus, at, seed, n);
        if catch_unwind(|| fuzz::run(target, &data)).is_err() {
            let kept = env::temp_dir().join(format!("kontiki-{target}-{seed}-{n}"));
            fs::write(&kept, &data).expect("the input can be kept");
            panic!("{target} breaks on input {n} of seed {seed}, kept as {}", kept.display());
        }
        n += 1;
    }
    n
}

#[test]
fn every_fuzz_target_passes_on_mutations_of_its_corpus() {
    let (seed, span) =
        (number("KONTIKI_FUZZ_SEED", 1), Duration::from_millis(number("KONTIKI_FUZZ_MILLIS", 1_000)));
    let next = AtomicUsize::new(0);
    thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                loop {
                    let at = next.fetch_add(1, Ordering::Relaxed);
                    let Some(target) = fuzz::TARGETS.get(at) else { return };
                    let inputs = fuzz_for(at, seed, span);
                    assert!(inputs > 0, "{target} took no input");
                    println!("{target}: {inputs} inputs");
                }
            });
        }
    });
}

#[test]
fn mutated_inputs_are_reproducible_from_the_seed() {
    let corpus = corpus("mvcc");
    let inputs = |seed| (0..50).map(|n| mutated(&corpus, 6, seed, n)).collect::<Vec<_>>();
    assert_eq!(inputs(1), inputs(1));
    assert_ne!(inputs(1), inputs(2));
    let known = |data: &Vec<u8>| corpus.iter().any(|(_, known)| known == data);
    assert!(inputs(1).iter().filter(|data| !known(data)).count() > 40, "hardly anything is new");
}
