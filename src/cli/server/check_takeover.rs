//! `kontiki --check-takeover [flags]`: lists the problems that would prevent Kontiki from taking over an etcd data
//! directory with `--take-over-etcd`. It changes nothing on disk.
//!
//! It reads the flags, environment variables and configuration file as the server does, but continues after an invalid
//! option, so that one run reports as many problems as possible.

use std::{collections::BTreeMap, io::Write as _};

use serde_json::Value as Json;

use super::{
    FILE_FLAG, PREFIX, Stop, all_flags, config_path,
    overridden::{self, IgnoredOption},
    read_env, read_file, set_flag,
};
use crate::{
    cli::{
        MEMORY_NOT_LOCKED,
        flags::{FlagError, split},
        lock_memory, logging, progress,
        server_flags::Settings,
        words,
    },
    interchange::Takeover,
    server::{
        settings::{Config, Extensions, Logging},
        takeover::preflight::{self, Report},
    },
    storage::{OsDisk, Paths},
};

fn is_the_flag(arg: &str) -> bool {
    matches!(arg.strip_suffix("=true").unwrap_or(arg), "--check-takeover" | "-check-takeover")
}

/// Returns whether the server's arguments include `--check-takeover`.
pub fn is_requested(args: &[String]) -> bool {
    args.iter().any(|arg| is_the_flag(arg))
}

/// An old name of [`is_requested`].
#[deprecated = "use `is_requested`"]
pub fn is_asked(args: &[String]) -> bool {
    is_requested(args)
}

/// Runs `--check-takeover` and prints the result. Returns the exit code: 1 if there is a problem, otherwise 0.
pub fn main(args: &[String]) -> i32 {
    let args: Vec<String> = args.iter().filter(|arg| !is_the_flag(arg)).cloned().collect();
    let env = std::env::vars_os().map(|(name, value)| (words::text(name), words::text(value))).collect();
    let mut report = Report::default();
    let mut flags = Settings::default();
    let mut file = String::new();
    read_flags(&args, &mut flags, &mut file, &mut report.problems);
    let file = config_path(&file, &env);
    let settings = read_settings(flags, file, &env, &mut report);

    if let Some(Settings { config, extensions }) = &settings {
        match run_preflight(config, extensions) {
            Ok(found) => {
                report.problems.extend(found.problems);
                report.warnings.extend(found.warnings);
                report.inspection = found.inspection;
            }
            Err(error) => report.problems.push(format!("failed to start the check: {error}")),
        }
        if config.memory_lock && lock_memory().is_err() {
            report.problems.push(MEMORY_NOT_LOCKED.into());
        }
    }

    if let Some(file) = file {
        for line in report.warnings.iter_mut().chain(&mut report.problems) {
            if let Some(hint) = overridden::hint(file, line) {
                *line = format!("{line}; {hint}");
            }
        }
    }
    let config = settings.map(|settings| settings.config);
    // If standard output is closed, the exit code still gives the result.
    let _ = std::io::stdout().write_all(format_report(&report, config.as_ref()).as_bytes());
    i32::from(!report.problems.is_empty())
}

/// Starts a logger and a runtime, and runs the checks of [`preflight`] on them.
fn run_preflight(config: &Config, extensions: &Extensions) -> std::io::Result<Report> {
    // Log to the console, because the configured log may be a file, which must not be created. Certificate warnings are
    // reported through the log.
    logging::start(&Logging { level: "warn".into(), format: "console".into(), ..Logging::default() })?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let report = runtime.block_on(preflight::check(config, extensions, &progress::meter()));
    // A DNS lookup of a peer may still be pending.
    runtime.shutdown_background();
    Ok(report)
}

fn format_report(report: &Report, config: Option<&Config>) -> String {
    let warnings = report.warnings.iter().map(|text| format!("warning: {text}\n"));
    let problems = report.problems.iter().map(|text| format!("problem: {text}\n"));
    let data = match config {
        Some(config) => config.data_dir.display().to_string(),
        None => "the data directory".into(),
    };
    let verdict = match (report.problems.len(), &report.inspection) {
        (0, Some(found)) => {
            format!(
                "{data} can be taken over: member {} of cluster {}\n",
                found.handed.node, found.handed.cluster
            )
        }
        (0, None) => format!("{data} is already a Kontiki data directory\n"),
        (1, _) => format!("{data} can't be taken over: 1 problem\n"),
        (count, _) => format!("{data} can't be taken over: {count} problems\n"),
    };
    warnings.chain(problems).chain([verdict]).collect()
}

/// Completes `settings` from the configuration file or the environment, skips invalid variables, and adds all problems
/// and warnings to `report`. Returns `None` if the configuration file is invalid, because it holds all options.
fn read_settings(
    mut settings: Settings,
    file: Option<&str>,
    env: &BTreeMap<String, String>,
    report: &mut Report,
) -> Option<Settings> {
    let mut ignored = Vec::new();
    if let Some(path) = file {
        ignored = overridden::options(&settings.config, env);
        // The file replaces all flags, so it is applied to the defaults.
        settings = Settings::default();
        let notes = match read_file(&mut settings, path) {
            Ok(notes) => notes,
            Err(stop) => {
                report.problems.push(reason(&stop));
                return None;
            }
        };
        for note in notes.iter().filter(|note| note.level == "warn") {
            let keys = note.fields.last().map(|(_, keys)| keys.to_string()).unwrap_or_default();
            report.warnings.push(format!("{}: {keys}", note.message));
        }
    } else {
        for (name, value) in env.iter().filter(|(name, _)| name.starts_with(PREFIX)) {
            match read_env(&mut settings, &BTreeMap::from([(name.clone(), value.clone())])) {
                // Report only the variable's name, because its value may be a password.
                Ok(notes) if notes.iter().any(|note| note.level == "warn") => {
                    report.warnings.push(format!("environment variable {name} is ignored"));
                }
                Ok(_) => {}
                Err(stop) => report.problems.push(reason(&stop)),
            }
        }
    }

    let Settings { config, extensions } = &mut settings;
    if let Err(error) = extensions.check(config) {
        report.problems.push(error.to_string());
    }
    if let Err(error) = config.check() {
        report.problems.push(error.to_string());
        if config.data_dir.as_os_str().is_empty() {
            config.data_dir = format!("{}.etcd", config.name).into();
        }
    }

    let paths = Paths::new(&config.data_dir, config.wal_dir.as_deref());
    for IgnoredOption { name, warning } in ignored {
        if name == "take-over-etcd" && !config.take_over_etcd && Takeover::is_due(&OsDisk, &paths) {
            report.problems.push(warning);
        } else {
            report.warnings.push(warning);
        }
    }
    Some(settings)
}

/// Parses the server's flags one at a time, so that an invalid flag is added to `problems` without hiding later ones.
/// Stores the value of `--config-file` in `file`.
fn read_flags(mut args: &[String], settings: &mut Settings, file: &mut String, problems: &mut Vec<String>) {
    let flags = all_flags();
    let mut parse_flag = |words: &[String]| {
        split(&flags, words, &mut |flag, value| {
            if flag.name == FILE_FLAG {
                value.clone_into(file);
            }
            set_flag(settings, flag, value)
        })
    };
    while let [first, rest @ ..] = args {
        let (result, word_count) = match (parse_flag(&args[..1]), rest.first()) {
            (Err(FlagError::NoValue(_)), Some(_)) => (parse_flag(&args[..2]), 2),
            // The next word is probably the unknown flag's value, so it is not reported as a second problem.
            (unknown @ Err(FlagError::Unknown(_)), Some(next))
                if !first.contains('=') && !next.starts_with('-') =>
            {
                (unknown, 2)
            }
            (result, _) => (result, 1),
        };
        match result {
            Ok(words) => problems.extend(words.iter().map(|word| format!("{word:?} is not a valid flag"))),
            Err(error) => problems.push(error.to_string()),
        }
        args = &args[word_count..];
    }
}

/// Returns a one-line description of why the server would not start.
fn reason(stop: &Stop) -> String {
    let note = match stop {
        Stop::Say(text) | Stop::Usage(text) => return text.clone(),
        Stop::Refuse(notes) => notes.last().expect("startup refusal has no reason"),
    };
    match note.fields.first() {
        Some(("error", Json::String(error))) => error.clone(),
        Some((_, detail)) => format!("{}: {detail}", note.message),
        None => note.message.clone(),
    }
}
