//! Tests how the flag parser handles feature gates, and the etcd flags that Kontiki accepts but ignores.

use kontiki::cli::server::Stop;

use super::{config, field, run};

/// Parses the command line `line`, and returns the messages that the server would log about it at startup.
fn logged(line: &str) -> Vec<String> {
    let start = run(line).unwrap_or_else(|stop| panic!("{line}: {stop:?}"));
    start.notes.into_iter().map(|note| note.message).collect()
}

#[test]
fn feature_gates_are_parsed_and_validated_as_in_etcd() {
    for (gates, error) in [
        ("X=true", "unrecognized feature gate: X"),
        ("LeaseCheckpoint", "missing bool value for LeaseCheckpoint"),
        (
            "LeaseCheckpoint=on",
            r#"invalid value of LeaseCheckpoint=on, err: strconv.ParseBool: parsing "on": invalid syntax"#,
        ),
    ] {
        let Err(Stop::Usage(text)) = run(&format!("--feature-gates {gates}")) else { panic!("{gates}") };
        let first = format!("invalid value {gates:?} for flag -feature-gates: {error}");
        assert_eq!(text.lines().next(), Some(first.as_str()));
    }
    for (line, error) in [
        (
            "--feature-gates LeaseCheckpointPersist=true",
            "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint",
        ),
        (
            "--feature-gates LeaseCheckpoint=true --experimental-enable-lease-checkpoint=false",
            "cannot specify both flags: --experimental-enable-lease-checkpoint=false and \
             --feature-gates=LeaseCheckpoint=true at the same time, please just use \
             --feature-gates=LeaseCheckpoint=true",
        ),
    ] {
        let Err(Stop::Refuse(notes)) = run(line) else { panic!("{line}") };
        assert_eq!(field(&notes[0], "error"), error);
    }
    let gates = |line: &str| config(line).gates;
    assert!(gates("--feature-gates SetMemberLocalAddr=true").enabled("SetMemberLocalAddr"));
    assert!(gates("--feature-gates AllAlpha=true").enabled("SetMemberLocalAddr"));
    assert!(!gates("--feature-gates AllAlpha=true,SetMemberLocalAddr=0").enabled("SetMemberLocalAddr"));
    assert!(!gates("").enabled("LeaseCheckpoint") && gates("").enabled("FastLeaseKeepAlive"));
    assert!(gates("--experimental-enable-lease-checkpoint").enabled("LeaseCheckpoint"));
    assert_eq!(
        logged("--feature-gates=StopGRPCServiceOnDefrag=true,SetMemberLocalAddr=true"),
        [
            "--feature-gates=StopGRPCServiceOnDefrag=true has no effect on this server: the server keeps serving requests \
          during defragmentation"
        ]
    );
}

#[test]
fn flags_that_disable_a_feature_or_have_no_effect_are_accepted() {
    for line in [
        "--cert-file= --client-cert-auth=false --auth-token simple --proxy off --enable-v2=0",
        "ETCD_DISCOVERY= ETCD_AUTO_TLS=false --name x",
        "--force --v=3 --snapshot --backend-batch-interval 1s --v2-deprecation gone",
    ] {
        run(line).unwrap_or_else(|stop| panic!("{line}: {stop:?}"));
    }
}

#[test]
fn each_ignored_flag_is_logged_once_with_a_reason() {
    for (flag, why) in [
        ("--initial-election-tick-advance", "a single-member cluster elects its leader at once"),
        ("--socket-reuse-address", "SO_REUSEADDR is always set"),
        ("--experimental-enable-lease-checkpoint=true", "the remaining TTL of leases is always replicated"),
        ("--max-snapshots=10", "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8"),
        ("--bootstrap-defrag-threshold-megabytes=1000", "Skipping defragmentation"),
        (
            "--backend-batch-limit=1",
            "these etcd options have no effect: they tune components that this server does not have",
        ),
    ] {
        let logged = logged(flag);
        assert_eq!(logged.len(), 1, "{logged:?}");
        assert!(logged[0].contains(why), "{logged:?}");
    }
}
