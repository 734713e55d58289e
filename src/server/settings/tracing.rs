//! Where the spans of requests are exported (`--enable-distributed-tracing`).

/// What `--distributed-tracing-sampling-rate` counts in.
const MILLION: i64 = 1_000_000;

/// Traces of requests, for a collector of OpenTelemetry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tracing {
    /// Whether there are any.
    pub enabled: bool,
    /// Where the collector takes them over gRPC: `host:port`.
    pub address: String,
    /// What the collector calls this cluster.
    pub service: String,
    /// What it calls this member; empty for nothing.
    pub instance: String,
    /// Of a million requests, how many are traced. Those of clients that trace them come on top.
    pub samples: i64,
}

/// Why the tracing flags are invalid.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
pub enum TracingError {
    /// Less than none.
    #[error("distributed tracing configurition is not valid: (tracing sampling rate must be positive)")]
    Negative,
    /// More than all.
    #[error(
        "distributed tracing configurition is not valid: (tracing sampling rate must be less than {MILLION})"
    )]
    TooMany,
}

impl Default for Tracing {
    fn default() -> Self {
        Self {
            enabled: false,
            address: "localhost:4317".into(),
            service: "etcd".into(),
            instance: String::new(),
            samples: 0,
        }
    }
}

impl Tracing {
    /// Checks the rate, in etcd's words.
    pub(super) fn check(&self) -> Result<(), TracingError> {
        match self.samples {
            _ if !self.enabled => Ok(()),
            ..0 => Err(TracingError::Negative),
            0..=MILLION => Ok(()),
            _ => Err(TracingError::TooMany),
        }
    }

    /// The share of requests that are traced.
    pub fn ratio(&self) -> f64 {
        self.samples as f64 / MILLION as f64
    }
}
