//! The options of distributed tracing (`--enable-distributed-tracing`), with their validation. They say which requests
//! are sampled, and to which OpenTelemetry collector their spans are exported.

/// The denominator of `--distributed-tracing-sampling-rate`, which is given in samples per million requests.
const MILLION: i64 = 1_000_000;

/// The options for exporting traces of requests to an OpenTelemetry collector.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tracing {
    /// Whether distributed tracing is enabled (`--enable-distributed-tracing`).
    pub enabled: bool,
    /// The `host:port` at which the OpenTelemetry collector receives spans over gRPC.
    pub address: String,
    /// The OpenTelemetry service name under which the spans are reported. It identifies the cluster.
    pub service: String,
    /// The OpenTelemetry service instance id, which identifies this member. It is omitted if empty.
    pub instance: String,
    /// The number of requests per million that are traced. Requests that the client itself traces are traced in
    /// addition.
    pub samples: i64,
}

/// Why the tracing flags are invalid.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
pub enum TracingError {
    /// The sampling rate is negative.
    #[error("distributed tracing configurition is not valid: (tracing sampling rate must be positive)")]
    Negative,
    /// The sampling rate is above one million samples per million requests.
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
    /// Checks that the sampling rate is between 0 and one million, if tracing is enabled.
    pub(super) fn check(&self) -> Result<(), TracingError> {
        if !self.enabled {
            return Ok(());
        }
        match self.samples {
            ..0 => Err(TracingError::Negative),
            0..=MILLION => Ok(()),
            _ => Err(TracingError::TooMany),
        }
    }

    /// Returns the fraction of requests that are sampled for tracing, from 0 to 1.
    pub fn ratio(&self) -> f64 {
        self.samples as f64 / MILLION as f64
    }
}
