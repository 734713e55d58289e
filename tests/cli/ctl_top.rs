//! Tests `ctl top` against real members, both as a one-time report and as a live view in a pseudo-terminal.

use std::{ffi::OsStr, os::unix::ffi::OsStrExt as _};

use serde_json::Value;
use support::{
    certs::Authority,
    cluster::Cluster,
    ports,
    process::{Program, Signal, etcd},
    server::{Member, Server},
    terminal::Terminal,
    wait::eventually,
};

use crate::ctl_undo::{assert_fails, run_all};

const LEAVES_THE_SCREEN: &str = "\x1b[?7h\x1b[?25h\x1b[?1049l";

/// Puts a key that contains the escape sequence to clear the screen, and is not valid UTF-8.
async fn put_hostile(ctl: &Program) {
    let key = OsStr::from_bytes(b"/odd/\x1b[2J\xff");
    ctl.clone().arg("put").arg(key).arg("v".repeat(9000)).succeed().await;
}

/// Returns the element of the JSON array `list` whose `field` equals `text`.
fn entry<'v>(list: &'v Value, field: &str, text: &str) -> Result<&'v Value, String> {
    let found = list.as_array().and_then(|list| list.iter().find(|entry| entry[field] == text));
    found.ok_or_else(|| format!("no {field} is {text}: {list}"))
}

async fn json(ctl: &Program, line: &str) -> Value {
    serde_json::from_str(&ctl.clone().line("top -w json").line(line).succeed().await).expect("invalid JSON")
}

fn live(ctl: &Program) -> Terminal {
    Terminal::spawn(&ctl.clone().line("top --interval=100ms"))
}

async fn assert_restored(terminal: &mut Terminal, code: i32) {
    assert_eq!(terminal.exited().await, Some(code), "{:?}", terminal.output());
    terminal.has_shown(&[LEAVES_THE_SCREEN]).await;
    assert!(terminal.is_cooked());
}

#[tokio::test]
async fn one_time_report_shows_sizes_load_and_slow_requests() {
    let server = Server::start_with(&["--warning-unary-request-duration=1ns"]).await;
    let (ctl, big) = (server.ctl(), format!("put /app/big {}", "v".repeat(20_000)));
    run_all(&ctl, &[&big, &big, &format!("put /app/small {}", "v".repeat(5000))]).await;
    put_hostile(&ctl).await;
    let _watch = ctl.clone().line("watch /app/ --prefix").spawn();
    let top = eventually("top shows all", async || {
        ctl.clone().line("get /app/big").succeed().await;
        let top = json(&ctl, "").await;
        entry(&top["load"]["prefixes"], "prefix", "/app/")?;
        entry(&top["slow"]["requests"], "method", "Range")?;
        entry(&top["watches"]["list"], "range_end", "/app0")?;
        entry(&top["sizes"]["prefixes"], "prefix", r"/odd/\x1b[2J\xff")?;
        Ok::<_, String>(top)
    })
    .await;
    let app = entry(&top["sizes"]["prefixes"], "prefix_base64", "L2FwcC8=").unwrap();
    let kilobytes = |field: &str| app[field].as_u64().map(|bytes| bytes / 1000);
    assert_eq!(
        (app["keys"].as_u64(), kilobytes("bytes"), kilobytes("history_bytes")),
        (Some(2), Some(25), Some(20))
    );
    assert!(entry(&top["load"]["clients"], "host", "127.0.0.1").unwrap()["requests"].as_f64() > Some(0.0));
    entry(&entry(&top["slow"]["requests"], "method", "Range").unwrap()["stages"], "stage", "read").unwrap();
    assert_eq!(entry(&top["members"], "name", "default").unwrap()["is_leader"], true);

    let narrowed = json(&ctl, "/odd/").await;
    assert_eq!(narrowed["sizes"]["prefixes"][0]["prefix"], "/odd/");
    assert_eq!(narrowed["sizes"]["prefixes"][0]["keys"], 1);

    let text = ctl.clone().arg("top").succeed().await;
    for part in ["leader", "/app/big", r"/odd/\x1b[2J\xff", "LOAD BY CLIENT", "SLOW REQUEST", "watches: 1"] {
        assert!(text.contains(part) && !text.contains('\x1b'), "{part}: {text}");
    }
    let mut once = Terminal::spawn(&ctl.line("top --once"));
    assert_eq!(once.exited().await, Some(0));
    assert!(!once.has_shown(&["/app/big", "watch lags"]).await.contains('\x1b'));
}

#[tokio::test]
async fn top_needs_root_by_password_or_certificate() {
    let ca = Authority::new();
    ca.issue("server", &["127.0.0.1"]);
    ca.issue("root", &[]);
    let member = Member::new().client_scheme("https").flags(ca.server("", "server"));
    let server = member.line("--client-cert-auth --bcrypt-cost=4").start().await;
    let with = |name: &str| {
        let files =
            [("cacert", "ca.pem".into()), ("cert", format!("{name}.pem")), ("key", format!("{name}.key"))];
        server.ctl().args(files.map(|(flag, name)| ca.flag(flag, &name)))
    };
    let users = ["user add root:secret", "user add app:secret", "user add ops:secret", "role add root"];
    run_all(
        &with("root"),
        &[&users[..], &["user grant-role root root", "user grant-role ops root", "auth enable"]].concat(),
    )
    .await;
    let top = async |flags: &str| with("server").arg("top").line(flags).run().await;
    assert_fails(&top("--user app:secret").await, 1, "needs a user with the role root");
    assert_fails(&top("--user root:wrong").await, 1, "invalid user ID or password");
    assert_eq!(json(&with("root"), "").await["endpoint"], server.url());

    let mut terminal = live(&with("server").line("--user ops:secret"));
    terminal.shows(&["LOAD BY USER", "ops@127.0.0.1"]).await;
    run_all(&with("root"), &["user revoke-role ops root"]).await;
    assert_restored(&mut terminal, 1).await;
    terminal.has_shown(&[&format!("{LEAVES_THE_SCREEN}Error: top shows all keys")]).await;
}

#[tokio::test]
async fn top_explains_invalid_arguments_and_unsupported_endpoints() {
    let server = Server::start().await;
    let top = async |flags: &str| server.ctl().arg("top").line(flags).run().await;
    assert_fails(&top("a b").await, 128, "at most one argument");
    assert_fails(&top("--interval=0").await, 128, "at least 100ms");
    assert_fails(&top("--limit=-1").await, 128, "must not be negative");
    assert_fails(&top("-w fields").await, 4, "fields not supported");

    let address = ports::free_address();
    let line =
        format!("--endpoints={} --listen-addr={address} --advertise-client-url={address}", server.url());
    let _proxy =
        Program::kontiki().line("grpc-proxy start").line(&line).current_dir(server.member.dir()).spawn();
    let through = |endpoints: &str| support::process::ctl(endpoints).line("top --command-timeout=60s");
    assert_fails(&through(&address).run().await, 1, "it is etcd, an older Kontiki or a proxy");
    through(&format!("{address},{}", server.url())).succeed().await;

    run_all(&server.ctl(), &["user add root:secret", "auth enable"]).await;
    assert_fails(&top("").await, 1, "authentication is on: give --user or --cert");
}

#[tokio::test]
#[ignore = "needs a real etcd"]
async fn top_reports_that_an_etcd_server_is_unsupported() {
    let server = Member::new().binary(etcd("etcd")).start().await;
    assert_fails(&server.ctl().arg("top").run().await, 1, "it is etcd, an older Kontiki or a proxy");
}

#[tokio::test]
async fn live_view_handles_key_presses_and_restores_the_terminal_on_exit() {
    let server = Server::start().await;
    put_hostile(&server.ctl()).await;
    let mut terminal = live(&server.ctl());
    terminal.shows(&["[1 Summary]", r"/odd/\x1b[2J\xff"]).await;
    assert!(!terminal.is_cooked());
    terminal.press("\x1b[Css");
    terminal.shows(&["[2 Sizes]", "↓LIVE"]).await;
    terminal.resize(30, 5);
    terminal.shows(&["[2 Sizes]  ? help  q quit"]).await;
    terminal.press("q");
    assert_restored(&mut terminal, 0).await;
    assert!(!terminal.output().contains("\x1b[2J"));

    for signal in [None, Some(Signal::INT), Some(Signal::TERM)] {
        let mut terminal = live(&server.ctl());
        terminal.shows(&["[1 Summary]"]).await;
        signal.map_or_else(|| terminal.press("\x03"), |signal| terminal.signal(signal));
        assert_restored(&mut terminal, 0).await;
    }
}

#[tokio::test]
async fn live_view_keeps_running_while_members_fail_and_restart() {
    let mut cluster = Cluster::new(3, |_, member| member).start().await;
    let terminal = live(&support::process::ctl(&cluster.endpoints()).line("--command-timeout=20s"));
    terminal.shows(&["m0", "m1", "m2", "leader"]).await;
    cluster[0].kill();
    terminal.shows(&["The clients of m0 are not counted", "unreachable"]).await;
    cluster[1].kill();
    terminal.shows(&["CRITICAL", &format!("from {}", cluster[2].url())]).await;
    drop(terminal);

    let mut terminal = Terminal::spawn(&cluster[2].ctl().line("top --interval=100ms --command-timeout=5s"));
    terminal.shows(&["CRITICAL"]).await;
    cluster[2].kill();
    terminal.shows(&["NOT UPDATED", "is unreachable", "refused"]).await;
    cluster.spawn_all();
    terminal.shows(&["leader  "]).await;
    terminal.press("q");
    assert_restored(&mut terminal, 0).await;
}

#[tokio::test]
async fn keys_without_a_prefix_get_a_row_and_truncated_names_stay_distinct() {
    let server = Server::start().await;
    let (ctl, long) = (server.ctl(), "a-long-name-".repeat(6));
    for n in 0..4 {
        let flat = format!("put user_{n} {}", "v".repeat(8000));
        run_all(&ctl, &[&flat, &format!("put /app/{long}{n}x{long} {}", "v".repeat(1850))]).await;
    }
    let text = ctl.clone().line("top --once").succeed().await;
    assert!(text.lines().any(|line| line.contains(" 80% ") && line.ends_with(" (other keys)")), "{text}");
    let terminal = live(&ctl);
    terminal.shows(&["SIZE BY PREFIX"]).await;
    terminal.resize(80, 24);
    terminal.press("2");
    terminal.shows(&["[2 Sizes]", "-0x", "-1x", "-2x", "-3x"]).await;
}
