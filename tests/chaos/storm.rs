//! Tests that no acknowledged write is lost when real members are killed with `SIGKILL` at random while clients write,
//! hold leases and watch.

use std::{env, sync::Arc, time::Duration};

use kontiki::wire::etcdserverpb as pb;
use rand::{Rng, SeedableRng, rngs::StdRng, seq::SliceRandom};
use support::wait::{HANG_TIMEOUT, eventually, until};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::{
    clients,
    cluster::{Cluster, Contact, describe, retried},
    record::{Recorder, judge, settings},
    seen::Record,
    verify,
};

const WRITERS: usize = 6;

/// The key that is written last. The watches stop when they see it.
const END: &str = "the end";

fn number(name: &str, default: u64) -> u64 {
    env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_acknowledged_write_is_lost_when_members_are_killed() {
    run_with_kills(0, &[]).await;
}

/// Snapshots are so frequent that killed members often need one from the leader, and restart from their own.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_acknowledged_is_lost_with_snapshots_all_the_time() {
    run_with_kills(1, &["--snapshot-count", "50", "--experimental-snapshot-catchup-entries", "10"]).await;
}

/// Runs one `SIGKILL` test on three members with the server flags `options`, and checks all invariants. `variant` gives
/// each test its own seed and history file.
async fn run_with_kills(variant: u16, options: &[&str]) {
    let seconds = number("KONTIKI_KILL9_SECONDS", 12);
    let seed = number("KONTIKI_KILL9_SEED", 1) + u64::from(variant);
    let recorder = Arc::new(Recorder::from_env("KONTIKI_KILL9_HISTORY", &variant.to_string()));
    let mut cluster = Cluster::new(describe(3, options, None), recorder.clone());
    cluster.start_all();
    cluster.ready().await;
    let contacts = cluster.contacts();
    let roster = published(&cluster).await;

    let record = Arc::new(Record::new(recorder.clone()));
    let (stop, stopped) = watch::channel(false);
    let kept = grant(&record, &contacts[0], 60).await;
    write_once(&record, &contacts[1], "kept", kept).await;
    let mut busy = Vec::new();
    for id in 0..WRITERS {
        let seed = seed.wrapping_mul(1_000) + id as u64;
        busy.push(tokio::spawn(clients::write(id, seed, contacts.clone(), record.clone(), stopped.clone())));
    }
    busy.push(tokio::spawn(clients::abandon(contacts.clone(), record.clone(), stopped.clone())));
    busy.push(tokio::spawn(clients::keep_alive(kept, contacts.clone(), record.clone(), stopped.clone())));
    let watch = |c: &Contact| tokio::spawn(clients::watch_all(c.clone(), recorder.clone(), END));
    let watching: Vec<_> = contacts.iter().map(watch).collect();

    let mut rng = StdRng::seed_from_u64(seed);
    let end = Instant::now() + Duration::from_secs(seconds);
    let mut kills = 0;
    while Instant::now() < end {
        kills += kill_and_restart_some(&mut cluster, &mut rng, &record).await;
    }
    stop.send_replace(true);
    for task in busy {
        timeout(HANG_TIMEOUT, task)
            .await
            .expect("a client ends in time")
            .expect("a client that saw nothing wrong");
    }

    await_lease_expiry(&contacts[0], &record).await;
    let revision = write_once(&record, &contacts[2], END, 0).await;
    let mut watches = Vec::new();
    for task in watching {
        let seen = timeout(HANG_TIMEOUT, task).await.expect("a watch sees the end in time");
        watches.push(seen.expect("a watch that saw nothing wrong"));
    }
    judge(&recorder.finish(settings()));
    let events = verify::same_events(&watches);
    verify::acknowledged_are_there(events, &record);
    verify::abandoned_leases_expired(events, &record);
    verify::ranges_agree(events, &contacts).await;
    assert!(time_to_live(&contacts[1], kept).await > 0, "a lease that was kept alive has ended");
    let hash = verify::same_hash(&cluster, &[0, 1, 2], revision).await;

    // Restart all members, and check again what they recover from disk.
    for at in 0..3 {
        cluster.kill(at).await;
    }
    cluster.start_all();
    cluster.ready().await;
    assert_eq!(verify::same_hash(&cluster, &[0, 1, 2], revision).await, hash);
    assert!(time_to_live(&contacts[1], kept).await > 0, "a lease that was kept alive has ended");
    for at in 0..3 {
        assert_eq!(cluster.member_list(at).await, roster, "the members as {at} lists them");
    }
    cluster.assert_no_panic();
    println!(
        "seed {seed}: {kills} kills in {seconds} s; {} writes acknowledged, {} calls failed, {} reads, {} events, \
         {} leases ended",
        *record.count.borrow(),
        *record.failed.borrow(),
        *record.reads.borrow(),
        events.len(),
        record.abandoned.lock().expect("no client panics with it").len(),
    );
}

/// Waits until every member has published its client URLs, which happens after it starts, and returns the member list.
async fn published(cluster: &Cluster) -> Vec<pb::Member> {
    eventually("not all members publish their client URLs", async || {
        let members = cluster.member_list(0).await;
        if members.iter().all(|m| !m.client_ur_ls.is_empty()) {
            Ok(members)
        } else {
            Err(format!("{members:?}"))
        }
    })
    .await
}

/// Kills one, two or all three members, restarts them, and waits until writes succeed again. Returns the number of
/// members killed.
async fn kill_and_restart_some(cluster: &mut Cluster, rng: &mut StdRng, record: &Record) -> usize {
    let mut victims = vec![0, 1, 2];
    victims.shuffle(rng);
    victims.truncate(match rng.random_range(0..10) {
        0..6 => 1,
        6..8 => 2,
        _ => 3,
    });
    for at in &victims {
        cluster.kill(*at).await;
    }
    // The downtime is part of the fault, so this sleep waits for no condition.
    sleep(Duration::from_millis(rng.random_range(0..1_500))).await;
    for at in &victims {
        cluster.start(*at, &[0, 1, 2], &[]);
    }
    if rng.random_range(0..4) == 0 {
        // Killed again while it starts.
        sleep(Duration::from_millis(rng.random_range(0..300))).await;
        cluster.kill(victims[0]).await;
        cluster.start(victims[0], &[0, 1, 2], &[]);
    }
    cluster.ready().await;
    // The cluster must acknowledge writes again.
    let mut count = record.count.subscribe();
    let goal = *count.borrow() + rng.random_range(1..300);
    let written = timeout(HANG_TIMEOUT, count.wait_for(|n| *n >= goal)).await;
    assert!(written.is_ok(), "no writes get through any more\n{}", cluster.processes.tails());
    victims.len()
}

async fn grant(record: &Record, contact: &Contact, ttl: i64) -> i64 {
    let grant = pb::LeaseGrantRequest { ttl, id: 0 };
    let call = |request| {
        let mut client = contact.lease();
        async move { client.lease_grant(request).await }
    };
    clients::call_until_ok(record, contact, grant, call).await.id
}

async fn time_to_live(contact: &Contact, id: i64) -> i64 {
    let request = pb::LeaseTimeToLiveRequest { id, keys: false };
    retried(|| {
        let mut client = contact.lease();
        async move { client.lease_time_to_live(request).await }
    })
    .await
    .ttl
}

async fn write_once(record: &Record, contact: &Contact, key: &'static str, lease: i64) -> i64 {
    let request = pb::PutRequest { key: key.into(), value: key.into(), lease, ..Default::default() };
    let call = |request| {
        let mut client = contact.kv();
        async move { client.put(request).await }
    };
    let answer = clients::call_until_ok(record, contact, request, call).await;
    answer.header.expect("an answer has a header").revision
}

/// Waits until all leases that no client renews have expired.
async fn await_lease_expiry(contact: &Contact, record: &Record) {
    let keys: Vec<String> =
        record.abandoned.lock().expect("no client panics with it").iter().map(|l| l.key.clone()).collect();
    for key in keys {
        until(&format!("the lease of {key} expires"), async || {
            let request = pb::RangeRequest { key: key.clone().into(), ..Default::default() };
            let answer = retried(|| {
                let mut client = contact.kv();
                let request = request.clone();
                async move { client.range(request).await }
            })
            .await;
            answer.kvs.is_empty()
        })
        .await;
    }
}
