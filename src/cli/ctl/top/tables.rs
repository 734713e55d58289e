//! Builds each table of `ctl top` from a sample: members, sizes, quotas, load, slow requests and watches. It defines
//! their columns and cells, while `table` does the layout.

use super::{
    prefixes::{self, Node},
    source::Sample,
    table::{Cell, Column, Row, Table},
    text::{self, Tone},
};
use crate::{go, types::prefix_end, wire::kontikipb as pb};

const RATES: &[Column] = &[
    Column("REQ/S", 0),
    Column("READ/S", 2),
    Column("WRITE/S", 2),
    Column("ERR/S", 3),
    Column("IN/S", 4),
    Column("OUT/S", 1),
];

pub fn members(sample: &Sample) -> Table {
    const COLUMNS: &[Column] = &[
        Column("STATE", 0),
        Column("LAG", 2),
        Column("SIZE", 1),
        Column("QUOTA", 1),
        Column("FSYNC P99", 3),
        Column("UP", 5),
        Column("VERSION", 4),
    ];
    let rows = sample.overview.members.iter().map(|member| member_row(sample, member)).collect();
    Table { columns: COLUMNS, title: "MEMBER".into(), rows, sort: None, empty: "No members.".into() }
}

fn member_row(sample: &Sample, member: &pb::MemberState) -> Row {
    let state = match member {
        pb::MemberState { reachable: false, .. } => "unreachable",
        pb::MemberState { is_leader: true, .. } => "leader",
        pb::MemberState { is_learner: true, .. } => "learner",
        _ => "follower",
    };
    let version = match member {
        pb::MemberState { runs_etcd: true, .. } => format!("etcd {}", member.etcd_version),
        _ => member.kontiki_version.clone(),
    };
    let report = member.report.as_ref();
    let mut state_and_alarms = vec![state.to_owned()];
    state_and_alarms.extend_from_slice(&member.alarms);
    let fsync = report.and_then(|report| report.fsync.as_ref()).filter(|fsync| fsync.count > 0);
    let cells = vec![
        Cell::text(&state_and_alarms.join(" ")),
        if member.lag_known { Cell::count(member.lag_entries) } else { Cell::unknown() },
        report.map_or_else(Cell::unknown, |report| Cell::size(report.used_bytes)),
        report.map_or_else(Cell::unknown, quota_cell),
        fsync.map_or_else(Cell::unknown, |fsync| Cell::seconds(fsync.p99_seconds)),
        report.map_or_else(Cell::unknown, |report| Cell::seconds(report.uptime_seconds as f64)),
        Cell::text(&version),
    ];
    let mut row = Row::new(cells, sample.member(member.id));
    if !member.reason.is_empty() {
        row.details.push(format!("No report: {}.", member.reason));
    }
    if !member.reachable || !member.alarms.is_empty() {
        row.tone = Tone::Critical;
    }
    row
}

/// Returns the cell that shows how much of its storage quota a member uses.
fn quota_cell(report: &pb::MemberReport) -> Cell {
    let used = report.used_bytes as f64;
    let quota = report.quota_bytes as f64;
    let ratio = if quota > 0.0 { used / quota } else { 0.0 };
    Cell::figure(text::percent(used, quota), ratio)
}

pub fn sizes(sample: &Sample, hex: bool) -> Table {
    const COLUMNS: &[Column] = &[
        Column("TOTAL", 0),
        Column("SHARE", 4),
        Column("LIVE", 2),
        Column("KEYS", 1),
        Column("HISTORY", 2),
        Column("OLD REVS", 5),
    ];
    let (prefixes, empty) = match &sample.sizes {
        Ok(sizes) => (&sizes.prefixes[..], "No keys.".into()),
        Err(why) => (&[][..], format!("Error: {why}")),
    };
    let whole = prefixes.first().map_or(0, |size| size.bytes + size.history_bytes) as f64;
    let nodes = prefixes.iter().map(|size| Node {
        prefix: &size.prefix,
        is_key: size.is_key,
        figures: [size.bytes, size.keys, size.history_bytes, size.history_revisions].map(|n| n as f64),
    });
    let cells = |[live, keys, history, revisions]: [f64; 4]| {
        vec![
            Cell::size((live + history) as u64),
            Cell::figure(text::percent(live + history, whole), live + history),
            Cell::size(live as u64),
            Cell::count(keys as u64),
            Cell::size(history as u64),
            Cell::count(revisions as u64),
        ]
    };
    let title = match sample.sizes.as_ref().map_or(0.0, |sizes| sizes.age_seconds) {
        ..10.0 => "SIZE BY PREFIX".into(),
        age => format!("SIZE {} AGO", text::seconds(age)),
    };
    Table { columns: COLUMNS, title, rows: prefixes::rows(nodes, cells, hex), sort: Some(0), empty }
}

pub fn quotas(sample: &Sample, hex: bool) -> Table {
    const COLUMNS: &[Column] = &[
        Column("USED", 0),
        Column("SIZE", 1),
        Column("MAX SIZE", 1),
        Column("KEYS", 2),
        Column("MAX KEYS", 2),
    ];
    let mut rows = Vec::with_capacity(sample.overview.quotas.len());
    for quota in &sample.overview.quotas {
        let cells = vec![
            Cell::figure(text::percent(quota.ratio(), 1.0), quota.ratio()),
            Cell::size(quota.used_bytes),
            quota.max_bytes.map_or_else(Cell::unknown, Cell::size),
            Cell::count(quota.used_keys),
            quota.max_keys.map_or_else(Cell::unknown, Cell::count),
        ];
        let name = if quota.prefix.is_empty() { "(all keys)".into() } else { text::key(&quota.prefix, hex) };
        rows.push(Row::new(cells, name));
    }
    let empty = "No quotas: see `ctl quota set`.".into();
    Table { columns: COLUMNS, title: "QUOTA BY PREFIX".into(), rows, sort: Some(0), empty }
}

pub fn prefixes(sample: &Sample, hex: bool) -> Table {
    let nodes = sample.load.prefixes.iter().map(|load| Node {
        prefix: &load.prefix,
        is_key: load.is_key,
        figures: rate_figures(load.rates),
    });
    let active = nodes.filter(|node| node.figures.iter().any(|rate| *rate > 0.0));
    let rows = prefixes::rows(active, rate_cells, hex);
    load_table("LOAD BY PREFIX", rows, "No requests for keys.")
}

pub fn users(sample: &Sample) -> Table {
    let rows = caller_rows(&sample.load.users, |caller| match caller.user.as_str() {
        "" => "(no user)".into(),
        user => user.into(),
    });
    load_table("LOAD BY USER", rows, "No requests by users.")
}

pub fn clients(sample: &Sample) -> Table {
    let rows = caller_rows(&sample.load.clients, |caller| text::caller(Some(caller)));
    load_table("LOAD BY CLIENT", rows, "No requests by clients.")
}

fn load_table(title: &str, rows: Vec<Row>, empty: &str) -> Table {
    Table { columns: RATES, title: title.into(), rows, sort: Some(0), empty: empty.into() }
}

fn caller_rows(loads: &[pb::CallerLoad], name_of: impl Fn(&pb::Caller) -> String) -> Vec<Row> {
    let mut rows = Vec::with_capacity(loads.len());
    for load in loads {
        let name = match &load.caller {
            Some(caller) => name_of(caller),
            None => "(all others)".into(),
        };
        rows.push(Row::new(rate_cells(rate_figures(load.rates)), name));
    }
    rows
}

pub fn requests(rates: &pb::Rates) -> f64 {
    rates.reads + rates.writes + rates.others
}

/// Returns the per-second values in `rates`, in the order of the columns in [`RATES`].
fn rate_figures(rates: Option<pb::Rates>) -> [f64; 6] {
    let rates = rates.unwrap_or_default();
    [requests(&rates), rates.reads, rates.writes, rates.errors, rates.received_bytes, rates.sent_bytes]
}

fn rate_cells([counts @ .., received, sent]: [f64; 6]) -> Vec<Cell> {
    let bytes = [received, sent].map(|rate| Cell::size(rate.round() as u64));
    counts.map(Cell::rate).into_iter().chain(bytes).collect()
}

pub fn slow(sample: &Sample) -> Table {
    const COLUMNS: &[Column] =
        &[Column("AGO", 2), Column("TOOK", 0), Column("MOSTLY", 1), Column("STATUS", 3)];
    let rows = sample.load.slow.iter().map(|request| slow_row(sample, request)).collect();
    let empty = format!("No request took longer than {}.", text::seconds(sample.load.slow_seconds));
    Table { columns: COLUMNS, title: "SLOW REQUEST".into(), rows, sort: Some(0), empty }
}

fn slow_row(sample: &Sample, request: &pb::SlowRequest) -> Row {
    let ago = (sample.overview.unix_seconds - request.unix_millis / 1000).max(0);
    let longest = request.stages.iter().max_by(|a, b| a.seconds.total_cmp(&b.seconds));
    let mostly =
        longest.map(|time| format!("{} {}", time.stage, text::percent(time.seconds, request.seconds)));
    let cells = vec![
        // The sort value is negated, so that the newest request comes first.
        Cell::figure(if ago < 10 { format!("{ago}s") } else { text::seconds(ago as f64) }, -(ago as f64)),
        Cell::seconds(request.seconds),
        Cell::text(&mostly.unwrap_or_default()),
        Cell::text(&request.code),
    ];
    let stages = request.stages.iter().map(|time| format!("{} {}", time.stage, text::seconds(time.seconds)));
    let caller = text::caller(request.caller.as_ref());
    let member = sample.member(request.member_id);
    let details = vec![stages.collect::<Vec<_>>().join(", "), format!("from {caller}, at {member}")];
    Row { details, ..Row::new(cells, format!("{} {}", request.method, request.summary)) }
}

/// Returns whether `watch` is at least one second behind. Events that are merely in transit do not count as lag, as in
/// the server's count of lagging watches.
fn is_lagging(watch: &pb::WatchInfo) -> bool {
    watch.lag_seconds >= 1.0
}

/// Builds the table of watches: all of them if `all` is set, otherwise only the lagging ones.
pub fn watches(sample: &Sample, all: bool, hex: bool) -> Table {
    const COLUMNS: &[Column] = &[
        Column("LAG", 0),
        Column("LAG REVS", 2),
        Column("PENDING", 3),
        Column("OPEN", 5),
        Column("MEMBER", 4),
        Column("CLIENT", 1),
    ];
    let mut rows = Vec::new();
    for watch in &sample.watches.watches {
        if !all && !is_lagging(watch) {
            continue;
        }
        let cells = vec![
            Cell::seconds(watch.lag_seconds),
            Cell::count(watch.lag_revisions.try_into().unwrap_or(0)),
            Cell::size(watch.pending_bytes),
            Cell::seconds(watch.age_seconds),
            Cell::text(&sample.member(watch.member_id)),
            Cell::text(&text::caller(watch.caller.as_ref())),
        ];
        let tone = if all && is_lagging(watch) { Tone::Warning } else { Tone::Plain };
        rows.push(Row { tone, ..Row::new(cells, watched(watch, hex)) });
    }
    let title = if all { "WATCH" } else { "LAGGING WATCH" };
    let empty = if sample.watches.count == 0 { "No watches." } else { "No watch lags." };
    Table { columns: COLUMNS, title: title.into(), rows, sort: Some(0), empty: empty.into() }
}

fn watched(watch: &pb::WatchInfo, hex: bool) -> String {
    let start = text::key(&watch.key, hex);
    let end = &watch.range_end[..];
    match end {
        [] => start,
        [0] if matches!(watch.key[..], [] | [0]) => "(all keys)".into(),
        [0] => format!("{start} and after"),
        _ if end == prefix_end(&watch.key) => format!("{start} (prefix)"),
        _ => format!("{start} to {}", text::key(end, hex)),
    }
}

/// Returns a one-line summary of the cluster's request rate, traffic and watches, for the title of `top`.
pub fn totals(sample: &Sample) -> String {
    let rates = sample.load.total.unwrap_or_default();
    format!(
        "{} req/s ({} failing), {}/s in, {}/s out; watches: {} ({} lagging)",
        text::rate(requests(&rates)),
        text::rate(rates.errors),
        go::human_size(rates.received_bytes.round() as u64),
        go::human_size(rates.sent_bytes.round() as u64),
        text::count(sample.watches.count),
        text::count(sample.watches.lagging),
    )
}
