//! Generates the random requests that the proxies' clients send. They use only a few keys, ranges and distinct reads,
//! so that clients often repeat each other's requests and exercise the proxy's cache and shared watches.

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use bytes::Bytes;
use kontiki::wire::etcdserverpb::{self as pb, compare::TargetUnion, request_op::Request};

use crate::{base::rng::Rng, history::Call};

/// The leases that the proxies' clients grant get consecutive ids above this value.
const LEASES: i64 = 5_000_000;

/// The kinds of requests that the proxies' clients draw from.
#[derive(Clone, Copy)]
enum Kind {
    Range,
    Put,
    Delete,
    Txn,
    Compact,
    Lease,
}

pub(super) struct Requests {
    rng: Rng,
    /// The keys that the proxies' clients use, in ascending order and without the namespace prefix.
    pub keys: Vec<Bytes>,
    /// The chance in a million that a key range covers just one key.
    single: u32,
    /// The chance in a million that a read is serializable.
    serializable: u32,
    /// The kinds of requests to draw from. A kind is repeated in proportion to its weight.
    kinds: Vec<Kind>,
    reads: Vec<pb::RangeRequest>,
    watched: Vec<(Bytes, Bytes)>,
    /// The newest revision that any client has seen in a proxy's response.
    newest_revision: AtomicI64,
    /// The lease id in the most recently generated grant.
    lease: AtomicI64,
    /// The number of puts generated so far. It is part of each value, which makes the values unique.
    put_count: AtomicI64,
}

impl Requests {
    /// Draws the keys, the mix of requests, and the recurring reads and watch ranges of a run. All keys begin with
    /// `stem`. With `leasing`, most reads are linearizable reads of a single key.
    pub fn draw(rng: Rng, stem: &str, leasing: bool) -> Self {
        let endings = &["0", "1", "1\0", "2", "3"][..rng.between(2, 5) as usize];
        let mut kinds = vec![Kind::Range; rng.between(4, 12) as usize];
        kinds.extend([Kind::Put; 2]);
        for kind in [Kind::Put, Kind::Delete, Kind::Txn, Kind::Txn, Kind::Compact, Kind::Lease, Kind::Lease] {
            kinds.extend(std::iter::repeat_n(kind, rng.below(3) as usize));
        }
        let mut requests = Self {
            keys: endings.iter().map(|ending| format!("{stem}{ending}").into()).collect(),
            single: if leasing { 850_000 } else { 500_000 },
            serializable: if leasing { 200_000 } else { 700_000 },
            kinds,
            reads: Vec::new(),
            watched: Vec::new(),
            newest_revision: AtomicI64::new(1),
            lease: AtomicI64::new(LEASES),
            put_count: AtomicI64::new(0),
            rng: rng.clone(),
        };
        requests.reads = (0..rng.log_between(1, 4)).map(|_| requests.plain_read()).collect();
        requests.watched = (0..rng.log_between(1, 3)).map(|_| requests.span()).collect();
        requests
    }

    pub fn saw(&self, revision: i64) {
        self.newest_revision.fetch_max(revision, Relaxed);
    }

    pub fn key(&self) -> Bytes {
        // One key is hot.
        if self.rng.chance(400_000) {
            return self.keys[1].clone();
        }
        self.rng.pick(&self.keys).clone()
    }

    /// Draws a `(key, range_end)` pair that covers at least one of the workload's keys.
    fn span(&self) -> (Bytes, Bytes) {
        let one = self.key();
        let other = self.key();
        let all = Bytes::from_static(&[0]);
        match (self.rng.chance(self.single), self.rng.below(4)) {
            (true, _) => (one, Bytes::new()),
            (false, 0) => (all.clone(), all),
            (false, 1) => (one, all),
            _ if one == other => (one.clone(), [&one[..], b"~"].concat().into()),
            _ => (one.clone().min(other.clone()), one.max(other)),
        }
    }

    /// Draws one of the last 12 revisions, counted from the newest that a client has seen.
    fn draw_recent_revision(&self) -> i64 {
        (self.newest_revision.load(Relaxed) + 1 - self.rng.log_between(1, 12) as i64).max(1)
    }

    /// Returns the id of the newest lease, or sometimes of the one before it.
    pub fn lease(&self) -> i64 {
        self.lease.load(Relaxed) - i64::from(self.rng.chance(300_000))
    }

    pub fn call(&self) -> Call {
        let rng = &self.rng;
        match rng.pick(&self.kinds) {
            Kind::Range => self.read().into(),
            Kind::Put => self.put(self.key()).into(),
            Kind::Delete => self.delete().into(),
            Kind::Txn => self.txn(true).into(),
            Kind::Compact => {
                pb::CompactionRequest { revision: self.draw_recent_revision(), physical: false }.into()
            }
            Kind::Lease => match rng.below(10) {
                0 | 1 => self.grant().into(),
                2 => pb::LeaseRevokeRequest { id: self.lease() }.into(),
                3 | 4 => pb::LeaseTimeToLiveRequest { id: self.lease(), keys: true }.into(),
                5 if rng.chance(300_000) => pb::LeaseLeasesRequest {}.into(),
                _ => pb::LeaseKeepAliveRequest { id: self.lease() }.into(),
            },
        }
    }

    /// Changes `call` to use request options that [`Self::call`] seldom or never sets, such as sorting or
    /// `ignore_value`.
    pub fn vary(&self, call: &mut Call) {
        match call {
            Call::Range(range) => self.vary_range(range),
            Call::Put(put) => self.vary_put(put),
            Call::Txn(txn) => self.vary_txn(txn),
            Call::Compact(compact) => compact.physical = true,
            Call::LeaseTimeToLive(lease) => lease.keys = false,
            _ => {}
        }
    }

    fn vary_range(&self, range: &mut pb::RangeRequest) {
        range.sort_order = self.rng.below(3) as i32;
        range.sort_target = self.rng.below(5) as i32;
        for option in 0..9 {
            if !self.rng.chance(200_000) {
                continue;
            }
            match option {
                0 => range.revision = self.draw_recent_revision(),
                1 => range.min_create_revision = self.draw_recent_revision(),
                2 => range.serializable = true,
                3 => range.limit = self.rng.between(1, 2) as i64,
                4 => range.keys_only = true,
                5 => range.count_only = true,
                6 => range.min_mod_revision = self.draw_recent_revision(),
                7 => range.max_mod_revision = self.draw_recent_revision(),
                _ => range.max_create_revision = self.draw_recent_revision(),
            }
        }
    }

    fn vary_put(&self, put: &mut pb::PutRequest) {
        if self.rng.chance(400_000) {
            put.ignore_value = true;
            put.value = Bytes::new();
        }
        if self.rng.chance(400_000) {
            put.ignore_lease = true;
            put.lease = 0;
        }
    }

    fn vary_txn(&self, txn: &mut pb::TxnRequest) {
        for op in txn.success.iter_mut().chain(&mut txn.failure).filter_map(|op| op.request.as_mut()) {
            match op {
                Request::RequestRange(range) => self.vary_range(range),
                Request::RequestPut(put) => self.vary_put(put),
                Request::RequestTxn(nested) => self.vary_txn(nested),
                Request::RequestDeleteRange(_) => {}
            }
        }
    }

    pub fn grant(&self) -> pb::LeaseGrantRequest {
        pb::LeaseGrantRequest {
            id: self.lease.fetch_add(1, Relaxed) + 1,
            ttl: self.rng.log_between(1, 3) as i64,
        }
    }

    /// Draws a range request that shows the effect of `call`: a read of a put's key, or of the revision just below a
    /// compaction. For other calls it is an ordinary read.
    pub fn read_of(&self, call: &Call) -> pb::RangeRequest {
        let read = self.read();
        match call {
            Call::Put(put) => pb::RangeRequest { key: put.key.clone(), range_end: Bytes::new(), ..read },
            Call::Compact(compact) => pb::RangeRequest { revision: compact.revision - 1, ..read },
            _ => read,
        }
    }

    fn plain_read(&self) -> pb::RangeRequest {
        let (key, range_end) = self.span();
        // A negative revision also means the current one.
        pb::RangeRequest {
            key,
            range_end,
            revision: -i64::from(self.rng.chance(100_000)),
            ..Default::default()
        }
    }

    /// Draws one of the run's few recurring range requests, sometimes with one option changed. That tests whether the
    /// proxy's cache tells similar requests apart.
    fn read(&self) -> pb::RangeRequest {
        let mut read = self.rng.pick(&self.reads).clone();
        read.serializable = self.rng.chance(self.serializable);
        // Rounded down, so that the same past revision is read for a while.
        let past = (self.newest_revision.load(Relaxed) / 8 * 8).max(1);
        match self.rng.below(40) {
            0..5 => read.revision = past,
            5 => read.limit = 1,
            6 => read.keys_only = true,
            7 => read.count_only = true,
            8 => read.sort_order = pb::range_request::SortOrder::Descend as i32,
            9 => read.min_mod_revision = self.draw_recent_revision(),
            10 => read.max_mod_revision = self.draw_recent_revision(),
            11 => read.min_create_revision = self.draw_recent_revision(),
            12 => read.max_create_revision = self.draw_recent_revision(),
            _ => {}
        }
        read
    }

    pub fn put(&self, key: Bytes) -> pb::PutRequest {
        let rng = &self.rng;
        let number = self.put_count.fetch_add(1, Relaxed);
        let value = format!("proxied {number}{}", ".".repeat(rng.log_between(1, 40) as usize)).into();
        let lease = if rng.chance(200_000) && self.lease() > LEASES { self.lease() } else { 0 };
        pb::PutRequest { key, value, lease, prev_kv: rng.chance(300_000), ..Default::default() }
    }

    fn delete(&self) -> pb::DeleteRangeRequest {
        let (key, range_end) = self.span();
        pb::DeleteRangeRequest { key, range_end, prev_kv: self.rng.chance(400_000) }
    }

    fn compare(&self) -> pb::Compare {
        let (key, range_end) = self.span();
        let target = self.rng.below(5) as i32;
        let union = match target {
            0 => TargetUnion::Version(self.rng.below(3) as i64),
            1 => TargetUnion::CreateRevision(self.draw_recent_revision()),
            2 => TargetUnion::ModRevision(self.draw_recent_revision()),
            3 => TargetUnion::Value("proxied 3".into()),
            _ => TargetUnion::Lease(0),
        };
        pb::Compare { result: self.rng.below(4) as i32, target, key, range_end, target_union: Some(union) }
    }

    fn txn(&self, may_nest: bool) -> pb::TxnRequest {
        let rng = &self.rng;

        let only_reads = rng.chance(400_000);
        let writes_all = rng.chance(150_000);
        let compare = (0..rng.below(3)).map(|_| self.compare()).collect();
        if writes_all {
            return pb::TxnRequest { compare, success: self.put_all(), failure: self.put_all() };
        }
        let success = (0..rng.below(3)).map(|_| self.txn_op(may_nest, only_reads)).collect();
        let failure = (0..rng.below(3)).map(|_| self.txn_op(may_nest, only_reads)).collect();
        pb::TxnRequest { compare, success, failure }
    }

    /// Draws a branch of a transaction that puts each key.
    fn put_all(&self) -> Vec<pb::RequestOp> {
        let puts = self.keys.iter().map(|key| self.put(key.clone()));
        puts.map(|put| pb::RequestOp { request: Some(Request::RequestPut(put)) }).collect()
    }

    /// Draws one operation of a transaction.
    fn txn_op(&self, may_nest: bool, only_reads: bool) -> pb::RequestOp {
        let kinds = if may_nest { 7 } else { 6 };
        let request = match self.rng.below(kinds) {
            kind if only_reads || kind < 2 => Request::RequestRange(self.plain_read()),
            2..5 => Request::RequestPut(self.put(self.key())),
            5 => Request::RequestDeleteRange(self.delete()),
            _ => Request::RequestTxn(self.txn(false)),
        };
        pb::RequestOp { request: Some(request) }
    }

    /// Draws a subset of the two watch filters, `NOPUT` and `NODELETE`.
    fn watch_filters(&self) -> Vec<i32> {
        let mut filters = Vec::new();
        for filter in 0..2 {
            if self.rng.chance(150_000) {
                filters.push(filter);
            }
        }
        filters
    }

    pub fn watch(&self) -> pb::WatchCreateRequest {
        let rng = &self.rng;
        let (key, range_end) = rng.pick(&self.watched).clone();
        let mut create = pb::WatchCreateRequest {
            key,
            range_end,
            progress_notify: rng.chance(400_000),
            prev_kv: rng.chance(500_000),
            filters: self.watch_filters(),
            watch_id: if rng.chance(250_000) { rng.between(1, 4) as i64 } else { 0 },
            ..Default::default()
        };
        match rng.below(40) {
            0..14 => create.start_revision = self.draw_recent_revision(),
            14..20 => {
                create.start_revision = self.newest_revision.load(Relaxed) + rng.log_between(1, 20) as i64
            }
            20 | 21 => create.start_revision = 1,
            22 => create.start_revision = -1,
            // The range ends before it begins.
            23 => {
                create.key = self.keys[1].clone();
                create.range_end = self.keys[0].clone();
            }
            24 => {
                create.key = Bytes::new();
                create.range_end = Bytes::from_static(&[0]);
            }
            _ => {}
        }
        create
    }
}
