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
        let (windows, period) = self.usage.accounts.load(Instant::now());
        let seconds = period.as_secs_f64().max(1.0);
        let rates = |counts: Counts| {
            let Counts { reads, writes, others, errors, received, sent } = counts;
            let [reads, writes, others, errors, received_bytes, sent_bytes] =
                [reads, writes, others, errors, received, sent].map(|count| count as f64 / seconds);
            Some(Rates { reads, writes, others, errors, received_bytes, sent_bytes })
        };
        let prefix = |(prefix, is_key, counts): (Vec<u8>, _, _)| PrefixLoad {
            prefix: prefix.into(),
            is_key,
            rates: rates(counts),
        };
        let windows = windows.into_iter().map(|window| {
            let users = window.users.into_iter().map(|(of, counts)| CallerLoad {
                caller: of.map(|of| pb::Caller { user: of.user.clone(), ..pb::Caller::default() }),
                rates: rates(counts),
            });
            let clients = window.clients.into_iter();
            LoadResponse {
                total: rates(window.total),
                prefixes: window.prefixes.into_iter().map(prefix).collect(),
                users: users.collect(),
                clients: clients
                    .map(|(of, counts)| CallerLoad {
                        caller: of.as_deref().map(caller),
                        rates: rates(counts),
                    })
                    .collect(),
                ..LoadResponse::default()
            }
        });
        let slow =
            self.usage.accounts.slow().iter().map(|slow| slow_request(self.member.id().0, slow)).collect();
        let slow_seconds = self.member.limits().slow_request.as_secs_f64();
        LoadResponse { seconds, slow, slow_seconds, ..merge(windows) }
    }
}

fn slow_request(member_id: u64, slow: &Slow) -> pb::SlowRequest {
    let stages = slow.stages.iter();
    let stages: Vec<_> = stages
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
                add(sums.entry(caller.map(|of| (of.user, of.host, of.agent))).or_default(), rates);
            }
        }
    }
    all.slow.sort_by_key(|slow| std::cmp::Reverse(slow.unix_millis));
    all.slow.truncate(SLOW_MAX);
    let prefixes = busiest_first(prefixes).into_iter().take(PREFIXES_MAX);
    all.prefixes =
        prefixes.map(|((prefix, is_key), rates)| PrefixLoad { prefix, is_key, rates: Some(rates) }).collect();
    all.prefixes.sort_by(|a, b| (&a.prefix, a.is_key).cmp(&(&b.prefix, b.is_key)));
    LoadResponse { users: callers(users), clients: callers(clients), ..all }
}

fn callers(mut sums: BTreeMap<Name, Rates>) -> Vec<CallerLoad> {
    let mut rest = sums.remove(&None);
    let mut listed = busiest_first(sums);
    for (_, rates) in listed.split_off(CALLERS_MAX.min(listed.len())) {
        add(rest.get_or_insert_default(), Some(rates));
    }
    let row = |(name, rates): (Name, _)| CallerLoad {
        caller: name.map(|(user, host, agent)| pb::Caller { user, host, agent }),
        rates: Some(rates),
    };
    listed.into_iter().chain(rest.map(|rest| (None, rest))).map(row).collect()
}

/// Sorts `sums` by load, highest first. The sort is stable, so a prefix comes before the equally busy prefixes and keys
/// under it.
fn busiest_first<K>(sums: BTreeMap<K, Rates>) -> Vec<(K, Rates)> {
    let weight = |of: &Rates| {
        (of.reads + of.writes + of.others) * REQUEST_BYTES as f64 + of.received_bytes + of.sent_bytes
    };
    let mut sorted: Vec<_> = sums.into_iter().collect();
    sorted.sort_by(|(_, a), (_, b)| weight(b).total_cmp(&weight(a)));
    sorted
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
