//! The results of a `kontiki bench` run: latencies, errors, and the servers' CPU time and memory. This module collects
//! them and formats them as text or JSON.

use std::{collections::BTreeMap, fmt::Write, time::Duration};

use hdrhistogram::Histogram;
use serde_json::{Value, json};

/// The upper bound of the latency histograms. Longer latencies are recorded as this value.
const LATENCY_MAX: Duration = Duration::from_secs(120);

/// The latencies and errors that one benchmark client observed, or their sum over all clients.
#[derive(Clone, Debug)]
pub struct Tally {
    /// A histogram of latencies in nanoseconds for each kind of operation, accurate to 1 %.
    pub kinds: BTreeMap<&'static str, Histogram<u32>>,
    /// The number of failed operations for each error message.
    pub errors: BTreeMap<String, u64>,
}

impl Tally {
    /// Creates a tally with no recorded operations.
    pub fn new() -> Self {
        Self { kinds: BTreeMap::new(), errors: BTreeMap::new() }
    }

    /// Records the latency of a successful operation of the given kind, such as `put`.
    pub fn record_success(&mut self, kind: &'static str, latency: Duration) {
        let histogram = self.kinds.entry(kind).or_insert_with(empty_histogram);
        histogram.saturating_record(latency.as_nanos() as u64);
    }

    /// Records a failed operation under its error message `text`.
    pub fn record_failure(&mut self, text: String) {
        *self.errors.entry(text).or_default() += 1;
    }

    /// Adds the latencies and errors of another client to this tally.
    pub fn merge(&mut self, other: Self) {
        for (kind, histogram) in other.kinds {
            // This can't fail, because all histograms have the same bounds.
            let _ = self.kinds.entry(kind).or_insert_with(empty_histogram).add(histogram);
        }
        for (text, count) in other.errors {
            *self.errors.entry(text).or_default() += count;
        }
    }

    /// Returns the number of successful operations.
    pub fn ops(&self) -> u64 {
        self.kinds.values().map(|histogram| histogram.len()).sum()
    }
}

fn empty_histogram() -> Histogram<u32> {
    Histogram::new_with_bounds(1_000, LATENCY_MAX.as_nanos() as u64, 2).expect("invalid histogram bounds")
}

/// The total CPU time and memory usage of a set of processes.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Usage {
    /// CPU seconds, user and system.
    pub cpu_seconds: f64,
    /// The current resident set size, in bytes.
    pub rss: u64,
    /// The peak resident set size in bytes (`VmHWM`), summed over the processes.
    pub rss_peak: u64,
}

/// Returns the total CPU time and memory usage of the processes `pids`, read from /proc. A process that has exited
/// counts as zero.
pub fn usage(pids: &[String]) -> Usage {
    let mut sum = Usage::default();
    for pid in pids {
        sum.cpu_seconds += cpu_seconds(&read_proc(pid, "stat"));
        let status = read_proc(pid, "status");
        sum.rss += kilobytes(&status, "VmRSS:") * 1024;
        sum.rss_peak += kilobytes(&status, "VmHWM:") * 1024;
    }
    sum
}

/// Returns the text of `/proc/PID/FILE`, or an empty string if it can't be read.
#[allow(clippy::disallowed_methods)] // /proc is not on a disk.
fn read_proc(pid: &str, file: &str) -> String {
    let bytes = std::fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default();
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Returns the sum of `utime` and `stime` from a /proc/PID/stat line, in seconds. Linux reports both in hundredths of a
/// second.
fn cpu_seconds(stat: &str) -> f64 {
    // The process name, in parentheses, may contain any character.
    let after_name = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    let ticks: u64 =
        after_name.split_whitespace().skip(11).take(2).filter_map(|word| word.parse::<u64>().ok()).sum();
    ticks as f64 / 100.0
}

fn kilobytes(status: &str, name: &str) -> u64 {
    let Some(value) = status.lines().find_map(|line| line.strip_prefix(name)) else { return 0 };
    let number = value.split_whitespace().next().unwrap_or_default();
    number.parse().unwrap_or(0)
}

/// The results of a finished benchmark run.
#[derive(Debug)]
pub struct Report {
    /// The name of the workload, such as `put`.
    pub load: &'static str,
    /// The number of concurrent clients in the run.
    pub clients: usize,
    /// The number of connections that the clients shared.
    pub conns: usize,
    /// The duration of the benchmark run.
    pub elapsed: Duration,
    /// The latencies and errors of all clients, combined.
    pub tally: Tally,
    /// The CPU time that the servers used during the run, and their memory usage. `None` without `--server-pid`.
    pub servers: Option<Usage>,
    /// The CPU time in seconds that the load generator itself used during the run.
    pub own_cpu_seconds: f64,
}

const QUANTILES: [(&str, f64); 4] = [("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("p99.9", 0.999)];

impl Report {
    fn throughput(&self) -> f64 {
        self.tally.ops() as f64 / self.elapsed.as_secs_f64().max(1e-9)
    }

    fn cpu_per_op(&self, seconds: f64) -> f64 {
        seconds * 1e6 / (self.tally.ops().max(1)) as f64
    }

    /// Formats the report as human-readable text.
    pub fn text(&self) -> String {
        let mut out = String::new();
        let _ = writeln!(
            out,
            "{}: {} ops in {:.3} s, {:.1} ops/s ({} clients, {} conns)",
            self.load,
            self.tally.ops(),
            self.elapsed.as_secs_f64(),
            self.throughput(),
            self.clients,
            self.conns
        );
        for (kind, histogram) in &self.tally.kinds {
            let _ = write!(out, "  {kind:<8} mean {:.3} ms", histogram.mean() / 1e6);
            for (name, quantile) in QUANTILES {
                let _ = write!(out, "  {name} {:.3}", histogram.value_at_quantile(quantile) as f64 / 1e6);
            }
            let _ = writeln!(out, "  max {:.3}  ({} ops)", histogram.max() as f64 / 1e6, histogram.len());
        }
        for (text, count) in &self.tally.errors {
            let _ = writeln!(out, "  error    {count} x {text}");
        }
        if let Some(servers) = &self.servers {
            let _ = writeln!(
                out,
                "  servers  {:.2} CPU s, {:.1} µs/op, RSS {:.1} MB (peak {:.1} MB)",
                servers.cpu_seconds,
                self.cpu_per_op(servers.cpu_seconds),
                servers.rss as f64 / 1e6,
                servers.rss_peak as f64 / 1e6
            );
        }
        let own = self.cpu_per_op(self.own_cpu_seconds);
        let _ = writeln!(out, "  clients  {:.2} CPU s, {own:.1} µs/op", self.own_cpu_seconds);
        out
    }

    /// Returns the report as JSON, for `--json`. Latencies are in microseconds.
    pub fn json(&self) -> Value {
        let mut kinds = BTreeMap::new();
        for (kind, histogram) in &self.tally.kinds {
            let mut latency = json!({
                "ops": histogram.len(),
                "mean": histogram.mean() / 1e3,
                "max": histogram.max() as f64 / 1e3,
            });
            for (name, quantile) in QUANTILES {
                latency[name] = json!(histogram.value_at_quantile(quantile) as f64 / 1e3);
            }
            kinds.insert(*kind, latency);
        }
        let servers = self.servers.map(|servers| {
            json!({
                "cpu_seconds": servers.cpu_seconds,
                "cpu_us_per_op": self.cpu_per_op(servers.cpu_seconds),
                "rss_bytes": servers.rss,
                "rss_peak_bytes": servers.rss_peak,
            })
        });
        json!({
            "load": self.load,
            "clients": self.clients,
            "conns": self.conns,
            "seconds": self.elapsed.as_secs_f64(),
            "ops": self.tally.ops(),
            "throughput": self.throughput(),
            "latency_us": kinds,
            "errors": self.tally.errors,
            "servers": servers,
            "own_cpu_seconds": self.own_cpu_seconds,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report() -> Report {
        let mut tally = Tally::new();
        let mut other = Tally::new();
        (1..=99).for_each(|ms| tally.record_success("put", Duration::from_millis(ms)));
        other.record_success("put", Duration::from_millis(100));
        other.record_failure("etcdserver: no leader".into());
        tally.merge(other);
        let servers = Some(Usage { cpu_seconds: 0.5, rss: 1_000_000, rss_peak: 2_000_000 });
        let elapsed = Duration::from_secs(2);
        Report { load: "put", clients: 2, conns: 1, elapsed, tally, servers, own_cpu_seconds: 0.1 }
    }

    #[test]
    fn report_combines_the_tallies_of_all_clients() {
        let json = report().json();
        assert_eq!((json["ops"].as_u64(), json["throughput"].as_f64()), (Some(100), Some(50.0)));
        assert_eq!(json["servers"]["cpu_us_per_op"].as_f64(), Some(5000.0));
        assert_eq!(json["errors"]["etcdserver: no leader"].as_u64(), Some(1));
        let p50 = json["latency_us"]["put"]["p50"].as_f64().expect("a median");
        assert!((49_500.0..=50_800.0).contains(&p50), "{p50}");
        let text = report().text();
        assert!(text.starts_with("put: 100 ops in 2.000 s, 50.0 ops/s (2 clients, 1 conns)\n"), "{text}");
        assert!(text.contains("1 x etcdserver: no leader") && text.contains("5000.0 µs/op"), "{text}");
    }

    #[test]
    fn proc_files_are_read() {
        let stat = "42 (a) b) S 1 2 3 4 5 6 7 8 9 10 150 50 0 0 20";
        assert_eq!(cpu_seconds(stat), 2.0);
        assert_eq!(cpu_seconds(""), 0.0);
        assert_eq!(kilobytes("Name:\tx\nVmHWM:\t  20 kB\nVmRSS:\t  12 kB\n", "VmRSS:"), 12);
        let own = usage(&["self".into()]);
        assert!(own.rss > 0 && own.rss <= own.rss_peak);
    }
}
