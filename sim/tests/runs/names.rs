//! Tests real members on madsim while their name servers are slow, fail, or change their records.

use kontiki::wire::etcdserverpb as pb;
use sim::{
    base::units::{Address, Micros, peer_url},
    clients::client::Client,
    cluster::world::{End, World, name},
    drivers::{
        AnyHost,
        host::{Host as _, Process},
        whole::{self, MadsimHost},
    },
    plan::{ClusterSettings, ScenarioOption, USUAL_DISK, link::Link, swarm::Swarm},
    run,
};

type Cluster = World<AnyHost>;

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
    whole::run(0, async {
        let world = World::new(AnyHost::Madsim(MadsimHost::new()), settings, 0, false);
        world.net.use_names();
        let (done, ended) = tokio::sync::oneshot::channel();
        let cluster = world.clone();
        let script = async move {
            cluster.addresses().into_iter().for_each(|member| cluster.start(member));
            for member in cluster.addresses() {
                assert!(serves_writes(&cluster, member).await, "member {member} has not started");
            }
            scene(cluster).await;
            done.send(()).expect("the test waits");
        };
        // Only the clients' node has an address to call from.
        world.host.spawn(Process::WORLD, Box::pin(script));
        ended.await.expect("the scene ends");
        let failures = world.failures();
        world.end();
        assert_eq!(failures, Vec::<String>::new());
    });
}

/// Returns whether `member` acknowledges a write within [`RECOVERY_MAX`].
async fn serves_writes(world: &Cluster, member: Address) -> bool {
    let client = Client::new(world.clone(), 1, SECOND);
    let deadline = world.host.now() + RECOVERY_MAX;
    while world.host.now() < deadline {
        let put = pb::PutRequest { key: "k".into(), ..Default::default() };
        if client.call(member, put).await.reply().is_some() {
            return true;
        }
        world.host.sleep(SECOND / 10).await;
    }
    false
}

/// Cuts all links between members until their connections have timed out, so that each member has to dial again.
async fn break_connections(world: &Cluster) {
    set_links_cut(world, true);
    world.host.sleep(20 * SECOND).await;
    set_links_cut(world, false);
}

fn set_links_cut(world: &Cluster, is_cut: bool) {
    for from in world.addresses() {
        for to in world.addresses() {
            world.net.set_link(from, to, |link| link.cut = is_cut);
        }
    }
}

fn count(world: &Cluster, event: &str) -> u64 {
    world.probe.counts().get(event).copied().unwrap_or(0)
}

#[test]
fn members_restart_while_lookups_are_slower_than_dials() {
    play(|world| async move {
        world.net.delay_lookups(RESOLVER_TIMEOUT);
        // No member has a last good answer after this.
        world.addresses().into_iter().for_each(|member| world.crash(member, End::Kill));
        world.addresses().into_iter().for_each(|member| world.start(member));
        for member in world.addresses() {
            assert!(serves_writes(&world, member).await, "member {member}");
        }
    });
}

#[test]
fn member_joins_while_lookups_are_slower_than_its_requests() {
    play(|world| async move {
        let client = Client::new(world.clone(), 1, 5 * SECOND);
        let add = pb::MemberAddRequest { peer_ur_ls: vec![peer_url(4)], is_learner: false };
        assert!(client.call(1, add).await.reply().is_some());
        world.net.delay_lookups(RESOLVER_TIMEOUT);
        world.add_slot(4, (1..=4).map(|member| (name(member), vec![peer_url(member)])).collect(), true);
        world.start(4);
        assert!(serves_writes(&world, 4).await);
    });
}

#[test]
fn dials_of_a_dead_peer_share_their_lookups() {
    play(|world| async move {
        world.net.delay_lookups(RESOLVER_TIMEOUT);
        world.crash(3, End::Kill);
        let before = count(&world, "names: lookup");
        world.host.sleep(10 * RESOLVER_TIMEOUT).await;
        let lookups = count(&world, "names: lookup") - before;
        // Two members, with two peers each, can run ten lookups of a name one after another.
        assert!((1..=40).contains(&lookups), "{lookups} lookups");
    });
}

#[test]
fn members_reconnect_while_all_name_servers_are_down() {
    for delay in [0, 4 * RESOLVER_TIMEOUT] {
        play(move |world| async move {
            world.net.delay_lookups(delay);
            world.net.fail_lookups();
            break_connections(&world).await;
            for member in world.addresses() {
                assert!(serves_writes(&world, member).await, "member {member}");
            }
            assert!(count(&world, "names: dial while lookups fail") > 0);
        });
    }
}

#[test]
fn members_follow_names_that_move_while_lookups_are_slow() {
    play(|world| async move {
        world.net.delay_lookups(RESOLVER_TIMEOUT);
        world.addresses().into_iter().for_each(|member| world.net.move_machine(member));
        break_connections(&world).await;
        for member in world.addresses() {
            assert!(serves_writes(&world, member).await, "member {member}");
        }
        assert!(count(&world, "names: dial of an old address") > 0);
    });
}

#[test]
fn removed_names_are_not_dialled_when_the_name_servers_fail_later() {
    play(|world| async move {
        world.addresses().into_iter().for_each(|member| world.net.remove_name(member));
        break_connections(&world).await;
        world.net.fail_lookups();
        assert!(!serves_writes(&world, 1).await);

        world.net.restore_name_servers();
        assert!(serves_writes(&world, 1).await);
    });
}

#[test]
fn seeded_runs_dial_through_name_server_faults_without_violations() {
    for seed in 0..30 {
        let mut scenario = Swarm { members: 3, ..Swarm::default() }.tiny(seed);
        scenario.extras.insert(ScenarioOption::NameServerFaults);
        let verdict = run::whole_scenario(&scenario, false);
        assert!(verdict.is_clean(), "seed {seed}: {:?}", verdict.violations);
        if verdict.counts.contains_key("names: dial while lookups fail") {
            return;
        }
    }
    panic!("no member dialled while lookups failed");
}
