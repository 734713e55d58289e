//! Extracts the rule name from the text of a violation, and explains each rule in plain words. The simulator uses these
//! to group failures and to report them.

/// Returns the name of the rule in a violation's text: the words before its time or first colon, without numbers. For a
/// panic, the name includes the source location, since a member can panic in many places.
pub fn of(violation: &str) -> String {
    if let Some(location) = violation.split("panicked at ").nth(1)
        && violation.starts_with("panic")
    {
        let location = location.split_whitespace().next().unwrap_or(location);
        return format!("panic {}", location.trim_end_matches(':'));
    }
    let end = [" at ", ":"].iter().filter_map(|mark| violation.find(mark)).min();
    let words = violation[..end.unwrap_or(violation.len())].split_whitespace();
    words.filter(|word| !word.chars().all(|c| c.is_ascii_digit())).collect::<Vec<_>>().join(" ")
}

/// Returns true if the text of any of `violations` names `rule`.
pub fn is_broken(rule: &str, violations: &[String]) -> bool {
    violations.iter().any(|violation| of(violation) == rule)
}

/// Returns a sentence or two that explain the guarantee behind `rule` to a user. An unknown rule gets the text of a
/// matching prefix, or a generic one.
pub fn in_plain_words(rule: &str) -> &'static str {
    let exact = WORDS.iter().find(|(name, _)| rule == *name);
    let by_prefix = WORDS.iter().find(|(name, _)| rule.starts_with(name));
    match exact.or(by_prefix) {
        Some((_, words)) => words,
        None => "The history has something that no correct cluster would produce; see the violation below.",
    }
}

/// The explanation of each rule or rule prefix, as (name, text). The first matching prefix wins, so a name must come
/// before any shorter name that is a prefix of it.
const WORDS: &[(&str, &str)] = &[
    (
        "linear/stale",
        "A read that starts after a write was acknowledged must see that write. Here a response was older than a \
         revision that a client had already seen.",
    ),
    (
        "linear/write-in-the-past",
        "A write that begins after a revision was seen gets a later one. Here it got an earlier one.",
    ),
    (
        "linear/one-write-a-revision",
        "Each revision belongs to one write. Here two calls say that they made the same one.",
    ),
    (
        "linear/serializable",
        "A serializable read may be old, but it shows the store as it once was. Here it shows a state that never was.",
    ),
    ("linear/refused-but-done", "A rejected request has no effect. Here one changed the store."),
    ("linear/refused", "A request is rejected only for a valid reason. Here there was none."),
    (
        "linear/unexplained-revision",
        "Every change comes from some client's call. Here the store changed and no call explains it: a write \
         was lost, done twice, or made up.",
    ),
    (
        "linear/read",
        "A read shows exactly the store as of its revision. Here it shows something else: an acknowledged write \
         is missing or wrong.",
    ),
    (
        "transport/",
        "The links between members deliver only what was sent, once and to the right member, keep their limits, report \
         what they lose, and come back after a fault. Here they did not.",
    ),
    (
        "ledger/",
        "A response is that of one state between the call and its return. Here no such state gives it.",
    ),
    ("linear/write", "A write's response describes what the write did. Here it does not."),
    (
        "linear/",
        "All clients together see one store that each call changes at one moment. Here no such order exists.",
    ),
    (
        "watch/reliable",
        "A watch misses nothing. Here it received a later revision, but not an earlier event.",
    ),
    (
        "watch/late",
        "An open watch eventually receives every event. Here it did not, although the cluster was healthy.",
    ),
    (
        "watch/ordered",
        "A watch gets events in the order of their revisions. Here one came after a later one.",
    ),
    ("watch/unique", "A watch gets each event once. Here it came twice."),
    ("watch/atomic", "All events of one revision come together. Here they were split, but not as fragments."),
    (
        "watch/bookmark",
        "A progress notification promises that all earlier events were sent. Here an older event came after it.",
    ),
    ("watch/prev-kv", "A watch with prev_kv receives the previous key-value. Here that is wrong."),
    ("watch/event", "A watch receives the events that happened. Here it received others."),
    (
        "watch/compact",
        "A watch is canceled as compacted only if its next revision is compacted. Here it was not.",
    ),
    ("watch/", "A watch receives every event in its range, once, in order and unchanged. Here it did not."),
    (
        "compaction/young",
        "Auto-compaction keeps history for the retention period. Here a member compacted it sooner.",
    ),
    ("compaction/gone", "What was compacted can't be read any more. Here it still was."),
    (
        "compaction/",
        "Only compacted revisions are rejected as compacted, and only future revisions as future.",
    ),
    ("lease/early", "A lease lives as long as it was granted and renewed for. Here it expired sooner."),
    (
        "lease/checkpoint",
        "A new leader gives a lease the time that its last checkpoint says. Here that was less than a client was told.",
    ),
    ("lease/no-checkpoint", "A leader records how much of a long lease's TTL is left. Here it did not."),
    ("lease/immortal", "A lease that is not renewed expires. Here it did not."),
    (
        "lease/",
        "A lease expires after its TTL, not before; its keys are deleted with it; it never comes back.",
    ),
    ("locks/exclusive", "One client at a time holds a lock. Here two did."),
    (
        "locks/turn",
        "A lock or election goes to the first waiter in the queue. Here it went to another, or to one that had left.",
    ),
    (
        "locks/taken",
        "A place in a queue goes only with its lease, or by a call that names it. Here another took it.",
    ),
    (
        "locks/shared",
        "An abandoned call leaves a key to the other calls of its lease. Here it deleted the key.",
    ),
    ("locks/", "A lock goes to whoever has waited longest. Here it did not."),
    ("authz/permitted", "Nobody reads or changes what no role of theirs permits. Here somebody did."),
    ("authz/denied", "What somebody's roles permit is not denied to them. Here it was."),
    (
        "authz/revoked",
        "A watch ends when its user may no longer read it, and only then. Here it was otherwise.",
    ),
    ("authz/unrevoked", "A watch ends when its user may no longer read it. Here it went on."),
    ("authz/watch", "A watch is made only for who may read all of its range. Here it was otherwise."),
    (
        "authz/",
        "Authentication and permissions follow the latest changes of users and roles. Here they did not.",
    ),
    ("raft/one-leader", "A term has at most one leader. Here it had two."),
    ("raft/one-vote", "A member votes once a term, and remembers it through a crash. Here it voted twice."),
    (
        "raft/durable",
        "A member persists votes and entries before it acknowledges them. Here a crash lost one.",
    ),
    (
        "raft/repaired",
        "A member that repairs itself takes part only when it can break no promise that it has forgotten. Here it could.",
    ),
    (
        "raft/synced",
        "A member acknowledges only what would survive a power loss at that moment. Here it was not synced yet.",
    ),
    ("raft/committed", "What is committed never changes. Here it did."),
    ("raft/leader-completeness", "A new leader has all that was committed. Here it lacked some of it."),
    (
        "raft/",
        "Raft's own rules: one leader a term, logs that agree, nothing committed is lost, nothing promised before it is durable.",
    ),
    (
        "api/refusal",
        "A request that can never succeed gets etcd's error, and no other request does. Here that was not so.",
    ),
    (
        "api/has-leader",
        "A client that asks for a leader is turned away when its member has none, and only then. Here that was not so.",
    ),
    (
        "api/observe",
        "An observer sees each leader of an election and each of its values, in order. Here it did not.",
    ),
    (
        "api/",
        "Each field of a response fits the request and the state of the member that gave it. Here one does not.",
    ),
    (
        "read/",
        "A read waits until a quorum has confirmed the leader, and until its member has applied all that was committed \
         when it came. Here it did not.",
    ),
    ("response/", "A response says only what is true when it leaves its member. Here it did not."),
    ("oracle/blind", "An oracle that can't do its check fails the run. Here one lacked what it needs."),
    ("disk/final", "A member stops when its disk fails to make something durable. Here it went on."),
    (
        "disk/",
        "At any moment a member could lose its power, start again, and find all that it has promised. Here not.",
    ),
    (
        "archive/",
        "The continuous backup keeps up with the cluster, without a gap, and each moment within its retention can be \
         restored as it was. Here it was not so.",
    ),
    (
        "endpoint/",
        "To its clients an endpoint is one server, whichever member does the work. Here it was not.",
    ),
    ("backup/stale", "A backup has all that its member had shown before. Here it is of an older moment."),
    (
        "backup/",
        "A backup is the whole state of one moment, and a cluster that is restored from it goes on from there. Here it \
         was not so.",
    ),
    ("state/hash", "Members that have applied the same entries hold the same data. Here two differ."),
    (
        "proxy/",
        "The gRPC proxy gives each client what the cluster would: from its cache, its shared watches and the keys that it \
         holds, within its namespace and its limits. Here it did not.",
    ),
    (
        "v2/",
        "The v2 API behaves as one store: each response fits the events up to its index, and keys expire on time. \
         Here one does not.",
    ),
    ("state/", "Members that have applied the same entries are in the same state. Here two differ."),
    (
        "members/",
        "Membership follows the requested changes, and the member list matches Raft's configuration. Here it did not.",
    ),
    (
        "liveness/soon",
        "Once a quorum is healthy and connected, the cluster accepts writes again. Here it accepted none.",
    ),
    ("liveness/served", "A healthy cluster responds to each kind of request. Here one kind kept failing."),
    (
        "liveness/routine",
        "In a healthy cluster, an operator's safe requests succeed at the first attempt. Here one did not.",
    ),
    (
        "liveness/leader",
        "Without faults a leader keeps its leadership, under any read load. Here it lost it.",
    ),
    (
        "liveness/failover",
        "A change of the leader fails no request at a healthy member, and is quick if the old leader's port refuses. Here it was not so.",
    ),
    (
        "liveness/priority",
        "Leadership moves to the healthy voter with the highest priority, and stays. Here it did not.",
    ),
    (
        "liveness/fair",
        "Reads are scheduled fairly among clients. Here one client waited for all of another's reads.",
    ),
    ("liveness", "When all faults are over, the cluster answers again within a bound. Here it did not."),
    (
        "repair",
        "A member with damaged data repairs itself from the others, and no other member does. Here that was not so.",
    ),
    ("panic", "A member's process never panics, whatever peers, clients and disks do to it. Here it did."),
    (
        "member ended by itself",
        "A member goes on as long as its disk is sound. Here it stopped, or refused to start, without a fault of its disk.",
    ),
    (
        "determinism",
        "The same seed gives the same run. Here two runs differ, so something leaks into the simulator.",
    ),
    (
        "bank",
        "A transaction is atomic, so no read shows half of a transfer. Here money appeared or vanished.",
    ),
    (
        "resources",
        "A member at rest holds nothing for requests. Here a pool, permit or reservation was never released.",
    ),
    (
        "unsafe",
        "A member refuses a change that would endanger the cluster, with etcd's error. Here it did not.",
    ),
    (
        "restore",
        "After a power loss, a restore has left a whole data directory or none. Here it left a part.",
    ),
    (
        "space/",
        "A filling disk ends no member and stops no quorum that has room, and writes resume once space is free. Here not.",
    ),
    (
        "quota",
        "Each member keeps the quotas of prefixes, counts their use exactly, and refuses only writes that exceed them.",
    ),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rule_name_omits_numbers_and_times() {
        assert_eq!(of("linear/stale at 1.200000s: call 3 [calls 3]"), "linear/stale");
        assert_eq!(of("liveness: 30 s after the last fault"), "liveness");
        assert_eq!(of("member 3 ended by itself: EIO"), "member ended by itself");
        assert_eq!(of("panic: panicked at src/raft/log.rs:12:5: no"), "panic src/raft/log.rs:12:5");
        assert_eq!(of("nothing was left"), "nothing was left");
    }

    #[test]
    fn unknown_rule_gets_the_explanation_of_its_prefix() {
        assert!(in_plain_words("linear/stale").contains("older"));
        assert!(in_plain_words("linear/new-rule").contains("one store"));
        assert!(in_plain_words("panic src/a.rs:1:1").contains("panics"));
        assert!(in_plain_words("what nobody knows").contains("no correct cluster"));
    }
}
