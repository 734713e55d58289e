//! Tests which program (server, `ctl`, `utl`, proxy or benchmark) a command line selects, and what the flag parser
//! prints when no server starts, as for `--version` or an error.

use std::time::Duration;

use kontiki::cli::{Role, clock::rfc3339, role, server::Stop};

use super::run;

#[test]
fn program_name_and_subcommand_select_the_role() {
    for (line, expected, rest) in [
        ("kontiki", Role::Server, 0),
        ("kontiki --name ctl", Role::Server, 2),
        ("/usr/bin/kontiki ctl get a", Role::Ctl, 2),
        ("kontiki utl snapshot", Role::Utl, 1),
        ("/usr/bin/etcd ctl", Role::Server, 1),
        ("kontiki bench put", Role::Bench, 1),
        ("etcdctl get a", Role::Ctl, 2),
        ("./etcdutl utl", Role::Utl, 1),
        ("etcd gateway start", Role::Proxy, 2),
        ("kontiki grpc-proxy start", Role::Proxy, 2),
        ("", Role::Server, 0),
    ] {
        let args: Vec<String> = line.split_whitespace().map(String::from).collect();
        let (role, left) = role(&args);
        assert_eq!((role, left.len()), (expected, rest), "{line}");
    }
}

#[test]
fn version_and_help_flags_print_their_text_and_succeed() {
    let Err(stop @ Stop::Say(_)) = run("--version") else { panic!("no version") };
    assert_eq!(stop.exit_code(), 0);
    let Stop::Say(text) = stop else { unreachable!() };
    let keys: Vec<_> = text.lines().map(|line| line.split_once(": ").unwrap().0).collect();
    assert_eq!(keys, ["etcd Version", "Git SHA", "Go Version", "Go OS/Arch", "Kontiki Version"]);
    assert!(text.starts_with("etcd Version: 3.7.4\n"), "{text}");
    for line in ["--version --reported-version=3.5", "ETCD_REPORTED_VERSION=3.5 --version"] {
        assert!(
            matches!(run(line), Err(Stop::Say(text)) if text.starts_with("etcd Version: 3.5.33\n")),
            "{line}"
        );
    }
    assert!(run("--version=false").is_ok());
    for line in ["-h", "--help", "--name x -help"] {
        let Err(Stop::Say(text)) = run(line) else { panic!("{line}") };
        assert!(text.contains("--initial-cluster-state"), "{text}");
        for shown in ["--config-file ''", "--snapshot-count '100000'", "kontiki bench", "SetMemberLocalAddr="]
        {
            assert!(text.contains(shown), "{shown}: {text}");
        }
    }
}

#[test]
fn version_goes_to_stdout_and_flag_errors_to_stderr() {
    let output = |line: &str| run(line).unwrap_err().output(Duration::from_millis(1_795_226_710_824));
    let (out, err) = output("--version");
    assert!(out.starts_with("etcd Version: ") && err.is_empty());
    let (out, err) = output("--bogus");
    assert!(out.is_empty() && err.starts_with("flag provided but not defined: -bogus\nUsage:\n"));
    let (out, err) = output("--election-timeout 0");
    assert_eq!(out, "");
    assert_eq!(
        err,
        concat!(
            r#"{"level":"warn","ts":"2026-11-21T02:05:10.824Z","msg":"failed to verify flags","#,
            r#""error":"--election-timeout must be >0 (set to 0ms)"}"#,
            "\n"
        )
    );
}

#[test]
fn timestamps_are_formatted_as_rfc_3339_in_utc() {
    for (seconds, text) in [
        (0, "1970-01-01T00:00:00.000Z"),
        (951_782_400, "2000-02-29T00:00:00.000Z"),
        (951_868_799, "2000-02-29T23:59:59.000Z"),
        (951_868_800, "2000-03-01T00:00:00.000Z"),
        (1_704_067_199, "2023-12-31T23:59:59.000Z"),
        (1_709_164_800, "2024-02-29T00:00:00.000Z"),
        (4_107_542_400, "2100-03-01T00:00:00.000Z"),
    ] {
        assert_eq!(rfc3339(Duration::from_secs(seconds)), text);
    }
}
