//! Tests the gRPC proxy's oracle on hand-written exchanges. Each consists of a client's request, the cluster's response
//! to the proxy, if any, and the proxy's response to the client.

use kontiki::wire::etcdserverpb as pb;
use sim::{
    check::{
        kv::linear::timeline,
        proxy::{Observer, Served, Setup, Who},
        rules,
    },
    history::{Call, Micros, Outcome, Reply},
};
use tonic::metadata::MetadataMap;

use crate::histories::{HistoryBuilder, created, done_put, events, found, get, kv, put, put_event};

fn observer(change: impl FnOnce(&mut Setup)) -> Observer {
    let mut setup = Setup::default();
    setup.unread_max = 2;
    change(&mut setup);
    Observer::new(setup, 0)
}

fn with_token() -> Who {
    let mut metadata = MetadataMap::new();
    metadata.insert("token", "secret".parse().expect("a header"));
    Who::of(&metadata)
}

/// Shows the oracle a call that the proxy answers without contacting the cluster. Returns the source to which the
/// oracle attributes the response, or the name of the violated rule.
fn alone(
    proxy: &mut Observer,
    who: Who,
    call: impl Into<Call>,
    reply: impl Into<Reply>,
) -> Result<Served, String> {
    let number = proxy.begin(who, &call.into(), Micros(50));
    proxy.end(number, Outcome::Ok(reply.into())).map_err(|wrong| rules::of(&wrong))
}

/// Shows the oracle a call that the proxy forwards to the cluster, with request and response unchanged. Returns the
/// response's source, or the name of the violated rule.
fn relay(proxy: &mut Observer, call: impl Into<Call>, reply: impl Into<Reply>) -> Result<Served, String> {
    let call = call.into();
    let outcome = Outcome::Ok(reply.into());
    let number = proxy.begin(Who::default(), &call, Micros(0));
    proxy.exchanged(Some(number), Who::default(), call, outcome.clone());
    proxy.end(number, outcome).map_err(|wrong| rules::of(&wrong))
}

fn serializable(key: &str) -> pb::RangeRequest {
    pb::RangeRequest { serializable: true, ..get(key) }
}

#[test]
fn cache_serves_serializable_reads_per_token_until_a_write() {
    let proxy = &mut observer(|_| {});
    let me = Who::default;
    let old = || found(1, vec![]);
    assert_eq!(relay(proxy, get("a"), old()), Ok(Served::Relayed));
    assert_eq!(alone(proxy, me(), serializable("a"), old()), Ok(Served::Cached));
    assert_eq!(alone(proxy, with_token(), serializable("a"), old()), Err("proxy/cache".into()));
    assert_eq!(alone(proxy, me(), get("a"), old()), Err("proxy/relay".into()));
    assert_eq!(relay(proxy, put("b", "1"), done_put(2)), Ok(Served::Relayed));
    assert_eq!(alone(proxy, me(), serializable("a"), old()), Ok(Served::Cached));
    assert_eq!(relay(proxy, put("a", "1"), done_put(3)), Ok(Served::Relayed));
    assert_eq!(alone(proxy, me(), serializable("a"), old()), Err("proxy/cache".into()));
}

#[test]
fn a_linearizable_read_outdates_only_what_was_cached_for_the_same_metadata() {
    let proxy = &mut observer(|_| {});
    let mut metadata = MetadataMap::new();
    metadata.insert("authorization", "secret".parse().expect("a header"));
    let outdated = Err("proxy/cache".into());
    for (who, revision, due) in [
        (with_token(), 1, Ok(Served::Cached)),
        (Who::of(&metadata), 2, Ok(Served::Cached)),
        (with_token(), 3, outdated),
    ] {
        let call = Call::from(get("a"));
        let outcome = Outcome::Ok(found(revision, vec![]).into());
        let number = proxy.begin(who.clone(), &call, Micros(0));
        proxy.exchanged(Some(number), who, call, outcome.clone());
        assert_eq!(proxy.end(number, outcome), Ok(Served::Relayed));
        assert_eq!(alone(proxy, with_token(), serializable("a"), found(1, vec![])), due);
    }
}

#[test]
fn ordering_and_namespace_violations_are_reported() {
    let proxy = &mut observer(|setup| setup.ordering = true);
    assert_eq!(relay(proxy, put("a", "1"), done_put(3)), Ok(Served::Relayed));
    assert_eq!(relay(proxy, serializable("b"), found(2, vec![])), Err("proxy/ordering".into()));

    let proxy = &mut observer(|setup| setup.namespace = "n/");
    let to = |end: &'static str| Call::from(pb::RangeRequest { range_end: end.into(), ..get("n/a") });
    assert_eq!(proxy.sends(&to("n0")), None);
    assert!(proxy.sends(&to("\0")).is_some_and(|wrong| wrong.starts_with("proxy/namespace")));
    assert_eq!(relay(proxy, get("a"), found(1, vec![])), Err("proxy/relay".into()));
}

#[test]
fn leased_value_must_be_current_unless_a_write_bypassed_the_proxy() {
    let mut builder = HistoryBuilder::new();
    builder.ok((1, 2), put("a", "1"), done_put(2)).ok((3, 4), put("a", "2"), done_put(3));
    let judged = |reply, is_proxy| {
        let proxy = &mut observer(|setup| setup.leasing_prefix = "L/");
        assert_eq!(alone(proxy, Who::default(), get("a"), reply), Ok(Served::Held));
        let violations = proxy.check(&builder.history, &timeline(&builder.history), is_proxy);
        violations.iter().map(|wrong| rules::of(wrong)).collect::<Vec<_>>().join(", ")
    };
    let stale = || found(2, vec![kv("a", "1", (2, 2, 1))]);
    assert_eq!(judged(found(3, vec![kv("a", "2", (2, 3, 2))]), |_| true), "");
    assert_eq!(judged(stale(), |_| true), "proxy/leasing");
    assert_eq!(judged(stale(), |_| false), "");
}

#[test]
fn shared_watch_checks_each_client_and_ends_with_the_last() {
    let create = pb::WatchCreateRequest { key: "a".into(), ..Default::default() };
    let event = events(2, vec![put_event(kv("a", "1", (2, 2, 1)), None)]);
    let open = |proxy: &mut Observer, checked_as: Who| {
        let stream = proxy.open(Who::default());
        proxy.create(stream, 1, &create, Micros(0));
        proxy.exchanged(None, checked_as, get("a").into(), Outcome::Ok(found(1, vec![]).into()));
        (stream, proxy.read(stream, vec![created(1)], Micros(1)))
    };
    assert!(open(&mut observer(|_| {}), with_token()).1.is_some_and(|wrong| wrong.contains("has not let")));

    let proxy = &mut observer(|_| {});
    let (stream, wrong) = open(proxy, Who::default());
    assert_eq!(wrong, None);
    assert!(proxy.watches(&with_token(), &create).is_err());
    let shared = proxy.watches(&Who::default(), &create).expect("a client wants it");
    proxy.delivered(shared, &event);
    assert!(proxy.late(2, false).is_some());
    assert_eq!(proxy.read(stream, vec![event], Micros(2)), None);
    assert_eq!((proxy.late(2, false), proxy.unshared(2, u64::MAX)), (None, None));
    proxy.close(stream);
    assert!(proxy.unshared(2, 0).is_some());
    proxy.dropped(shared);
    assert_eq!(proxy.unshared(2, 0), None);
}
