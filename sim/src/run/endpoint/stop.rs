//! The final check `endpoint/graceful-stop`: a member that is stopped gracefully must finish sending the responses
//! in flight. It runs only on the madsim driver, because only its simulated TCP has socket buffers in which they could
//! be lost.

use futures_util::future::join;
use kontiki::wire::etcdserverpb as pb;

use super::Check;
use crate::{
    base::units::{CLIENTS, Micros},
    drivers::host::{Host, connection_reset},
    history::Outcome,
};

/// The number of values in the large response. Together they exceed the window of an HTTP/2 stream, so the client sends
/// window updates while it reads.
const VALUES: usize = 40;
const VALUE_BYTES: usize = 2_000;

/// The client's bandwidth. At this rate the large response takes 2 s, which is within the grace period of a shutdown.
const BYTES_PER_SECOND: u64 = (VALUES * VALUE_BYTES / 2) as u64;

const STOP_AFTER: Micros = 500_000;
const KILL_AFTER: Micros = 30_000_000;

impl<H: Host> Check<'_, H> {
    pub(super) async fn stop_delivers_responses(&self) -> Option<()> {
        if !self.cluster.host.has_wire() {
            return None;
        }
        let member = *self.rng.pick(&self.voters());
        for number in 0..VALUES {
            self.put(member, &format!("endpoint/stop/{number}"), &"v".repeat(VALUE_BYTES)).await?;
        }
        let list = pb::RangeRequest {
            key: "endpoint/stop/".into(),
            range_end: "endpoint/stop0".into(),
            ..Default::default()
        };
        self.client.call(member, list.clone()).await.reply()?;
        self.cluster.net.limit_bandwidth(CLIENTS, BYTES_PER_SECOND);
        let stop = async {
            self.cluster.host.sleep(STOP_AFTER).await;
            self.cluster.stop(member, KILL_AFTER).await;
        };
        let (listed, ()) = join(self.client.call_once(member, list.into()), stop).await;
        let was_cut = listed == Outcome::Unknown(connection_reset().message().into());
        if !was_cut && listed.reply().is_none() {
            return None;
        }
        self.require("endpoint/graceful-stop", !was_cut, || {
            format!("member {member} has cut a response short")
        });
        Some(())
    }
}
