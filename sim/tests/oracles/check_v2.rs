//! Tests the oracle of the v2 API. It must accept one hand-written correct history, and report the right rule for each
//! of several corrupted copies.

use kontiki::v2::{Action, Error, ErrorCode, Event, KEYS, Method, Node, Request, Timestamp};
use sim::{
    check,
    history::{
        Micros,
        v2::{V2Op, V2Response},
    },
};

const EXPIRATION: Timestamp = Timestamp(100);

fn node(value: Option<&str>, created: u64, modified: u64) -> Node {
    let mut node = Node::new("/1/a", created, modified);
    node.value = value.map(str::to_owned);
    node.expiration = (value == Some("y")).then_some(EXPIRATION);
    node
}

fn event(action: Action, node: Node, previous: Option<Node>) -> Event {
    let index = node.modified_index;
    let mut event = Event::new(action, node, index);
    event.prev_node = previous;
    event
}

fn request(method: Method, change: impl FnOnce(&mut Request)) -> Request {
    let mut request = Request::new(method, "/1/a");
    change(&mut request);
    request
}

/// Returns a correct v2 history of one key: set it to `x`, swap that for `y` with a TTL, fail to create it, and read
/// it. Three watch calls then report the set, the swap and the key's expiry.
fn history() -> Vec<V2Op> {
    let x = node(Some("x"), 4, 4);
    let y = node(Some("y"), 4, 5);
    let set = event(Action::Set, x.clone(), None);
    let swap = event(Action::CompareAndSwap, y.clone(), Some(x));
    let expire = event(Action::Expire, node(None, 4, 6), Some(y.clone()));
    let witness = |since| {
        request(Method::Get, |r| (r.path, r.wait, r.recursive, r.since) = (KEYS.into(), true, true, since))
    };
    let swapping =
        |r: &mut Request| (r.value, r.prev_index, r.expiration) = ("y".into(), 4, Some(EXPIRATION));
    let calls = [
        (request(Method::Put, |r| r.value = "x".into()), Ok(set.clone())),
        (request(Method::Put, swapping), Ok(swap.clone())),
        (
            request(Method::Put, |r| r.prev_exist = Some(false)),
            Err(Error::new(ErrorCode::NODE_EXIST, "/1/a", 5)),
        ),
        (request(Method::Get, |r| r.quorum = true), Ok(event(Action::Get, y, None))),
        (witness(1), Ok(set)),
        (witness(5), Ok(swap)),
        (witness(6), Ok(expire)),
    ];
    let op = |((request, result), at): ((Request, _), u64)| {
        let mut op = V2Op::new(request, Micros(10 * at));
        op.response = Some(V2Response::new(Micros(10 * at + 1), EXPIRATION, result));
        op
    };
    calls.into_iter().zip(0..).map(op).collect()
}

fn response(op: &mut V2Op) -> &mut V2Response {
    op.response.as_mut().expect("it has a response")
}

fn first_rule(change: impl FnOnce(&mut Vec<V2Op>)) -> Option<&'static str> {
    let mut ops = history();
    change(&mut ops);
    check::v2::check(&ops).0.first().map(|violation| violation.rule)
}

#[test]
fn a_correct_history_is_accepted_also_with_lost_responses() {
    assert_eq!(check::v2::check(&history()), (Vec::new(), 7));
    assert_eq!(first_rule(|ops| ops[1].response = None), None);
}

#[test]
fn wrong_histories_are_rejected() {
    let old = || Ok(event(Action::Get, node(Some("x"), 4, 4), None));
    assert_eq!(first_rule(|ops| response(&mut ops[3]).result = old()), Some("v2/stale"));
    let wrong = Ok(event(Action::Get, node(Some("x"), 4, 5), None));
    assert_eq!(first_rule(|ops| response(&mut ops[3]).result = wrong), Some("v2/read"));
    assert_eq!(first_rule(|ops| ops[1].request.prev_index = 3), Some("v2/unexplained"));
    assert_eq!(first_rule(|ops| ops[2].request.prev_exist = None), Some("v2/write"));
    assert_eq!(first_rule(|ops| response(&mut ops[6]).wall_max = Timestamp(99)), Some("v2/early"));
    let skip = |ops: &mut Vec<V2Op>| ops[4].response = ops[5].response.clone();
    assert_eq!(first_rule(skip), Some("v2/previous"));
    let miss = |ops: &mut Vec<V2Op>| {
        let mut watch = ops[5].clone();
        watch.request.path = "/1/a".into();
        watch.request.since = 4;
        ops.push(watch);
    };
    assert_eq!(first_rule(miss), Some("v2/watch"));
    let repeat = |ops: &mut Vec<V2Op>| {
        let stream = response(&mut ops[4]);
        stream.further.extend(stream.result.clone());
    };
    assert_eq!(first_rule(repeat), Some("v2/watch"));
    assert_eq!(first_rule(|ops| ops[1].request.refresh = true), Some("v2/unexplained"));
    assert_eq!(first_rule(|ops| ops[2].request.method = Method::Sync), Some("v2/write"));
    let linger = |ops: &mut Vec<V2Op>| {
        response(&mut ops[3]).wall_min = Some(Timestamp(101));
        ops.extend(vec![ops[3].clone(); 12]);
    };
    assert_eq!(first_rule(linger), Some("v2/late"));
}
