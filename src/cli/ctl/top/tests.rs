//! Tests how `ctl top` renders a sample: as plain text, as interactive frames for terminals of many sizes, and as JSON.
//! The tests use fixed sample data and need no server.

use bytes::Bytes;
use console::{Key, measure_text_width};
use serde_json::{Value, json};

use super::{
    screen::{Screen, Size, plain},
    source::Sample,
    text,
};
use crate::{go, wire::kontikipb as pb};

/// Text that is dangerous on a terminal: a clear-screen sequence, the one-character control sequence introducer, a
/// right-to-left override and a newline.
const HOSTILE: &str = "\x1b[2J\u{9b}\u{202e}\n";

fn size(prefix: &[u8], keys: u64, bytes: u64, history_bytes: u64) -> pb::PrefixSize {
    let is_key = keys == 1;
    let prefix = Bytes::copy_from_slice(prefix);
    pb::PrefixSize { prefix, is_key, keys, bytes, history_revisions: history_bytes / 1000, history_bytes }
}

fn rates(reads: f64, writes: f64) -> Option<pb::Rates> {
    let received_bytes = writes * 1000.0;
    let sent_bytes = reads * 2000.0;
    Some(pb::Rates { reads, writes, received_bytes, sent_bytes, ..Default::default() })
}

fn overview(name: &str) -> pb::OverviewResponse {
    let report = pb::MemberReport {
        used_bytes: 900_000_000,
        quota_bytes: 2_000_000_000,
        uptime_seconds: 90_000,
        fsync: Some(pb::Latency { count: 9, median_seconds: 0.001, p99_seconds: 0.004 }),
        ..Default::default()
    };
    let leader = pb::MemberState {
        id: 0xa1,
        name: "m1".into(),
        is_leader: true,
        reachable: true,
        lag_known: true,
        kontiki_version: "0.1.0".into(),
        report: Some(report),
        ..Default::default()
    };
    let problem = pb::Problem {
        severity: pb::problem::Severity::Warning.into(),
        kind: "unreachable".into(),
        summary: format!("{name} is unreachable."),
        advice: "Start it.".into(),
        member_id: u64::MAX,
    };
    let members = vec![leader, pb::MemberState { id: u64::MAX, name: name.into(), ..Default::default() }];
    pb::OverviewResponse { problems: vec![problem], members, unix_seconds: 1000, ..Default::default() }
}

/// Builds a test sample in which `name` is used as the name of a member, a user, a user agent and a key.
fn sample(name: &str) -> Sample {
    let caller =
        Some(pb::Caller { user: name.into(), host: "10.0.0.7".into(), agent: format!("{name}/1.0") });
    let prefixes = vec![
        size(b"", 1_200_001, 700_000_000, 200_000_000),
        size(b"/", 1_200_000, 699_000_000, 200_000_000),
        size(b"/registry/", 1_200_000, 699_000_000, 200_000_000),
        size(b"/registry/events/", 1_000_000, 299_000_000, 0),
        size(b"/registry/pods/", 200_000, 400_000_000, 200_000_000),
        size(&[name.as_bytes(), b"\xff"].concat(), 1, 1_000_000, 0),
    ];
    let load = |prefix: &'static str, rates| pb::PrefixLoad { prefix: prefix.into(), is_key: false, rates };
    let stage = |stage: &str, seconds| pb::StageTime { stage: stage.into(), seconds };
    let slow = pb::SlowRequest {
        member_id: 0xa1,
        unix_millis: 995_000,
        method: "Put".into(),
        summary: format!("key:\"{name}\""),
        caller: caller.clone(),
        code: "Ok".into(),
        seconds: 1.0,
        stages: vec![stage("commit", 0.9), stage("apply", 0.1)],
    };
    let callers = vec![pb::CallerLoad { caller: caller.clone(), rates: rates(1500.0, 2.5) }];
    let watch = pb::WatchInfo { member_id: 0xa1, key: name.to_owned().into(), caller, ..Default::default() };
    let key = "/registry/".into();
    let range_end = "/registry0".into();
    let lagging = pb::WatchInfo { key, range_end, lag_revisions: 40, lag_seconds: 75.0, ..watch.clone() };
    let absent = vec![pb::Absent { member_id: u64::MAX, name: name.into(), reason: "it is down".into() }];
    Sample {
        endpoint: "10.0.0.1:2379".into(),
        overview: overview(name),
        sizes: Ok(pb::SizesResponse { prefixes, ..Default::default() }),
        load: pb::LoadResponse {
            absent: absent.clone(),
            seconds: 10.0,
            total: rates(1500.0, 2.5),
            prefixes: vec![load("", rates(1500.0, 2.5)), load("/registry/", rates(1500.0, 0.0))],
            users: callers.clone(),
            clients: callers,
            slow: vec![slow],
            slow_seconds: 0.3,
            ..Default::default()
        },
        watches: pb::WatchesResponse {
            header: None,
            absent,
            watches: vec![lagging, watch],
            count: 2,
            lagging: 1,
        },
    }
}

fn frame(screen: &mut Screen, width: usize, height: usize) -> Vec<String> {
    screen.frame(Size { width, height }).iter().map(|line| line.text().to_owned()).collect()
}

fn press(screen: &mut Screen, keys: &str) {
    keys.chars().for_each(|key| screen.handle_key(&Key::Char(key)));
}

/// Returns the last word of each line, which for a table row is the end of its name.
fn names(lines: &[String]) -> Vec<&str> {
    lines.iter().filter_map(|line| line.split_whitespace().next_back()).collect()
}

#[test]
fn plain_text_output_has_all_tables() {
    let expected = r#"
1,503 req/s (0 failing), 2.5 kB/s in, 3.0 MB/s out; watches: 2 (1 lagging); means of 10s, from 10.0.0.1:2379

WARNING: app is unreachable.
  Start it.
The clients of app are not counted: it is down.

STATE        LAG    SIZE  QUOTA  FSYNC P99     UP  VERSION  MEMBER
leader         0  900 MB    45%        4ms  1d01h  0.1.0    m1
unreachable    -       -      -          -      -           app

↓TOTAL  SHARE    LIVE       KEYS  HISTORY  OLD REVS  SIZE BY PREFIX
900 MB   100%  700 MB  1,200,001   200 MB   200,000  (all keys)
899 MB   100%  699 MB  1,200,000   200 MB   200,000    /registry/
600 MB    67%  400 MB    200,000   200 MB   200,000      /registry/pods/
299 MB    33%  299 MB  1,000,000      0 B         0      /registry/events/
1.0 MB    <1%  1.0 MB          1      0 B         0    app\xff

↓REQ/S  READ/S  WRITE/S  ERR/S    IN/S   OUT/S  LOAD BY PREFIX
 1,503   1,500      2.5      0  2.5 kB  3.0 MB  (all keys)
 1,500   1,500        0      0     0 B  3.0 MB    /registry/
   2.5       0      2.5      0  2.5 kB     0 B    (other keys)

↓REQ/S  READ/S  WRITE/S  ERR/S    IN/S   OUT/S  LOAD BY USER
 1,503   1,500      2.5      0  2.5 kB  3.0 MB  app

↓REQ/S  READ/S  WRITE/S  ERR/S    IN/S   OUT/S  LOAD BY CLIENT
 1,503   1,500      2.5      0  2.5 kB  3.0 MB  app@10.0.0.7 app/1.0

↓AGO  TOOK  MOSTLY      STATUS  SLOW REQUEST
  5s  1.0s  commit 90%  Ok      Put key:"app"
    commit 900ms, apply 100ms
    from app@10.0.0.7 app/1.0, at m1

 ↓LAG  LAG REVS  PENDING  OPEN  MEMBER  CLIENT                LAGGING WATCH
1m15s        40      0 B    0s  m1      app@10.0.0.7 app/1.0  /registry/ (prefix)
"#;
    assert_eq!(plain(&sample("app"), 10, usize::MAX, false), expected[1..]);
}

#[test]
fn row_limit_keeps_the_largest_rows_and_shows_the_count() {
    let text = plain(&sample("app"), 3, usize::MAX, false);
    assert!(text.contains("SIZE BY PREFIX (3 of 5)") && text.contains("/registry/pods/"), "{text}");
    assert!(!text.contains("/registry/events/"), "{text}");
}

#[test]
fn summary_fits_an_80_by_24_terminal() {
    let lines = frame(&mut Screen::new(sample("app"), false), 80, 24).join("\n");
    for part in
        ["WARNING: app is unreachable.", "leader", "/registry/pods/", "app@10.0.0.7", "commit 90%", "1m15s"]
    {
        assert!(lines.contains(part), "{part}:\n{lines}");
    }
    assert!(!lines.contains("↓ more"), "{lines}");
}

#[test]
fn frames_fit_any_terminal_and_have_no_control_characters() {
    let mut screen = Screen::new(sample(&format!("{HOSTILE}鍵鍵")), false);
    screen.error = Some(HOSTILE.into());
    for key in "1234567s8G?".chars() {
        screen.handle_key(&Key::Char(key));
        for (width, height) in [(0, 0), (1, 1), (2, 2), (9, 3), (31, 7), (80, 24), (250, 70)] {
            let lines = frame(&mut screen, width, height);
            assert_eq!(lines.len(), height);
            for line in lines {
                assert!(measure_text_width(&line) <= width && line.chars().all(go::is_printable), "{line:?}");
            }
        }
    }
    let text = plain(&screen.sample, 10, usize::MAX, false);
    assert!(text.contains(r"\x1b[2J\u009b\u202e\n鍵鍵\xff"), "{text}");
    assert!(text.lines().flat_map(str::chars).all(go::is_printable), "{text:?}");
}

#[test]
fn key_presses_sort_and_scroll_below_a_fixed_header() {
    let mut screen = Screen::new(sample("app"), false);
    press(&mut screen, "2");
    let by_total = ["PREFIX", "keys)", "/registry/", "/registry/pods/", "/registry/events/", "app\\xff"];
    assert_eq!(names(&frame(&mut screen, 80, 10)[3..9]), by_total);
    press(&mut screen, "sss");
    let by_keys = frame(&mut screen, 80, 10);
    assert!(by_keys[3].contains("↓KEYS"), "{by_keys:?}");
    assert_eq!(names(&by_keys[6..8]), ["/registry/events/", "/registry/pods/"]);
    assert!(frame(&mut screen, 80, 7)[3].ends_with("(2 of 5)"));
    press(&mut screen, "a");
    assert!(frame(&mut screen, 80, 7)[6].contains("↓ more"));
    screen.handle_key(&Key::End);
    assert_eq!(names(&frame(&mut screen, 80, 7)[3..6]), ["PREFIX", "/registry/pods/", "app\\xff"]);
    screen.handle_key(&Key::ArrowUp);
    assert_eq!(names(&frame(&mut screen, 80, 7)[4..6]), ["/registry/events/", "/registry/pods/"]);
    [Key::ArrowLeft, Key::ArrowLeft, Key::ArrowLeft].iter().for_each(|key| screen.handle_key(key));
    let members = frame(&mut screen, 80, 10);
    assert!(members[2] == "  Start it." && members[9].starts_with("[8 Members]"), "{members:?}");
}

#[test]
fn sample_without_sizes_still_shows_the_other_tables() {
    let sample = Sample { sizes: Err("no sizes: too slow".into()), ..sample("app") };
    let text = plain(&sample, 10, usize::MAX, true);
    assert!(text.contains("Error: no sizes: too slow") && text.contains(r"\x2f\x72\x65"), "{text}");
    assert!(super::json::print(&sample).contains(r#""sizes":null"#));
}

#[test]
fn json_loses_nothing_and_has_no_control_characters() {
    let line = super::json::print(&sample(HOSTILE));
    assert!(line.trim_end().chars().all(go::is_printable), "{line:?}");
    let value: Value = serde_json::from_str(&line).unwrap();
    let size = json!({
        "prefix": r"\x1b[2J\u009b\u202e\n\xff", "prefix_base64": "G1sySsKb4oCuCv8=", "is_key": true,
        "keys": 1, "bytes": 1_000_000, "history_revisions": 0, "history_bytes": 0,
    });
    assert_eq!(value["sizes"]["prefixes"][5], size);
    let user = json!({
        "user": HOSTILE, "requests": 1502.5, "reads": 1500.0, "writes": 2.5, "errors": 0.0,
        "received_bytes": 2500.0, "sent_bytes": 3e6,
    });
    assert_eq!(value["load"]["users"], json!([user]));
    assert_eq!(
        value["absent"],
        json!([{ "member_id": "f".repeat(16), "name": HOSTILE, "reason": "it is down" }])
    );
}

#[test]
fn the_guide_names_each_field_of_the_json() {
    fn check(value: &Value) {
        let guide = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/guides/top.md"));
        for (name, field) in value.as_object().into_iter().flatten() {
            assert!(
                [format!("`{name}`"), format!(".{name}`")].iter().any(|form| guide.contains(form)),
                "{name}"
            );
            check(field);
        }
        value.as_array().into_iter().flatten().for_each(check);
    }
    check(&serde_json::from_str(&super::json::print(&sample("app"))).unwrap());
}

#[test]
fn durations_rates_and_keys_are_formatted_compactly() {
    let times = [0.0, 0.000_25, 0.012, 0.999_9, 59.7, 200.0, 18_420.0, 183_600.0].map(text::seconds);
    assert_eq!(times, ["0s", "250µs", "12ms", "1.0s", "1m00s", "3m20s", "5h07m", "2d03h"]);
    assert_eq!([0.0, 0.01, 2.54, 9.99, 1_234_567.0].map(text::rate), ["0", "<0.1", "2.5", "10", "1,234,567"]);
    assert_eq!(text::whole_key(br#"a\"b\xff"#), r#"a\\"b\\xff"#);
}
