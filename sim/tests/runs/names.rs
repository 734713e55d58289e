//! Tests real members on madsim while their name servers are slow, fail, or change their records.

use kontiki::wire::etcdserverpb as pb;
use sim::{
    base::units::{Address, Micros, peer_url},
    clients::client::Client,
    cluster::simulated::{End, SimCluster, name},
    drivers::{
        AnyHost,
        host::{Host as _, Process},
        madsim_driver::{self, MadsimHost},
    },
    plan::{ClusterSettings, ScenarioOption, USUAL_DISK, link::Link, swarm::Swarm},
    run,
};

type Cluster = SimCluster<AnyHost>;

const SECOND: Micros = 1_000_000;

/// The time that a lookup loses at a name server that is down.
const RESOLVER_TIMEOUT: Micros = 5 * SECOND;

/// The virtual time within which a member must serve, if it can reach its peers.
const RECOVERY_MAX: Micros = 30 * SECOND;

/// Runs `scene` on three members that use names and serve writes. Asserts that it records no failure.
fn play<F>(scene: impl FnOnce(Cluster) -> F + Send + 'static)
where
    F: Future<Output = ()> + Send + 'static,
{
    let usual = Swarm { members: 3, fair_weather: true, ..Swarm::default() }.plan(0).knobs;
    let settings = ClusterSettings {
        tick_ms: 100,
        election_ticks: 10,
        sync: USUAL_DISK,
        link: Link::default(),
        strict_reconfig_check: false,
        ..usual
    };
    madsim_driver::run(0, async {
        let cluster = SimCluster::new(AnyHost::Madsim(MadsimHost::new()), settings, 0, false);
        cluster.net.use_names();
        let (done, ended) = tokio::sync::oneshot::channel();
        let running = cluster.clone();
        let script = async move {
            running.addresses().into_iter().for_each(|member| running.start(member));
            for member in running.addresses() {
                assert!(serves_writes(&running, member).await, "member {member} has not started");
            }
            scene(running).await;
            done.send(()).expect("the test waits");
        };
        // Only the clients' node has an address to call from.
        cluster.host.spawn(Process::SIMULATOR, Box::pin(script));
        ended.await.expect("the scene ends");
        let failures = cluster.failures();
        cluster.end();
        assert_eq!(failures, Vec::<String>::new());
    });
}

/// Returns whether `member` acknowledges a write within [`RECOVERY_MAX`].
async fn serves_writes(cluster: &Cluster, member: Address) -> bool {
    let client = Client::new(cluster.clone(), 1, SECOND);
    let deadline = cluster.host.now() + RECOVERY_MAX;
    while cluster.host.now() < deadline {
        let put = pb::PutRequest { key: "k".into(), ..Default::default() };
        if client.call(member, put).await.reply().is_some() {
            return true;
        }
        cluster.host.sleep(SECOND / 10).await;
    }
    false
}

/// Cuts all links between members until their connections have timed out, so that each member has to dial again.
async fn break_connections(cluster: &Cluster) {
    set_links_cut(cluster, true);
    cluster.host.sleep(20 * SECOND).await;
    set_links_cut(cluster, false);
}

fn set_links_cut(cluster: &Cluster, is_cut: bool) {
    for from in cluster.addresses() {
        for to in cluster.addresses() {
            cluster.net.set_link(from, to, |link| link.cut = is_cut);
        }
    }
}

fn count(cluster: &Cluster, event: &str) -> u64 {
    cluster.probe.counts().get(event).copied().unwrap_or(0)
}

#[test]
fn members_restart_while_lookups_are_slower_than_dials() {
    play(|cluster| async move {
        cluster.net.delay_lookups(RESOLVER_TIMEOUT);
        // No member has a last good answer after this.
        cluster.addresses().into_iter().for_each(|member| cluster.crash(member, End::Kill));
        cluster.addresses().into_iter().for_each(|member| cluster.start(member));
        for member in cluster.addresses() {
            assert!(serves_writes(&cluster, member).await, "member {member}");
        }
    });
}

#[test]
fn member_joins_while_lookups_are_slower_than_its_requests() {
    play(|cluster| async move {
        let client = Client::new(cluster.clone(), 1, 5 * SECOND);
        let add = pb::MemberAddRequest { peer_ur_ls: vec![peer_url(4)], is_learner: false };
        assert!(client.call(1, add).await.reply().is_some());
        cluster.net.delay_lookups(RESOLVER_TIMEOUT);
        cluster.add_slot(4, (1..=4).map(|member| (name(member), vec![peer_url(member)])).collect(), true);
        cluster.start(4);
        assert!(serves_writes(&cluster, 4).await);
    });
}

#[test]
fn dials_of_a_dead_peer_share_their_lookups() {
    play(|cluster| async move {
        cluster.net.delay_lookups(RESOLVER_TIMEOUT);
        cluster.crash(3, End::Kill);
        let before = count(&cluster, "names: lookup");
        cluster.host.sleep(10 * RESOLVER_TIMEOUT).await;
        let lookups = count(&cluster, "names: lookup") - before;
        // Two members, with two peers each, can run ten lookups of a name one after another.
        assert!((1..=40).contains(&lookups), "{lookups} lookups");
    });
}

#[test]
fn members_reconnect_while_all_name_servers_are_down() {
    for delay in [0, 4 * RESOLVER_TIMEOUT] {
        play(move |cluster| async move {
            cluster.net.delay_lookups(delay);
            cluster.net.fail_lookups();
            break_connections(&cluster).await;
            for member in cluster.addresses() {
                assert!(serves_writes(&cluster, member).await, "member {member}");
            }
            assert!(count(&cluster, "names: dial while lookups fail") > 0);
        });
    }
}

#[test]
fn members_follow_names_that_move_while_lookups_are_slow() {
    play(|cluster| async move {
        cluster.net.delay_lookups(RESOLVER_TIMEOUT);
        cluster.addresses().into_iter().for_each(|member| cluster.net.move_machine(member));
        break_connections(&cluster).await;
        for member in cluster.addresses() {
            assert!(serves_writes(&cluster, member).await, "member {member}");
        }
        assert!(count(&cluster, "names: dial of an old address") > 0);
    });
}

#[test]
fn removed_names_are_not_dialled_when_the_name_servers_fail_later() {
    play(|cluster| async move {
        cluster.addresses().into_iter().for_each(|member| cluster.net.remove_name(member));
        break_connections(&cluster).await;
        cluster.net.fail_lookups();
        assert!(!serves_writes(&cluster, 1).await);

        cluster.net.restore_name_servers();
        assert!(serves_writes(&cluster, 1).await);
    });
}

#[test]
fn seeded_runs_dial_through_name_server_faults_without_violations() {
    for seed in 0..30 {
        let mut scenario = Swarm { members: 3, ..Swarm::default() }.tiny(seed);
        scenario.extras.insert(ScenarioOption::NameServerFaults);
        let verdict = run::scenario_on_madsim(&scenario, false);
        assert!(verdict.is_clean(), "seed {seed}: {:?}", verdict.violations);
        if verdict.counts.contains_key("names: dial while lookups fail") {
            return;
        }
    }
    panic!("no member dialled while lookups failed");
}
