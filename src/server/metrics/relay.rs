//! The metrics of a member that relays its clients' requests. etcd has none like them.

use prometheus::{IntCounter, IntGauge};

use super::{Builder, Metrics, families};

families! {
    /// Whether the member relays, and how much.
    RelayMetrics {
        active: IntGauge = gauge(
            "kontiki_relay_active", "Whether this member lags or is cut off from the leader, and relays requests to a peer: 1 or 0.");
        requests: IntCounter = counter("kontiki_relay_requests_total", "Requests of clients that this member has relayed to a peer.");
    }
}

impl Metrics {
    /// Registers the families of the relay. Must be called at most once.
    pub(crate) fn add_relay(&self) -> RelayMetrics {
        RelayMetrics::new(&Builder(&self.registry))
    }
}
