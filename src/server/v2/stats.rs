//! The handlers for `/v2/stats/self`, `/v2/stats/leader` and `/v2/stats/store`, in etcd's JSON formats. This module
//! also exports the v2 store's counters as Prometheus metrics.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use axum::body::Body;
use hyper::{Response, StatusCode};
use serde::Serialize;
use tokio::sync::watch;

use super::{
    Api, Host,
    failure::{Failure, Outcome},
    json::bare_response,
};
use crate::{
    go,
    runtime::Runtime,
    server::{
        api::{LocalMember as _, V2Api},
        metrics::{Metrics, V2Metrics},
        peer::{FollowerStats, Rate},
    },
    v2::Timestamp,
};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct SelfStats<'a> {
    name: &'a str,
    id: String,
    state: &'static str,
    start_time: Timestamp,
    leader_info: LeaderInfo,
    recv_append_request_cnt: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    recv_pkg_rate: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    recv_bandwidth_rate: Option<f64>,
    send_append_request_cnt: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    send_pkg_rate: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    send_bandwidth_rate: Option<f64>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct LeaderInfo {
    leader: String,
    uptime: String,
    start_time: Timestamp,
}

#[derive(Serialize)]
struct LeaderStats {
    leader: String,
    followers: BTreeMap<String, FollowerStats>,
}

impl<R: Runtime> Api<R> {
    pub(super) fn self_stats(&self) -> Response<Body> {
        let Host { member, store, traffic, name, .. } = &self.host;
        let id = member.header().member;
        let leader = *member.leader().borrow();
        let since = *self.leader_since.borrow();
        let uptime = Duration::from_nanos(u64::try_from(store.now().0 - since.0).unwrap_or(0));
        let (received, receiving) = traffic.appends_received();
        let (sent, sending) = traffic.appends_sent();
        let stats = SelfStats {
            name,
            id: id.to_string(),
            state: if leader == Some(id) { "StateLeader" } else { "StateFollower" },
            start_time: self.started,
            leader_info: LeaderInfo {
                leader: leader.map(|leader| leader.to_string()).unwrap_or_default(),
                uptime: go::format_duration(uptime),
                start_time: since,
            },
            recv_append_request_cnt: received,
            recv_pkg_rate: receiving.map(|Rate { messages, .. }| messages),
            recv_bandwidth_rate: receiving.map(|Rate { bytes, .. }| bytes),
            send_append_request_cnt: sent,
            send_pkg_rate: sending.map(|Rate { messages, .. }| messages),
            send_bandwidth_rate: sending.map(|Rate { bytes, .. }| bytes),
        };
        bare_response(StatusCode::OK, &stats)
    }

    pub(super) fn leader_stats(&self) -> Outcome {
        let Host { member, traffic, .. } = &self.host;
        let id = member.header().member;
        if *member.leader().borrow() != Some(id) {
            return Err(Failure::Message(StatusCode::FORBIDDEN, "not current leader".into()));
        }
        let others = member.members().into_iter().filter(|other| other.id != id);
        let followers = others.map(|other| (other.id.to_string(), traffic.follower(other.id))).collect();
        Ok(bare_response(StatusCode::OK, &LeaderStats { leader: id.to_string(), followers }))
    }

    pub(super) fn store_stats(&self) -> Response<Body> {
        bare_response(StatusCode::OK, &self.host.store.store_stats())
    }
}

/// Spawns a task that records when the leader changes, and returns a receiver for the time of the latest change. The
/// task exits when the receiver is dropped.
pub(super) fn follow_leader<R: Runtime>(host: &Host<R>) -> watch::Receiver<Timestamp> {
    let (sender, since) = watch::channel(host.store.now());
    let mut leader = host.member.leader().clone();
    let store = Arc::downgrade(&host.store);
    host.member.runtime().spawn(async move {
        loop {
            let changed = tokio::select! {
                biased;
                () = sender.closed() => false,
                changed = leader.changed() => changed.is_ok(),
            };
            if !changed {
                return;
            }
            let Some(store) = store.upgrade() else { return };
            sender.send_replace(store.now());
        }
    });
    since
}

/// Registers the v2 API's metrics in a member's `metrics`, and arranges for each scrape to read the counters of
/// `store`.
pub(super) fn register(store: &Arc<dyn V2Api>, metrics: &Metrics) -> V2Metrics {
    let families = metrics.add_v2();
    // A weak reference avoids a cycle: the store refers to the member, which holds the metrics, which hold this hook.
    let store = Arc::downgrade(store);
    let scraped = families.clone();
    metrics.on_scrape(move || {
        if let Some(store) = store.upgrade() {
            scraped.update(&store.store_stats());
        }
    });
    families
}
