//! The final check `endpoint/catch-up`. A follower with little bandwidth is cut off from the leader, and relays its
//! clients' reads to a peer. After the partition it must catch up, although those relayed reads could saturate its
//! link.

use futures_util::future::{join, join_all};
use kontiki::{server::api::MemberApi as _, wire::etcdserverpb as pb};

use super::Check;
use crate::{base::units::Address, check::kv::types::Span, drivers::host::Host, plan::ScenarioOption};

const VALUE_BYTES: usize = 2_000;

/// The follower's bandwidth, as the number of values of `VALUE_BYTES` per election timeout. Replicating the check's
/// writes needs two.
const LINK_VALUES: u64 = 10;

/// The bandwidth that the follower gets in addition for each watch of the written key that other clients have open at
/// it. A mirrored watch carries each write, with its previous value.
const VALUES_PER_WATCH: u64 = 4;

const WRITTEN_KEY: &str = "endpoint/written";

const READERS: usize = 16;

/// How long the follower is cut off from the leader, in election timeouts. If Raft had the whole bandwidth, it would
/// need a quarter of that time to catch up.
const OUTAGE: u64 = 8;
const CATCH_UP_MAX: u64 = 30;

impl<H: Host> Check<'_, H> {
    fn watches_of_written_key(&self, member: Address) -> u64 {
        self.cluster.record(|history| {
            let mut count = 0;
            for watch in &history.watches {
                let is_open = watch.member == member && watch.ended.is_none() && watch.cancel.is_none();
                if is_open
                    && Span::of_watch(&watch.create.key, &watch.create.range_end)
                        .contains(WRITTEN_KEY.as_bytes())
                {
                    count += 1;
                }
            }
            count
        })
    }

    /// Returns the current revision of `member`, or `None` if it is down.
    fn revision_at(&self, member: Address) -> Option<i64> {
        self.cluster.handle(member).map(|handle| handle.header().revision.0)
    }

    /// Reads the large value at `member` for ever, at most once per election timeout.
    async fn keep_reading(&self, member: Address) {
        let get = pb::RangeRequest { key: "endpoint/read".into(), ..Default::default() };
        loop {
            join(self.client.call(member, get.clone()), self.wait(1)).await;
        }
    }

    pub(super) async fn check_member_catches_up(&self) -> Option<()> {
        let has_bandwidth_limits =
            self.cluster.host.has_wire() || !self.cluster.has(ScenarioOption::Transport);
        if !has_bandwidth_limits {
            return None;
        }
        let member = self.follower_that_can_relay()?;
        let value = "v".repeat(VALUE_BYTES);
        self.put(member, "endpoint/read", &value).await?;
        let link_values = LINK_VALUES + VALUES_PER_WATCH * self.watches_of_written_key(member);
        self.cluster
            .net
            .limit_bandwidth(member, link_values * VALUE_BYTES as u64 * 1_000_000 / self.election);

        let write = async {
            loop {
                join(self.put(self.leader, WRITTEN_KEY, &value), self.cluster.host.sleep(self.election / 2))
                    .await;
            }
        };
        let outage = async {
            self.set_links(member, &[self.leader], |link| link.cut = true);
            self.wait(OUTAGE).await;
            self.heal(member);
            for _ in 0..CATCH_UP_MAX {
                self.wait(1).await;
                let lag = self.revision_at(self.leader)? - self.revision_at(member)?;
                if lag <= 2 {
                    return Some(true);
                }
            }
            Some(false)
        };
        let load = join(write, join_all((0..READERS).map(|_| self.keep_reading(member))));
        let has_caught_up = tokio::select! {
            biased;
            has_caught_up = outage => has_caught_up?,
            _ = load => return None,
        };

        self.require("endpoint/catch-up", has_caught_up, || {
            format!(
                "member {member} is at revision {:?} of {:?}",
                self.revision_at(member),
                self.revision_at(self.leader)
            )
        });
        Some(())
    }
}
