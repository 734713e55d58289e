//! Keeps the tutorial in `docs/simulator.md` correct. Its code blocks must match the simulator's sources, its command
//! must run the fault and workload that it adds, and its oracle must catch a wrong read.
#![allow(clippy::disallowed_methods, reason = "reads the sources, and runs the command")]

use std::{path::Path, process::Command};

use sim::{
    check::{bank, kv::types::Kv},
    history::{Outcome, Reply},
    plan::{ScenarioOption, swarm::Swarm},
    run,
};

fn read(path: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Returns the contents of the tutorial's fenced code blocks that are marked as `language`.
fn blocks(language: &str) -> Vec<String> {
    let page = read("docs/simulator.md");
    let (_, tutorial) = page.split_once("\n## Tutorial").expect("the page has a tutorial");
    let tutorial = tutorial.split("\n## ").next().unwrap_or(tutorial);
    let blocks = tutorial.split("```").skip(1).step_by(2);
    blocks.filter_map(|block| Some(block.strip_prefix(language)?.trim().to_owned())).collect()
}

#[test]
fn each_piece_of_code_is_in_the_file_that_it_names() {
    let without_indentation = |code: &str| code.lines().map(str::trim).collect::<Vec<_>>().join("\n");
    let blocks = blocks("rust");
    let pieces: Vec<&str> = blocks.iter().flat_map(|block| block.split("// sim/").skip(1)).collect();
    assert!(pieces.len() >= 6, "{pieces:?}");
    for piece in pieces {
        let (path, code) = piece.split_once('\n').expect("code follows the path");
        let source = without_indentation(&read(&format!("sim/{path}")));
        assert!(source.contains(&without_indentation(code.trim())), "sim/{path} lacks:\n{code}");
    }
}

#[test]
fn the_command_runs_the_fault_and_the_workload() {
    let blocks = blocks("sh");
    let command =
        blocks.iter().flat_map(|block| block.lines()).find_map(|line| line.strip_prefix("$sim run"));
    let arguments = command.expect("the tutorial runs seeds").split_whitespace();
    let done = Command::new(env!("CARGO_BIN_EXE_sim")).arg("run").args(arguments).output().expect("it runs");
    let said = String::from_utf8_lossy(&done.stdout);
    assert!(
        done.status.success() && said.contains("responses lost") && said.contains("bank transfer"),
        "{said}"
    );
}

#[test]
fn the_oracle_reports_a_read_that_shows_half_of_a_transfer() {
    let mut scenario = Swarm { members: 1, fair_weather: true, ..Swarm::default() }.dense(0);
    scenario.extras = [ScenarioOption::Bank, ScenarioOption::EarlyEnd].into();
    scenario.plan.clients.clear();
    let mut history = run::scenario_on_event_loop(&scenario, true).history;
    assert_eq!(bank::check(&history), []);
    let has_money = |kv: &Kv| kv.key.starts_with(b"bank/") && !kv.value.starts_with(b"0 ");
    let reads = history.ops.iter_mut().filter_map(|op| match &mut op.outcome {
        Outcome::Ok(Reply::Range(read)) => Some(read),
        _ => None,
    });
    for read in reads {
        if let Some(at) = read.kvs.iter().position(|raw| Kv::from_raw(raw).is_some_and(|kv| has_money(&kv))) {
            read.kvs.remove(at);
        }
    }
    assert_eq!(bank::check(&history).first().map(|violation| violation.rule), Some("bank/total"));
}
