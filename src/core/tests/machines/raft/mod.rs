//! Tests the Raft core in three ways: golden scripts of its rules, runs with random faults, and quorums checked against
//! naive models. `UPDATE_GOLDENFILES=1` rewrites the scripts' expected output, and `KONTIKI_STORMS=0..1000` selects the
//! seeds of the random runs.

mod deaf_candidate;
mod election_timer;
mod follower_rules;
mod leader_timers;
mod messages;
mod quorum;
mod script;
mod slow_disks;
mod status;
mod strangers;
mod votes;

use models::raft_storm;

#[test]
fn golden_scripts_match() {
    let dir = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/machines/raft/scripts");
    let mut paths: Vec<_> = std::fs::read_dir(dir)
        .expect("the scripts are there")
        .map(|entry| entry.expect("readable").path())
        .collect();
    paths.sort();
    assert!(paths.len() > 20, "most scripts are missing");
    let mut failed = Vec::new();
    for path in paths {
        let run = || goldenscript::run(&mut script::Runner::default(), &path).expect("the script runs");
        if std::panic::catch_unwind(run).is_err() {
            failed.push(path);
        }
    }
    assert!(failed.is_empty(), "these scripts fail: {failed:#?}");
}

#[test]
fn raft_stays_safe_under_random_faults() {
    let seeds = std::env::var("KONTIKI_STORMS").ok().and_then(|seeds| {
        let (from, to) = seeds.split_once("..")?;
        Some(from.parse().ok()?..to.parse().ok()?)
    });
    let mut committed = 0;
    let mut answered = 0;
    for seed in seeds.unwrap_or(0..60) {
        let result = std::panic::catch_unwind(|| raft_storm::run(seed, 3000));
        let (entries, reads) =
            result.unwrap_or_else(|_| panic!("seed {seed} fails: KONTIKI_STORMS={seed}..{}", seed + 1));
        committed += entries;
        answered += reads;
    }
    println!("{committed} entries committed, {answered} reads answered");
    assert!(committed > 1000 && answered > 100, "the storms were too strong to show anything");
}

mod restore {
    use kontiki_core::{
        membership::{Change, ChangeKind, ChangeStep, Configuration, Transition},
        raft::{Entry, HardState, LogId, Payload, Raft, RaftOptions, RestoreError, Restored},
        types::{Index, NodeId, Term},
    };

    fn joint(steps: Vec<ChangeStep>) -> Payload {
        Payload::Change(Change::Joint { transition: Transition::Auto, steps, context: Default::default() })
    }

    fn restored(payloads: Vec<Payload>) -> Restored {
        let id = |index| Index(index as u64 + 2);
        let entry = |(index, payload)| Entry { term: Term(2), index: id(index), payload };
        let mut restored = Restored::default();
        restored.snapshot.last = LogId { term: Term(1), index: Index(1) };
        restored.config = Configuration::of_voters([NodeId(1), NodeId(2)]);
        restored.applied = Index(1);
        restored.hard = HardState { term: Term(2), vote: None, commit: Index(1) };
        restored.entries = payloads.into_iter().enumerate().map(entry).collect();
        restored
    }

    fn start(restored: Restored) -> Result<Raft, RestoreError> {
        Raft::new(RaftOptions::new(NodeId(1), 0), restored)
    }

    /// If the log holds two configuration changes, the first must have been committed, even if a crash lost the write
    /// of the commit index.
    #[test]
    fn restart_commits_all_configuration_changes_but_the_last() {
        let enter = joint(vec![
            ChangeStep { kind: ChangeKind::AddVoter, node: NodeId(3) },
            ChangeStep { kind: ChangeKind::Remove, node: NodeId(2) },
        ]);
        let one = start(restored(vec![Payload::Empty, enter.clone()])).expect("sound");
        assert_eq!(one.commit(), Index(1));
        let two =
            start(restored(vec![Payload::Empty, enter, Payload::Empty, joint(Vec::new())])).expect("sound");
        assert_eq!(two.commit(), Index(3));
    }

    /// A crash between writing the entries and writing the hard state leaves entries with a term above the hard
    /// state's. On restart, Raft adopts that term.
    #[test]
    fn restart_raises_the_term_to_that_of_the_last_entry() {
        let mut cut_off = restored(vec![Payload::Empty]);
        cut_off.hard = HardState { term: Term(1), vote: Some(NodeId(2)), commit: Index(1) };
        let raft = start(cut_off).expect("sound");
        assert_eq!(raft.hard_state(), HardState { term: Term(2), vote: None, commit: Index(1) });
    }

    /// A member whose log lacks entries that it once had must not vote, so `Raft::new` rejects a log that is too short
    /// or has a gap.
    #[test]
    fn restart_rejects_a_log_that_is_too_short_or_has_a_gap() {
        let mut short = restored(vec![Payload::Empty]);
        short.hard.commit = Index(3);
        assert!(matches!(start(short), Err(RestoreError::Short { last: Index(2), index: Index(3), .. })));
        let mut outrun = restored(Vec::new());
        outrun.applied = Index(2);
        assert!(matches!(start(outrun), Err(RestoreError::Short { last: Index(1), index: Index(2), .. })));
        let mut behind = restored(Vec::new());
        behind.applied = Index(0);
        assert!(matches!(start(behind), Err(RestoreError::Gap { applied: Index(0), base: Index(1) })));
        let mut gap = restored(vec![Payload::Empty, Payload::Empty]);
        gap.entries.remove(0);
        assert!(matches!(start(gap), Err(RestoreError::Log(Index(3)))));
    }
}
