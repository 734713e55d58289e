//! Tests the oracles for leases, locks and elections on hand-written histories. They must accept correct behaviour, and
//! report leases that expire early or never, wrong TTLs, and locks with two holders.

use kontiki::{
    error::Refusal,
    wire::{etcdserverpb as pb, v3electionpb as electionpb, v3lockpb as lockpb},
};
use sim::{
    check::{
        kv::{claims::Timeline, linear},
        lease, locks,
    },
    history::{Fact, Held, HeldKind, MessageFact, Micros},
};

use crate::histories::*;

const SECOND: u64 = 1_000_000;

fn grant(id: i64, ttl: i64) -> pb::LeaseGrantRequest {
    pb::LeaseGrantRequest { id, ttl }
}

fn granted(id: i64, ttl: i64) -> pb::LeaseGrantResponse {
    pb::LeaseGrantResponse { header: header(1), id, ttl, error: String::new() }
}

fn renew(id: i64) -> pb::LeaseKeepAliveRequest {
    pb::LeaseKeepAliveRequest { id }
}

fn renewed(id: i64, ttl: i64) -> pb::LeaseKeepAliveResponse {
    pb::LeaseKeepAliveResponse { header: header(2), id, ttl }
}

fn revoke(id: i64) -> pb::LeaseRevokeRequest {
    pb::LeaseRevokeRequest { id }
}

fn revoked(revision: i64) -> pb::LeaseRevokeResponse {
    pb::LeaseRevokeResponse { header: header(revision) }
}

/// Returns a history in which lease 7 is granted at time 0 with a TTL of 10 s, gets the key `a`, and is renewed at 5 s.
fn builder() -> HistoryBuilder {
    let mut builder = HistoryBuilder::new();
    builder.ok((0, 10), grant(7, 10), granted(7, 10)).ok((20, 30), leased("a", "1", 7), done_put(2)).ok(
        (5 * SECOND, 5 * SECOND + 10),
        renew(7),
        renewed(7, 10),
    );
    builder
}

/// Appends a read at the time `at`, which finds that the key `a` has been deleted.
fn gone(builder: &mut HistoryBuilder, at: u64) {
    builder.ok((at, at + 10), get("a"), found(3, vec![]));
}

#[test]
fn correct_lease_histories_pass() {
    right(&builder());
    let mut ended = builder();
    gone(&mut ended, 15 * SECOND);
    ended
        .ok((16 * SECOND, 16 * SECOND + 1), renew(7), renewed(7, 0))
        .refused((16 * SECOND, 16 * SECOND + 1), leased("a", "2", 7), Refusal::LeaseNotFound)
        .refused((16 * SECOND, 16 * SECOND + 1), revoke(7), Refusal::LeaseNotFound)
        .ok(
            (17 * SECOND, 17 * SECOND + 1),
            grant(7, 10),
            pb::LeaseGrantResponse { header: header(3), ..granted(7, 10) },
        )
        .ok((18 * SECOND, 18 * SECOND + 1), leased("a", "2", 7), done_put(4));
    right(&ended);
    let mut by_hand = builder();
    by_hand.ok((6 * SECOND, 6 * SECOND + 1), revoke(7), revoked(3));
    gone(&mut by_hand, 7 * SECOND);
    right(&by_hand);
    let mut perhaps = builder();
    perhaps.open(6 * SECOND, revoke(7));
    gone(&mut perhaps, 7 * SECOND);
    right(&perhaps);
    let mut moved = builder();
    moved
        .ok((6 * SECOND, 6 * SECOND + 1), put("a", "2"), done_put(3))
        .ok((6 * SECOND + 2, 6 * SECOND + 3), revoke(7), revoked(3))
        .ok((7 * SECOND, 7 * SECOND + 1), get("a"), found(3, vec![kv("a", "2", (2, 3, 2))]));
    right(&moved);
}

#[test]
fn early_lease_expiry_is_a_violation() {
    let mut early = builder();
    gone(&mut early, 14 * SECOND);
    wrong(&early, "lease/early", "lease 7 ended at revision 3");
    early.history.settings.clock_drift_ppm = 200_000;
    right(&early);
    let mut unrenewed = builder();
    unrenewed.history.ops.pop();
    gone(&mut unrenewed, 10 * SECOND);
    right(&unrenewed);
    let mut asked = builder();
    asked.ok((14 * SECOND, 14 * SECOND + 10), renew(7), renewed(7, 0));
    wrong(&asked, "lease/early", "found no lease");
    let mut written = builder();
    written.refused((14 * SECOND, 14 * SECOND + 10), leased("b", "", 7), Refusal::LeaseNotFound);
    wrong(&written, "lease/early", "found no lease");
    let mut again = builder();
    let answer = pb::LeaseGrantResponse { header: header(2), ..granted(7, 10) };
    again.ok((14 * SECOND, 14 * SECOND + 10), grant(7, 10), answer);
    wrong(&again, "lease/early", "had given it");
}

#[test]
fn unanswered_deletion_explains_only_one_missing_key() {
    let mut builder = HistoryBuilder::new();
    builder.open(0, delete("a"));
    // Three 10 s leases own the key in turn, and each time the key disappears at once.
    for turn in 0..3 {
        let at = 100 * turn as u64;
        let lease = 7 + turn;
        let revision = 1 + 2 * turn;
        let answer = pb::LeaseGrantResponse { header: header(revision), ..granted(lease, 10) };
        builder
            .ok((at + 10, at + 20), grant(lease, 10), answer)
            .ok((at + 30, at + 40), leased("a", "1", lease), done_put(revision + 1))
            .ok((at + 50, at + 60), get("a"), found(revision + 2, vec![]));
    }
    wrong(&builder, "lease/early", "ended at revision");
    builder.open(1, delete("a")).open(2, delete("a"));
    right(&builder);
}

#[test]
fn renewal_response_for_another_lease_is_a_violation() {
    let mut builder = builder();
    builder.ok((6 * SECOND, 6 * SECOND + 1), renew(7), renewed(8, 10));
    wrong(&builder, "lease/order", "answered for lease 8");
}

#[test]
fn expired_or_revoked_lease_must_stay_gone_with_its_keys() {
    let ended = || {
        let mut builder = builder();
        gone(&mut builder, 15 * SECOND);
        builder
    };
    let mut renewal = ended();
    renewal.ok((16 * SECOND, 16 * SECOND + 1), renew(7), renewed(7, 10));
    wrong(&renewal, "lease/renewed-after-end", "the lease had ended by 15.");
    // A deletion without a response takes effect late. Its effect must not be mistaken for the end of lease 7, even
    // though the same deletion could also explain the earlier expiry of lease 8.
    let mut late = HistoryBuilder::new();
    late.ok((0, 10), grant(8, 1), granted(8, 1)).ok((12, 14), leased("a", "0", 8), done_put(2));
    late.open(20, delete("a")).ok((5 * SECOND, 5 * SECOND + 10), get("a"), found(3, vec![]));
    let answer = pb::LeaseGrantResponse { header: header(3), ..granted(7, 10) };
    late.ok((6 * SECOND, 6 * SECOND + 10), grant(7, 10), answer);
    late.ok((6 * SECOND + 12, 6 * SECOND + 14), leased("a", "1", 7), done_put(4));
    late.ok((7 * SECOND, 7 * SECOND + 10), get("a"), found(5, vec![]));
    late.ok((8 * SECOND, 8 * SECOND + 10), renew(7), renewed(7, 10));
    right(&late);
    let mut phantom = ended();
    phantom.ok((16 * SECOND, 16 * SECOND + 1), leased("a", "2", 7), done_put(4));
    wrong(&phantom, "lease/phantom", "which had ended by 15.");
    let mut never = builder();
    never.ok((6 * SECOND, 6 * SECOND + 1), leased("b", "1", 8), done_put(3));
    wrong(&never, "lease/phantom", "lease 8, which was never granted");
    let mut left = builder();
    left.ok((6 * SECOND, 6 * SECOND + 1), revoke(7), revoked(2));
    wrong(&left, "lease/revoked", "\"a\" is still on it at revision 2");
    // The revocation's response wrongly has the revision of the next write.
    let mut later = builder();
    later.ok((6 * SECOND, 6 * SECOND + 9), revoke(7), revoked(4));
    later.ok((6 * SECOND, 6 * SECOND + 5), put("b", "1"), done_put(4));
    wrong(&later, "lease/revoked", "was answered at revision 4, and its keys went at 3");
    // The unanswered deletion removed the key. The last read below is wrong for another reason, and the search for its
    // explanation must not end up blaming the revocation.
    let mut doubted = builder();
    doubted.open(5 * SECOND + 20, delete("a")).ok((6 * SECOND, 6 * SECOND + 5), put("b", "1"), done_put(4));
    doubted.ok((7 * SECOND, 7 * SECOND + 1), revoke(7), revoked(4));
    doubted.ok((8 * SECOND, 8 * SECOND + 1), put("b", "2"), done_put(5));
    right(&doubted);
    doubted.ok((9 * SECOND, 9 * SECOND + 1), get("a"), found(5, vec![kv("a", "1", (2, 2, 1))]));
    wrong(&doubted, "linear/read", "at revision 5");
    let said = text(&sim::check::all(&doubted.history).violations);
    assert!(!said.contains("lease/revoked"), "{said}");
    // A put without a lease detaches the key, but the revocation still deletes it.
    let mut detached = builder();
    detached
        .ok((6 * SECOND, 6 * SECOND + 1), put("a", "2"), done_put(3))
        .ok((7 * SECOND, 7 * SECOND + 1), revoke(7), revoked(4))
        .ok((8 * SECOND, 8 * SECOND + 1), get("a"), found(4, vec![]));
    wrong(&detached, "linear/unexplained-revision", "revision 4 was passed");
}

#[test]
fn an_id_that_is_granted_again_is_another_lease() {
    let again = |ttl| pb::LeaseGrantResponse { header: header(3), ..granted(7, ttl) };
    let mut builder = builder();
    builder.ok((6 * SECOND, 6 * SECOND + 1), revoke(7), revoked(3));
    builder.ok((7 * SECOND, 7 * SECOND + 1), grant(7, 3), again(3));
    let renewed_at = |at, ttl| {
        let mut builder = builder.clone();
        builder.ok((at, at + 1), renew(7), renewed(7, ttl));
        builder
    };
    right(&renewed_at(8 * SECOND, 3));
    right(&renewed_at(11 * SECOND, 0));
    wrong(&renewed_at(8 * SECOND, 10), "lease/ttl", "gave 10.");
    wrong(&renewed_at(8 * SECOND, 0), "lease/early", "found no lease");
    wrong(&renewed_at(6 * SECOND + 5, 10), "lease/renewed-after-end", "had ended by 6.");
}

#[test]
fn lease_that_outlives_its_ttl_is_a_violation() {
    let mut builder = builder();
    let settings = &mut builder.history.settings;
    settings.calm_from = Some(Micros(0));
    settings.settle_max = Micros(0);
    settings.lease_late_max = Micros::from_secs(5);
    let left =
        pb::LeaseTimeToLiveResponse { header: header(2), id: 7, ttl: 1, granted_ttl: 10, keys: vec![] };
    let ask = pb::LeaseTimeToLiveRequest { id: 7, keys: false };
    let mut in_time = builder.clone();
    in_time.ok((19 * SECOND, 19 * SECOND + 1), ask, left.clone());
    right(&in_time);
    let mut late = builder.clone();
    late.ok((21 * SECOND, 21 * SECOND + 1), ask, left.clone());
    wrong(&late, "lease/immortal", "lease 7, which should have ended by 20.");
    let mut key = builder.clone();
    key.ok((21 * SECOND, 21 * SECOND + 1), get("a"), {
        let kv = sim::check::kv::types::Kv { lease: 7, ..kv_of("a", "1", (2, 2, 1)) };
        found(2, vec![kv.to_raw()])
    });
    wrong(&key, "lease/immortal", "finds lease 7");
    let mut renewing = builder.clone();
    renewing.ok((18 * SECOND, 18 * SECOND + 1), renew(7), renewed(7, 10)).ok(
        (21 * SECOND, 21 * SECOND + 1),
        ask,
        left,
    );
    right(&renewing);
}

#[test]
fn reported_ttls_and_keys_must_match_the_lease() {
    let mut short = HistoryBuilder::new();
    short.ok((0, 10), grant(7, 10), granted(7, 9));
    wrong(&short, "lease/grant", "was answered with lease 7 for 9.0");
    let mut ttl = builder();
    ttl.ok((6 * SECOND, 6 * SECOND + 1), renew(7), renewed(7, 20));
    wrong(&ttl, "lease/ttl", "gave 20.");
    let ask = pb::LeaseTimeToLiveRequest { id: 7, keys: true };
    let answer = |ttl, granted_ttl, key: &str| {
        let keys = vec![bytes(key)];
        pb::LeaseTimeToLiveResponse { header: header(2), id: 7, ttl, granted_ttl, keys }
    };
    let mut fine = builder();
    fine.ok((6 * SECOND, 6 * SECOND + 1), ask, answer(9, 10, "a"));
    right(&fine);
    let mut other = builder();
    other.ok((6 * SECOND, 6 * SECOND + 1), ask, answer(9, 11, "a"));
    wrong(&other, "lease/ttl", "9 of 11 s");
    let mut stray = builder();
    stray.ok((6 * SECOND, 6 * SECOND + 1), ask, answer(9, 10, "z"));
    wrong(&stray, "lease/keys", "never were on it");
    // The rule must not be reported from an incomplete timeline, whose replay was abandoned.
    let lost = Timeline { whole: false, ..linear::timeline(&stray.history) };
    let told = lease::check_with(&stray.history, &lost);
    assert!(told.iter().all(|wrong| wrong.rule != "lease/keys"), "{told:?}");
    let mut twice = builder();
    let again = pb::LeaseTimeToLiveResponse { keys: vec![bytes("a"), bytes("a")], ..answer(9, 10, "a") };
    twice.ok((6 * SECOND, 6 * SECOND + 1), ask, again);
    wrong(&twice, "lease/keys", "one twice");
}

fn held(key: &str, lease: i64, created: i64, from: u64, until: Option<u64>) -> Held {
    Held {
        kind: HeldKind::Lock,
        name: "l/".to_owned(),
        key: key.to_owned(),
        created,
        lease,
        client: lease as u32,
        from: Micros(from),
        until: until.map(Micros),
    }
}

/// Returns a history in which two clients with 10 s leases queue for one lock. The first holds it, and releases it at 2
/// s.
fn locked() -> HistoryBuilder {
    let mut builder = HistoryBuilder::new();
    builder
        .ok((0, 10), grant(7, 10), granted(7, 10))
        .ok((0, 10), grant(8, 10), granted(8, 10))
        .ok((20, 30), leased("l/7", "", 7), done_put(2))
        .ok((40, 50), leased("l/8", "", 8), done_put(3))
        .ok((2 * SECOND, 2 * SECOND + 10), delete("l/7"), done_delete(4, 1));
    builder.history.held.push(held("l/7", 7, 2, 31, Some(2 * SECOND)));
    builder
}

#[test]
fn two_lock_holders_at_once_are_a_violation() {
    let mut builder = locked();
    builder.history.settings.ended = Micros(9 * SECOND);
    builder.history.held.push(held("l/8", 8, 3, 2 * SECOND + 20, None));
    right(&builder);
    let mut both = builder.clone();
    both.history.held[1].from = Micros(SECOND);
    wrong(&both, "locks/exclusive", "client 8 held it from 1.000000s");
    wrong(&both, "locks/in-turn", "\"l/7\" of revision 2 was there before it");
    // The last known state of an abandoned replay is no evidence of a violation.
    let all = linear::timeline(&both.history);
    let lost = Timeline { whole: false, owners: all.owners[..2].to_vec(), ..all };
    let told = locks::check_with(&both.history, &lost);
    assert!(told.iter().all(|wrong| wrong.rule != "locks/in-turn"), "{told:?}");
    // An abandoned replay also can't tell who deleted a key after the point where it stopped.
    let mut taken = locked();
    taken.history.ops.pop();
    let lost = Timeline { whole: false, sound_until: 3, ..linear::timeline(&taken.history) };
    taken.history.held.push(held("l/8", 8, 3, SECOND, None));
    let both = |builder: &HistoryBuilder| {
        let told = locks::check_with(&builder.history, &lost);
        told.iter().any(|wrong| wrong.rule == "locks/exclusive")
    };
    assert!(both(&taken));
    taken.ok((SECOND / 2, SECOND / 2 + 10), delete("l/7"), done_delete(4, 1));
    assert!(!both(&taken));
    // Once a holder's lease may have expired, it no longer counts as holding the lock.
    let mut lost = locked();
    lost.history.ops.pop();
    lost.history.held[0].until = None;
    lost.ok((11 * SECOND, 11 * SECOND + 10), renew(8), renewed(8, 10));
    lost.ok((11 * SECOND, 11 * SECOND + 10), get("l/7"), found(4, vec![]));
    lost.history.held.push(held("l/8", 8, 3, 11 * SECOND, None));
    right(&lost);
    let mut named = builder.clone();
    named.history.held[1].from = Micros(SECOND);
    named.history.held[1].name = "m/".to_owned();
    right(&named);
}

fn told(key: &str, revision: i64) -> lockpb::LockResponse {
    lockpb::LockResponse { header: header(revision), key: bytes(key) }
}

fn leads(kv: kontiki::wire::RawKeyValue, revision: i64) -> electionpb::LeaderResponse {
    electionpb::LeaderResponse { header: header(revision), kv: Some(kv) }
}

/// Returns a history in which the keys `l/1` and `l/2` queue for the lock `l`, and `l/1` is deleted at revision 4.
fn line() -> HistoryBuilder {
    let mut builder = HistoryBuilder::new();
    builder.ok((0, 10), put("l/1", ""), done_put(2)).ok((20, 30), put("l/2", ""), done_put(3)).ok(
        (40, 50),
        delete("l/1"),
        done_delete(4, 1),
    );
    builder
}

#[test]
fn lock_and_leadership_must_go_to_the_oldest_key() {
    let lock = || lockpb::LockRequest { name: bytes("l"), lease: 2 };
    let mut right_turn = line();
    right_turn.ok((5, 60), lock(), told("l/2", 4));
    right(&right_turn);
    let mut early = line();
    early.ok((5, 35), lock(), told("l/2", 3));
    wrong(&early, "locks/turn", "was never the oldest");
    let mut lost = line();
    lost.ok((60, 70), lock(), told("l/1", 4));
    wrong(&lost, "locks/turn", "\"l/1\" was never the oldest");
    let lead = || electionpb::LeaderRequest { name: bytes("l") };
    let mut leader = line();
    leader.ok((60, 70), lead(), leads(kv("l/2", "", (3, 3, 1)), 4));
    right(&leader);
    leader.ok((80, 90), lead(), leads(kv("l/1", "", (2, 2, 1)), 4));
    wrong(&leader, "locks/leader", "who did not lead at revision 4");
}

#[test]
fn checkpointed_ttl_must_not_restart_at_a_leader_change() {
    let mut builder = HistoryBuilder::new();
    let settings = &mut builder.history.settings;
    settings.calm_from = Some(Micros(0));
    settings.settle_max = Micros(0);
    settings.lease_checkpoint = Some(Micros::from_secs(1));
    builder.ok((0, 10), grant(7, 300), granted(7, 300));
    let led = |at, term| MessageFact {
        at: Micros(at),
        from: term,
        to: 9,
        term,
        fact: Fact::Heartbeat { commit: 0, state_hash: None },
    };
    builder.history.messages.extend([led(5, 1), led(29 * SECOND, 2)]);
    let says = |ttl| {
        let left =
            pb::LeaseTimeToLiveResponse { header: header(1), id: 7, ttl, granted_ttl: 300, keys: vec![] };
        let ask = pb::LeaseTimeToLiveRequest { id: 7, keys: false };
        let mut builder = builder.clone();
        builder.ok((30 * SECOND, 30 * SECOND + 1), ask, left);
        builder
    };
    right(&says(271));
    right(&says(276));
    wrong(&says(300), "lease/starts-anew", "at most 277 s are left of lease 7");
    // Without a change of leader, the remaining TTL must not grow.
    let mut stays = says(276);
    stays.history.messages.pop();
    wrong(&stays, "lease/starts-anew", "at most 271 s are left");
    // After a renewal, the full TTL is correct.
    let mut renewing = says(300);
    let all = pb::LeaseKeepAliveResponse { header: header(1), ..renewed(7, 300) };
    renewing.ok((29 * SECOND, 29 * SECOND + 1), renew(7), all);
    right(&renewing);
}
