//! Tests how the flags of the v2 API and the v2 proxy are parsed and validated, by calling the flag parser.

use std::time::Duration;

use kontiki::{
    cli::server::Stop,
    server::settings::{Config, Extensions, V2Deprecation, V2ProxyMode},
};

use super::{config, extensions, field, run};

#[test]
fn v2_settings_are_read_from_flags_environment_and_config_file() {
    let mut expected = Extensions::default();
    assert_eq!(extensions("--experimental-enable-v2v3="), expected);
    expected.v2.enabled = true;
    expected.v2.v2v3_prefix = Some("/v2".into());
    expected.proxy.mode = V2ProxyMode::ReadOnly;
    expected.proxy.discovery_fallback = false;
    expected.proxy.read_timeout = Duration::from_millis(7);
    let options = [
        ("enable-v2", "true"),
        ("experimental-enable-v2v3", "/v2"),
        ("proxy", "readonly"),
        ("discovery-fallback", "exit"),
        ("proxy-read-timeout", "7"),
    ];
    let flags = options.map(|(name, value)| format!("--{name}={value} ")).concat();
    let variables =
        options.map(|(name, value)| format!("ETCD_{}={value} ", name.to_uppercase().replace('-', "_")));
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, options.map(|(name, value)| format!("{name}: {value}\n")).concat()).unwrap();
    for line in [flags, variables.concat(), format!("--config-file {}", file.path().display())] {
        assert_eq!(extensions(&line), expected, "{line}");
    }
}

#[test]
fn enable_v2_is_allowed_only_with_v2_deprecation_not_yet() {
    assert!(extensions("--enable-v2 --v2-deprecation=not-yet").v2.enabled);
    for (name, stage, drops) in [
        ("write-only", V2Deprecation::WriteOnly, false),
        ("write-only-skip-check", V2Deprecation::WriteOnlySkipCheck, false),
        ("write-only-drop-data", V2Deprecation::WriteOnlyDropData, true),
        ("gone", V2Deprecation::Gone, true),
    ] {
        let flag = format!("--v2-deprecation={name}");
        assert_eq!((extensions(&flag).v2.deprecation, config(&flag).may_drop_v2_keys()), (stage, drops));
        let Err(Stop::Refuse(notes)) = run(&format!("--enable-v2 {flag}")) else { panic!("{flag}") };
        assert_eq!(field(&notes[0], "error"), format!("--enable-v2 and {flag} are mutually exclusive"));
    }
    let mut by_hand = Config::default();
    by_hand.set_v2_deprecation("gone");
    assert!(extensions("--enable-v2").check(&by_hand).is_err());
}

#[test]
fn a_proxy_need_not_advertise_client_urls() {
    for (flags, starts) in [
        ("--proxy on", true),
        ("--discovery http://x", true),
        ("--discovery http://x --discovery-fallback exit", false),
        ("--discovery-fallback proxy", false),
    ] {
        assert_eq!(
            run(&format!("--listen-client-urls http://127.0.0.1:1 {flags}")).is_ok(),
            starts,
            "{flags}"
        );
    }
}
