//! Runs the golden scripts in `scripts/`, which record how `Node`, the pure core around Raft, responds to requests,
//! messages and ticks in a small in-memory cluster. `UPDATE_GOLDENFILES=1` rewrites the expected output.

mod departure;
mod failover;
mod script;

#[test]
fn golden_scripts_match() {
    let dir = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/machines/node/scripts");
    let mut paths: Vec<_> = std::fs::read_dir(dir)
        .expect("the scripts are there")
        .map(|entry| entry.expect("readable").path())
        .collect();
    paths.sort();
    assert!(paths.len() > 15, "most scripts are missing");
    let mut failed = Vec::new();
    for path in paths {
        let run = || goldenscript::run(&mut script::Runner::default(), &path).expect("the script runs");
        if std::panic::catch_unwind(run).is_err() {
            failed.push(path);
        }
    }
    assert!(failed.is_empty(), "these scripts fail: {failed:#?}");
}
