//! Runs real members in private network namespaces under kills, pauses, partitions and slow links, and checks the
//! clients' history with the simulator's oracles.
//!
//! `make chaos MINUTES=5 MEMBERS=5 SEED=7` starts a long run. With `ETCD=/path/to/etcd` it runs against etcd, as a
//! control. The same seed selects the same faults and requests, but their timing differs on real clocks. The loopback
//! variant needs neither root nor iproute2, and only kills and pauses processes.

use std::{env, sync::Arc, time::Duration};

use bytes::Bytes;
use kontiki::wire::etcdserverpb as pb;
use rand::{Rng, SeedableRng, rngs::StdRng};
use support::wait::HANG_TIMEOUT;
use tokio::{
    runtime,
    sync::watch,
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};

use super::{
    clients::{self, caller},
    cluster::{Cluster, Contact, describe, has_flag},
    doctor,
    faults::Nemesis,
    look::Watcher,
    net::Net,
    record::{Caller, Recorder, judge, settings},
    seen::Record,
    verify,
    work::Worker,
};
use judge::history::{History, Micros, Settings};

/// The key that is written last. The watches of all keys stop when they see it.
const END: &str = "the end";

/// The timeout of a client's request. It is shorter than many of the injected faults.
const CLIENT_TIMEOUT: Duration = Duration::from_millis(2_500);

/// The request timeout of a client that is pinned to one member. It outlasts the longest fault.
const PINNED_CLIENT_TIMEOUT: Duration = Duration::from_secs(8);

/// The parameters of one chaos run.
struct Chaos {
    seconds: u64,
    /// How many seconds the clients keep working after the last fault.
    liveness_seconds: u64,
    seed: u64,
    members: usize,
}

fn number(name: &str, default: u64) -> u64 {
    env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

#[test]
#[ignore = "needs root, ip and tc"]
fn chaos() {
    let chaos = Chaos {
        seconds: number("KONTIKI_CHAOS_SECONDS", 10),
        liveness_seconds: number("KONTIKI_CHAOS_CALM", 1),
        seed: number("KONTIKI_CHAOS_SEED", 3),
        members: usize::try_from(number("KONTIKI_CHAOS_MEMBERS", 3)).expect("a few members"),
    };
    let history = chaos.run();
    judge(&history);
    doctor::try_all(&history);
}

/// The chaos run without network namespaces, so the only faults are kills and pauses.
#[test]
fn history_passes_the_oracles_under_kills_and_pauses_on_loopback() {
    let chaos = Chaos { seconds: 6, liveness_seconds: 1, seed: number("KONTIKI_CHAOS_SEED", 1), members: 3 };
    judge(&chaos.on(None));
}

impl Chaos {
    /// Runs the test in private network namespaces, and returns the clients' history.
    fn run(&self) -> History {
        let net = Net::new(self.members).unwrap_or_else(|why| panic!("no network of our own: {why}"));
        if net.netem {
            println!("a network of namespaces; tc's netem delays and loses");
        } else {
            println!("a network of namespaces; this kernel has no netem: bad lines are htb's");
        }
        self.on(Some(Arc::new(net)))
    }

    fn on(&self, net: Option<Arc<Net>>) -> History {
        let mut rng = StdRng::seed_from_u64(self.seed);
        let options = options(&mut rng);
        let options: Vec<&str> = options.iter().map(String::as_str).collect();
        println!("seed {}, {} members: {}", self.seed, self.members, options.join(" "));
        // Ports are reserved in the namespace that the other tests run in.
        let members = describe(self.members, &options, net.as_deref());
        let hub = net.clone();
        let enter = move || {
            if let Some(net) = &hub {
                net.enter().expect("a thread can move to a namespace of ours");
            }
        };
        enter();
        let mut builder = runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(2).enable_all().on_thread_start(enter).build();
        runtime.expect("a runtime can be made").block_on(self.run_faults(members, net))
    }

    /// Spawns the clients (writers, lease holders, lockers, pinned readers and watchers), which run until `stop` is
    /// set.
    fn work(
        &self,
        contacts: &[Contact],
        recorder: &Arc<Recorder>,
        stop: &watch::Receiver<bool>,
    ) -> Vec<JoinHandle<()>> {
        const WRITERS: u32 = 8;
        const TENANTS: u32 = 6;
        const LOCKERS: u32 = 3;
        const BROWSERS: u32 = 4;
        let seed = |number: u32| StdRng::seed_from_u64(self.seed.wrapping_mul(1_000) + u64::from(number));
        let worker = |number: u32| {
            let caller = Caller { recorder: recorder.clone(), number, call_timeout: CLIENT_TIMEOUT };
            Worker::new(caller, contacts.to_vec(), seed(number), stop.clone())
        };
        let watcher = |number: u32| Watcher {
            number,
            recorder: recorder.clone(),
            rng: seed(number),
            requests_progress: number.is_multiple_of(2) && env::var("KONTIKI_CHAOS_NO_PROGRESS").is_err(),
        };
        let mut tasks = Vec::new();
        for number in 0..WRITERS {
            tasks.push(tokio::spawn(worker(number).work()));
        }
        for number in 20..20 + TENANTS {
            tasks.push(tokio::spawn(worker(number).use_leases()));
        }
        for number in 40..40 + LOCKERS {
            tasks.push(tokio::spawn(worker(number).lock()));
        }
        for contact in contacts.iter().chain(contacts) {
            let mut worker = worker(100 + tasks.len() as u32);
            worker.caller.call_timeout = PINNED_CLIENT_TIMEOUT;
            tasks.push(tokio::spawn(worker.read_pinned(contact.clone())));
        }
        for number in 60..60 + BROWSERS {
            tasks.push(tokio::spawn(watcher(number).watch_randomly(contacts.to_vec(), stop.clone())));
        }
        tasks
    }

    async fn run_faults(&self, members: support::cluster::Cluster, net: Option<Arc<Net>>) -> History {
        let recorder = Arc::new(Recorder::from_env("KONTIKI_CHAOS_HISTORY", &format!("seed{}", self.seed)));
        let mut cluster = Cluster::new(members, recorder.clone());
        cluster.start_all();
        cluster.ready().await;
        let contacts = cluster.contacts();
        let (stop, stopped) = watch::channel(false);
        let tasks = self.work(&contacts, &recorder, &stopped);
        let witness = |contact: &Contact| {
            let number = 80 + contact.number();
            let rng = StdRng::seed_from_u64(u64::from(number));
            let watcher = Watcher { number, recorder: recorder.clone(), rng, requests_progress: false };
            tokio::spawn(watcher.witness(contact.clone(), END))
        };
        let witnesses: Vec<_> = contacts.iter().map(witness).collect();

        let mut nemesis = Nemesis::new(self.seed, net, self.members, Duration::from_secs(self.seconds) / 4);
        let until = Instant::now() + Duration::from_secs(self.seconds);
        let interrupted = tokio::signal::ctrl_c();
        tokio::pin!(interrupted);
        while Instant::now() < until && timeout(Duration::ZERO, &mut interrupted).await.is_err() {
            nemesis.round(&mut cluster, &contacts).await;
        }
        cluster.ready().await;
        let calm_from = recorder.now();
        sleep(Duration::from_secs(self.liveness_seconds)).await;
        stop.send_replace(true);
        for task in tasks.into_iter() {
            timeout(HANG_TIMEOUT, task)
                .await
                .expect("a client ends in time")
                .expect("a client that did not panic");
        }
        let record = Record::new(recorder.clone());
        let revision = final_requests(&record, &contacts).await;
        for task in witnesses {
            timeout(HANG_TIMEOUT, task)
                .await
                .expect("a watch sees the end in time")
                .expect("it did not panic");
        }
        let members: Vec<usize> = (0..self.members).collect();
        verify::same_hash(&cluster, &members, revision).await;
        cluster.assert_no_panic();
        println!("faults: {:?}, {} of them at the leader", nemesis.counts, nemesis.leaders);
        let settle_max = Micros::from_secs(10);
        recorder.finish(Settings { calm_from: Some(calm_from), settle_max, ..settings() })
    }
}

/// Picks random server flags for the members: Raft timing, snapshot interval and catch-up entries.
fn options(rng: &mut StdRng) -> Vec<String> {
    let (heartbeat, election) = if rng.random_bool(0.5) { (100, 1_000) } else { (50, 500) };
    let (count, kept) =
        *[(10_000, 5_000), (500, 100), (60, 20)].get(rng.random_range(0..3_usize)).expect("one of three");
    let mut options = vec![
        format!("--heartbeat-interval={heartbeat}"),
        format!("--election-timeout={election}"),
        format!("--snapshot-count={count}"),
    ];
    let catch_up = "--snapshot-catchup-entries";
    options.extend(has_flag(catch_up).then(|| format!("{catch_up}={kept}")));
    options
}

/// Reads all keys and lists the leases at each member, then writes the key `END`, which stops the watches. Returns the
/// revision of that write.
async fn final_requests(record: &Record, contacts: &[Contact]) -> i64 {
    let all = Bytes::from_static(b"\0");
    for serializable in [false, true] {
        for contact in contacts {
            let request = pb::RangeRequest {
                key: all.clone(),
                range_end: all.clone(),
                serializable,
                ..Default::default()
            };
            let call = |request| {
                let mut client = contact.kv();
                async move { client.range(request).await }
            };
            clients::call_until_ok(record, contact, request, call).await;
            let leases = pb::LeaseLeasesRequest {};
            caller(record, 0).call(contact, leases, contact.lease().lease_leases(leases)).await;
        }
    }
    let request = pb::PutRequest { key: END.into(), value: END.into(), ..Default::default() };
    let contact = &contacts[0];
    let call = |request| {
        let mut client = contact.kv();
        async move { client.put(request).await }
    };
    let answer = clients::call_until_ok(record, contact, request, call).await;
    answer.header.expect("an answer has a header").revision
}
