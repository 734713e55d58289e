//! Implements the gRPC proxy's `--experimental-serializable-ordering`: no read returns a lower revision than an earlier
//! response did. Serializable reads may reach a lagging member, so such reads are retried on other endpoints.

use std::sync::atomic::{AtomicI64, Ordering::SeqCst};

use tonic::{Response, Status};

use crate::wire::etcdserverpb::ResponseHeader;

/// How many times each endpoint is tried for one read, before the read fails because all members are behind. etcd uses
/// the same value.
const ROUNDS_MAX: usize = 5;

const ALL_BEHIND: &str =
    "etcdclient: no cluster members have a revision higher than the previously received revision";

/// The highest revision that the proxy has seen in any response. It keeps later reads from returning a lower one.
#[derive(Debug, Default)]
pub(super) struct Ordering(AtomicI64);

pub(super) fn revision(header: Option<ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

impl Ordering {
    pub(super) fn newest(&self) -> i64 {
        self.0.load(SeqCst)
    }

    pub(super) fn observe_revision(&self, revision: i64) {
        self.0.fetch_max(revision, SeqCst);
    }

    /// Repeats `read` until its response has at least the highest revision seen before the call. Each attempt goes to
    /// the next endpoint, and the read fails after `ROUNDS_MAX` rounds over all of them.
    pub(super) async fn read<R, F>(
        &self,
        endpoints: usize,
        read: impl Fn() -> F,
        header: fn(&R) -> Option<ResponseHeader>,
    ) -> Result<R, Status>
    where
        F: Future<Output = Result<Response<R>, Status>>,
    {
        let floor = self.newest();
        for _ in 0..ROUNDS_MAX * endpoints {
            let response = read().await?.into_inner();
            let revision = revision(header(&response));
            if revision >= floor {
                self.observe_revision(revision);
                return Ok(response);
            }
        }
        Err(Status::unknown(ALL_BEHIND))
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, future::ready};

    use super::*;

    #[tokio::test]
    async fn read_skips_members_that_lag() {
        let ordering = Ordering::default();
        let calls = Cell::new(0);
        let read = async |members: [i64; 2]| {
            let next = || ready(Ok(Response::new(members[calls.replace(calls.get() + 1) % 2])));
            let header = |revision: &i64| Some(ResponseHeader { revision: *revision, ..Default::default() });
            ordering.read(2, next, header).await.map_err(|status| status.message().to_owned())
        };
        assert_eq!((read([7, 3]).await, read([7, 3]).await, calls.get()), (Ok(7), Ok(7), 3));
        assert_eq!((read([6, 3]).await, calls.get()), (Err(ALL_BEHIND.to_owned()), 13));
        assert_eq!(read([8, 8]).await, Ok(8));
    }
}
