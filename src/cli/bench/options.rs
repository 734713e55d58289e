//! The flags of the load generator `kontiki bench`, parsed with clap, and their validation.

use std::time::Duration;

use clap::{Args, Parser, Subcommand};

use crate::{cli::size, go::parse_duration};

/// Benchmarks an etcd or Kontiki cluster and reports throughput and latency.
#[derive(Clone, Debug, Parser)]
#[command(name = "kontiki bench", no_binary_name = true)]
pub struct BenchOptions {
    /// The workload to run.
    #[command(subcommand)]
    pub load: Load,
    /// Options common to all workloads.
    #[command(flatten)]
    pub common: Common,
}

/// The workload to run.
#[derive(Clone, Debug, PartialEq, Subcommand)]
pub enum Load {
    /// Writes keys.
    Put,
    /// Writes several keys per transaction.
    TxnPut {
        /// Number of puts per transaction.
        #[arg(long, default_value_t = 1)]
        txn_ops: u64,
    },
    /// Reads keys.
    Range {
        /// Number of keys per range request.
        #[arg(long, default_value_t = 1)]
        range_keys: u64,
        /// Use serializable reads, which the member serves without a quorum.
        #[arg(long)]
        serializable: bool,
    },
    /// Watches one key from every client while another client writes it; each received event is an operation.
    Watch,
    /// Sends lease keep-alives, with one lease per client.
    KeepAlive,
    /// Reads and writes single keys.
    Mixed {
        /// Percentage of operations that are reads.
        #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(0..=100))]
        read_percent: u32,
        /// Use serializable reads, which the member serves without a quorum.
        #[arg(long)]
        serializable: bool,
    },
    /// Sends the requests of a Kubernetes API server: compare-and-swap, gets, lists, leases and watches.
    Kubernetes {
        /// Compact the whole store's history each time it has grown by this many revisions; 0 for never.
        #[arg(long, default_value_t = 0)]
        compact_every: u32,
    },
}

/// Options common to all workloads.
#[derive(Clone, Debug, Args)]
pub struct Common {
    /// gRPC endpoints; connections are assigned round-robin.
    #[arg(long, global = true, value_delimiter = ',', default_value = "127.0.0.1:2379")]
    pub endpoints: Vec<String>,
    /// CA bundle for verifying server certificates; enables TLS.
    #[arg(long, global = true, default_value = "")]
    pub cacert: String,
    /// TLS client certificate file.
    #[arg(long, global = true, default_value = "")]
    pub cert: String,
    /// Private key file for --cert.
    #[arg(long, global = true, default_value = "")]
    pub key: String,
    /// Number of clients, each with one request in flight.
    #[arg(long, global = true, default_value_t = 1)]
    pub clients: usize,
    /// Number of connections, shared by the clients.
    #[arg(long, global = true, default_value_t = 1)]
    pub conns: usize,
    /// Total number of operations; for `watch`, of writes.
    #[arg(long, global = true, default_value_t = 10_000)]
    pub total: u64,
    /// Run for this duration, such as 10s, instead of --total operations.
    #[arg(long, global = true, value_parser = parse_duration)]
    pub duration: Option<Duration>,
    /// Total operations per second; 0 for no limit. With a limit, latency counts from the scheduled send time.
    #[arg(long, global = true, default_value_t = 0)]
    pub rate: u64,
    /// Key size in bytes.
    #[arg(long, global = true, default_value_t = 16, value_parser = parse_size)]
    pub key_size: usize,
    /// Value size in bytes.
    #[arg(long, global = true, default_value_t = 256, value_parser = parse_size)]
    pub val_size: usize,
    /// Number of distinct keys.
    #[arg(long, global = true, default_value_t = 10_000)]
    pub key_space_size: u64,
    /// Use keys in sequential order instead of at random.
    #[arg(long, global = true)]
    pub sequential_keys: bool,
    /// Write every key of the key space before measuring.
    #[arg(long, global = true)]
    pub fill: bool,
    /// PID of a server whose CPU time and memory are reported; may be repeated.
    #[arg(long = "server-pid", global = true)]
    pub server_pids: Vec<u32>,
    /// Number of load generator threads; 0 for one per core.
    #[arg(long, global = true, default_value_t = 0)]
    pub threads: usize,
    /// Print the result as one JSON object.
    #[arg(long, global = true)]
    pub json: bool,
}

fn parse_size(text: &str) -> Result<usize, &'static str> {
    if let Ok(bytes) = text.parse() {
        return Ok(bytes);
    }
    let bytes = size::parse(text).and_then(|bytes| usize::try_from(bytes).ok());
    bytes.ok_or("not a size such as 256 or 4KiB")
}

/// The largest allowed `--key-space-size`. All keys are generated in memory before the run starts.
const KEY_SPACE_MAX: u64 = 20_000_000;

impl BenchOptions {
    /// Validates the benchmark's options, and returns a message for the user if they are invalid.
    pub fn check(&self) -> Result<(), String> {
        let common = &self.common;
        if common.clients == 0 || common.conns == 0 || common.total == 0 || common.key_space_size == 0 {
            return Err("--clients, --conns, --total and --key-space-size must be at least 1".into());
        }
        if common.key_space_size > KEY_SPACE_MAX {
            return Err(format!("--key-space-size is at most {KEY_SPACE_MAX}"));
        }
        let digits = (common.key_space_size - 1).to_string().len();
        if common.key_size < digits {
            return Err(format!(
                "{} different keys need a --key-size of at least {digits}",
                common.key_space_size
            ));
        }
        let group = match self.load {
            Load::TxnPut { txn_ops } => txn_ops,
            Load::Range { range_keys, .. } => range_keys,
            Load::Put | Load::Watch | Load::KeepAlive | Load::Mixed { .. } | Load::Kubernetes { .. } => 1,
        };
        if group == 0 || group > common.key_space_size {
            return Err("--txn-ops and --range-keys are between 1 and --key-space-size".into());
        }
        if common.fill && matches!(self.load, Load::Kubernetes { .. }) {
            return Err("the workload kubernetes creates its own keys, and takes no --fill".into());
        }
        Ok(())
    }

    /// Returns the name of the workload as it is written on the command line, such as `txn-put`.
    pub fn name(&self) -> &'static str {
        match self.load {
            Load::Put => "put",
            Load::TxnPut { .. } => "txn-put",
            Load::Range { .. } => "range",
            Load::Watch => "watch",
            Load::KeepAlive => "keep-alive",
            Load::Mixed { .. } => "mixed",
            Load::Kubernetes { .. } => "kubernetes",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> BenchOptions {
        BenchOptions::try_parse_from(line.split_whitespace()).expect(line)
    }

    #[test]
    fn flags_are_accepted_before_and_after_the_workload() {
        let options =
            parse("--clients 4 range --range-keys 10 --serializable --endpoints a:1,b:2 --duration 1m30s");
        assert_eq!(options.load, Load::Range { range_keys: 10, serializable: true });
        assert_eq!((options.common.clients, options.common.endpoints.len()), (4, 2));
        assert_eq!(options.common.duration, Some(Duration::from_secs(90)));
        assert_eq!(options.check(), Ok(()));
        assert_eq!(parse("put --server-pid 1 --server-pid 2").common.server_pids, [1, 2]);
    }

    #[test]
    fn invalid_options_are_rejected() {
        for line in ["put --clients 0", "put --key-size 3", "range --range-keys 10001", "txn-put --txn-ops 0"]
        {
            assert!(parse(line).check().is_err(), "{line}");
        }
        assert!(BenchOptions::try_parse_from(["put", "--duration", "5"]).is_err());
    }
}
