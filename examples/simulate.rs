//! Tests an application against a cluster of three members in madsim, with a partition.
//!
//! The application hands out ticket numbers, and promises never to hand one out twice. Three copies of it run while the
//! leader is cut off from the other members. Each seed is another schedule, and the same seed is the same run.
//!
//! ```sh
//! RUSTFLAGS="--cfg madsim" MADSIM_TEST_SEED=0 MADSIM_TEST_NUM=10 cargo run --example simulate
//! ```

/// The application. It knows nothing of the simulation, and runs unchanged against a real cluster.
#[cfg_attr(not(madsim), allow(dead_code))]
mod tickets {
    use std::{error::Error, time::Duration};

    use kontiki::embed::{
        Client,
        pb::{self, compare, request_op},
    };
    use tokio::time::{sleep, timeout};

    const KEY: &str = "tickets/last";

    /// Takes the next ticket. It tries the members in turn, from `first`, until one succeeds.
    pub async fn take(members: &[Client], first: usize) -> u64 {
        let mut member = first;
        loop {
            match timeout(Duration::from_secs(1), try_take(&members[member % members.len()])).await {
                Ok(Ok(Some(ticket))) => return ticket,
                Ok(Ok(None)) => {}
                // The write may have happened. Its ticket is then skipped, which the promise allows.
                Ok(Err(_)) | Err(_) => member += 1,
            }
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Increments the counter with a compare-and-swap. None if another copy was faster.
    async fn try_take(client: &Client) -> Result<Option<u64>, Box<dyn Error + Send + Sync>> {
        let (last, version) = match client.get(KEY).await? {
            Some(found) => (str::from_utf8(&found.value)?.parse::<u64>()?, found.version),
            None => (0, 0),
        };
        let unchanged = pb::Compare {
            key: KEY.into(),
            result: compare::CompareResult::Equal.into(),
            target: compare::CompareTarget::Version.into(),
            target_union: Some(compare::TargetUnion::Version(version)),
            ..Default::default()
        };
        let put =
            pb::PutRequest { key: KEY.into(), value: (last + 1).to_string().into(), ..Default::default() };
        let put = pb::RequestOp { request: Some(request_op::Request::RequestPut(put)) };
        let txn = pb::TxnRequest { compare: vec![unchanged], success: vec![put], failure: vec![] };
        Ok(client.kv().txn(txn).await?.into_inner().succeeded.then_some(last + 1))
    }
}

#[cfg(madsim)]
#[madsim::main]
async fn main() {
    use std::{collections::BTreeSet, time::Duration};

    use kontiki::embed::sim::Cluster;
    use madsim::{runtime::Handle, time::sleep};

    const TICKETS_EACH: usize = 30;

    let cluster = Cluster::start(3);
    let old_leader = cluster.leader().await;

    let start_copy = |n: u8| {
        let members: Vec<_> = (0..3).map(|member| cluster.client(member)).collect();
        let node = Handle::current().create_node().ip([10, 0, 0, n + 1].into()).build();
        node.spawn(async move {
            let mut taken = Vec::new();
            for _ in 0..TICKETS_EACH {
                taken.push(tickets::take(&members, n.into()).await);
                sleep(Duration::from_millis(300)).await;
            }
            taken
        })
    };
    let copies = [0, 1, 2].map(start_copy);

    sleep(Duration::from_secs(2)).await;
    cluster.partition(&[old_leader]);
    sleep(Duration::from_secs(5)).await;
    let new_leader = cluster.leader().await;
    assert_ne!(new_leader, old_leader);
    cluster.heal();

    let mut tickets = BTreeSet::new();
    for copy in copies {
        for ticket in copy.await.expect("the application was killed") {
            assert!(tickets.insert(ticket), "ticket {ticket} was handed out twice");
        }
    }
    let (seed, last) = (Handle::current().seed(), tickets.last().expect("no ticket was taken"));
    println!(
        "seed {seed}: leader {old_leader}, then {new_leader}; {} unique tickets up to {last}",
        tickets.len()
    );
}

#[cfg(not(madsim))]
fn main() -> Result<(), &'static str> {
    Err("this example needs the simulator: build it with RUSTFLAGS=\"--cfg madsim\"")
}
