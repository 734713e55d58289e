//! Converts a member's request counts per client and per key prefix into rates, and sums the rates of several members.
//! This is the `Load` RPC of the `Usage` service.

use std::{collections::BTreeMap, time::UNIX_EPOCH};

use bytes::Bytes;
use tokio::time::Instant;

use super::{Inspector, caller};
use crate::{
    runtime::Runtime,
    server::api::{
        LocalMember as _,
        observe::accounts::{Counts, REQUEST_BYTES, SLOW_MAX, Slow},
    },
    wire::kontikipb::{self as pb, CallerLoad, LoadResponse, PrefixLoad, Rates},
};

pub(super) const REQUEST_KIND: &str = "load";

const PREFIXES_MAX: usize = 500;
const CALLERS_MAX: usize = 100;

impl<R: Runtime> Inspector<R> {
    pub(super) fn own_load(&self) -> LoadResponse {
        let (windows, period) = self.usage.stats.load(Instant::now());
        let seconds = period.as_secs_f64().max(1.0);

        // Each window's counts are divided by the whole period, so that the sum of the parts is the overall rate.
        let mut parts = Vec::with_capacity(windows.len());
        for window in windows {
            let prefixes = window.prefixes.into_iter().map(|(prefix, is_key, counts)| PrefixLoad {
                prefix: prefix.into(),
                is_key,
                rates: Some(rates(counts, seconds)),
            });
            let users = window.users.into_iter().map(|(client, counts)| CallerLoad {
                caller: client
                    .map(|client| pb::Caller { user: client.user.clone(), ..pb::Caller::default() }),
                rates: Some(rates(counts, seconds)),
            });
            let clients = window.clients.into_iter().map(|(client, counts)| CallerLoad {
                caller: client.as_deref().map(caller),
                rates: Some(rates(counts, seconds)),
            });
            parts.push(LoadResponse {
                total: Some(rates(window.total, seconds)),
                prefixes: prefixes.collect(),
                users: users.collect(),
                clients: clients.collect(),
                ..LoadResponse::default()
            });
        }

        let slow =
            self.usage.stats.slow().iter().map(|slow| slow_request(self.member.id().0, slow)).collect();
        let slow_seconds = self.member.limits().slow_request.as_secs_f64();
        LoadResponse { seconds, slow, slow_seconds, ..merge(parts) }
    }
}

fn rates(counts: Counts, seconds: f64) -> Rates {
    let Counts { reads, writes, others, errors, received_bytes, sent_bytes } = counts;
    Rates {
        reads: reads as f64 / seconds,
        writes: writes as f64 / seconds,
        others: others as f64 / seconds,
        errors: errors as f64 / seconds,
        received_bytes: received_bytes as f64 / seconds,
        sent_bytes: sent_bytes as f64 / seconds,
    }
}

fn slow_request(member_id: u64, slow: &Slow) -> pb::SlowRequest {
    let stages: Vec<_> = slow
        .stages
        .iter()
        .map(|(stage, took)| pb::StageTime { stage: stage.name().into(), seconds: took.as_secs_f64() })
        .collect();
    pb::SlowRequest {
        member_id,
        unix_millis: slow.at.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as i64),
        method: slow.method.clone(),
        summary: slow.summary.clone(),
        caller: Some(caller(&slow.caller)),
        code: format!("{:?}", slow.code),
        seconds: stages.iter().map(|stage| stage.seconds).sum(),
        stages,
    }
}

/// Identifies a client as (user, host, user agent). `None` stands for the sum of all clients that are too small to be
/// listed.
type Name = Option<(String, String, String)>;

/// Sums several load reports into one. The result lists only the busiest prefixes and callers, and the most recent slow
/// requests.
pub(super) fn merge(parts: impl IntoIterator<Item = LoadResponse>) -> LoadResponse {
    let mut all = LoadResponse::default();
    let mut prefixes = BTreeMap::<(Bytes, bool), Rates>::new();
    let mut users = BTreeMap::<Name, Rates>::new();
    let mut clients = BTreeMap::new();
    for part in parts {
        all.seconds = all.seconds.max(part.seconds);
        all.slow_seconds = all.slow_seconds.max(part.slow_seconds);
        add(all.total.get_or_insert_default(), part.total);
        all.slow.extend(part.slow);
        for row in part.prefixes {
            add(prefixes.entry((row.prefix, row.is_key)).or_default(), row.rates);
        }
        for (rows, sums) in [(part.users, &mut users), (part.clients, &mut clients)] {
            for CallerLoad { caller, rates } in rows {
                let name = caller.map(|caller| (caller.user, caller.host, caller.agent));
                add(sums.entry(name).or_default(), rates);
            }
        }
    }

    all.slow.sort_by_key(|slow| std::cmp::Reverse(slow.unix_millis));
    all.slow.truncate(SLOW_MAX);
    all.prefixes = busiest_first(prefixes)
        .into_iter()
        .take(PREFIXES_MAX)
        .map(|((prefix, is_key), rates)| PrefixLoad { prefix, is_key, rates: Some(rates) })
        .collect();
    all.prefixes.sort_by(|a, b| (&a.prefix, a.is_key).cmp(&(&b.prefix, b.is_key)));
    LoadResponse { users: callers(users), clients: callers(clients), ..all }
}

/// Returns a row for each of the busiest callers, and a last one without a name for the sum of all others.
fn callers(mut sums: BTreeMap<Name, Rates>) -> Vec<CallerLoad> {
    let mut rest = sums.remove(&None);
    let mut listed = busiest_first(sums);
    for (_, rates) in listed.split_off(CALLERS_MAX.min(listed.len())) {
        add(rest.get_or_insert_default(), Some(rates));
    }
    if let Some(rest) = rest {
        listed.push((None, rest));
    }
    listed
        .into_iter()
        .map(|(name, rates)| CallerLoad {
            caller: name.map(|(user, host, agent)| pb::Caller { user, host, agent }),
            rates: Some(rates),
        })
        .collect()
}

/// Sorts `sums` by load, highest first. The sort is stable, so a prefix comes before the equally busy prefixes and keys
/// under it.
fn busiest_first<K>(sums: BTreeMap<K, Rates>) -> Vec<(K, Rates)> {
    let mut sorted: Vec<_> = sums.into_iter().collect();
    sorted.sort_by(|(_, a), (_, b)| weight(b).total_cmp(&weight(a)));
    sorted
}

/// Expresses a load in bytes per second, where each request counts as `REQUEST_BYTES` beyond its traffic.
fn weight(rates: &Rates) -> f64 {
    let requests = rates.reads + rates.writes + rates.others;
    requests * REQUEST_BYTES as f64 + rates.received_bytes + rates.sent_bytes
}

fn add(sum: &mut Rates, rates: Option<Rates>) {
    let Rates { reads, writes, others, errors, received_bytes, sent_bytes } = rates.unwrap_or_default();
    sum.reads += reads;
    sum.writes += writes;
    sum.others += others;
    sum.errors += errors;
    sum.received_bytes += received_bytes;
    sum.sent_bytes += sent_bytes;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn callers_that_are_not_listed_are_summed_up_last() {
        let row = |n: usize| CallerLoad {
            caller: Some(pb::Caller { host: n.to_string(), ..pb::Caller::default() }),
            rates: Some(Rates { reads: n as f64, ..Rates::default() }),
        };
        let part =
            LoadResponse { clients: (1..=CALLERS_MAX + 3).map(row).collect(), ..LoadResponse::default() };
        let clients = merge([part.clone(), part]).clients;
        let shown =
            |at: usize| (clients[at].caller.clone().map(|of| of.host), clients[at].rates.unwrap().reads);
        assert_eq!(clients.len(), CALLERS_MAX + 1);
        assert_eq!([shown(0), shown(CALLERS_MAX)], [(Some("103".into()), 206.0), (None, 12.0)]);
    }
}
