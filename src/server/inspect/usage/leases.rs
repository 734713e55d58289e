//! Lists the leases page by page for the `Usage` service, each with its remaining TTL and the client that holds it. The
//! TTLs come from the leader, and the holders from all members.

use std::collections::BTreeMap;

use futures_util::{StreamExt as _, stream};
use tokio::time::Instant;

use super::{Inspector, caller};
use crate::{
    error::Refusal,
    lease::Book,
    mvcc::KEY_BYTES_MAX,
    runtime::Runtime,
    server::{
        api::{LocalMember as _, convert},
        inspect::gather::PEER_TIMEOUT,
    },
    types::LeaseId,
    wire::kontikipb::{
        Absent, HoldersRequest, HoldersResponse, LeaseHolder, LeaseState, LeasesRequest, LeasesResponse,
    },
};

pub(super) const REQUEST_KIND: &str = "holders";

const PAGE_MAX: usize = 200;
const KEYS_MAX: usize = 5;

/// The maximum number of concurrent requests to the leader for the remaining TTL of a lease.
const TTL_REQUESTS_MAX: usize = 16;

impl<R: Runtime> Inspector<R> {
    pub(super) async fn lease_page(&self, request: LeasesRequest) -> Result<LeasesResponse, Refusal> {
        let limit = if request.limit == 0 { PAGE_MAX } else { PAGE_MAX.min(request.limit as usize) };
        let mut page = self
            .member
            .inspect_machine(move |machine| page(machine.leases(), request.from_id, limit))
            .await?;
        let ids: Vec<i64> = page.leases.iter().map(|lease| lease.id).collect();
        let (holders, remaining) = tokio::join!(self.holders(ids.clone()), self.remaining_ttls(ids));
        let (mut holders, absent) = holders;

        for lease in &mut page.leases {
            lease.granted_seconds = lease.granted_seconds.max(self.member.limits().lease_ttl_min);
            lease.remaining_seconds = remaining.get(&lease.id).copied().unwrap_or(-1);
            if let Some(holder) = holders.remove(&lease.id) {
                lease.holder = holder.caller;
                lease.held_seconds = holder.held_seconds;
            }
        }
        Ok(LeasesResponse { header: Some(convert::response_header(self.member.header())), absent, ..page })
    }

    /// Returns the remaining TTL in seconds of each lease in `ids`, by lease id. A lease is omitted if the leader does
    /// not report its TTL within `PEER_TIMEOUT`.
    async fn remaining_ttls(&self, ids: Vec<i64>) -> BTreeMap<i64, i64> {
        stream::iter(ids)
            .map(|id| async move {
                let info = self.member.lease_info(LeaseId(id), false).await.ok()?;
                let ttl = info.map_or(0, |info| info.ttl.max(0));
                Some((id, ttl))
            })
            .buffer_unordered(TTL_REQUESTS_MAX)
            .take_until(self.member.sleep(PEER_TIMEOUT))
            .filter_map(std::future::ready)
            .collect()
            .await
    }

    /// Queries all members for the holders of `leases`. The holder of a lease is the client that any member most
    /// recently saw use it. Returns the holders by lease id, and the members that failed to respond.
    pub(super) async fn holders(&self, leases: Vec<i64>) -> (BTreeMap<i64, LeaseHolder>, Vec<Absent>) {
        let request = HoldersRequest { leases };
        let (mut parts, absent) = self.gather::<HoldersResponse>(REQUEST_KIND, &request, |_| true).await;
        parts.push(self.own_holders(&request));

        let mut holders = BTreeMap::<i64, LeaseHolder>::new();
        for mut holder in parts.into_iter().flat_map(|part| part.holders) {
            if let Some(other) = holders.remove(&holder.lease) {
                let held_seconds = holder.held_seconds.max(other.held_seconds);
                let newest = if other.idle_seconds < holder.idle_seconds { other } else { holder };
                holder = LeaseHolder { held_seconds, ..newest };
            }
            holders.insert(holder.lease, holder);
        }
        (holders, absent)
    }

    pub(super) fn own_holders(&self, request: &HoldersRequest) -> HoldersResponse {
        let now = Instant::now();
        let mut holders = Vec::new();
        for &lease in &request.leases {
            let Some(holder) = self.usage.stats.holder(LeaseId(lease)) else { continue };
            holders.push(LeaseHolder {
                lease,
                caller: Some(caller(&holder.caller)),
                held_seconds: (now - holder.first_seen_at).as_secs_f64(),
                idle_seconds: (now - holder.last_seen_at).as_secs_f64(),
            });
        }
        HoldersResponse { holders }
    }
}

/// Returns up to `limit` leases, starting at `from_id`. They are ordered by id as an unsigned number, which is how
/// users see lease ids.
fn page(book: &Book, from_id: u64, limit: usize) -> LeasesResponse {
    // The book is ordered by signed id. In unsigned order, the negative ids come after the positive ones.
    let first = from_id.cast_signed();
    let positive = if first >= 0 { Some(book.iter_from(LeaseId(first))) } else { None };
    let first_negative = if first < 0 { first } else { i64::MIN };
    let negative = book.iter_from(LeaseId(first_negative)).take_while(|(id, _)| id.0 < 0);
    let mut wanted = positive.into_iter().flatten().chain(negative);

    let mut leases = Vec::new();
    for (id, lease) in wanted.by_ref().take(limit) {
        let keys = lease.keys().take(KEYS_MAX).map(|key| key.slice(..key.len().min(KEY_BYTES_MAX))).collect();
        leases.push(LeaseState {
            id: id.0,
            granted_seconds: lease.ttl,
            key_count: lease.key_count() as u64,
            keys,
            ..LeaseState::default()
        });
    }
    let next_id = wanted.next().map_or(0, |(id, _)| id.0.cast_unsigned());
    LeasesResponse { leases, count: book.len() as u64, next_id, ..LeasesResponse::default() }
}
