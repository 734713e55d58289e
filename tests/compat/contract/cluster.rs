//! Contract tests for the Cluster service. They send membership requests, mostly invalid ones, to a single member, and
//! compare the responses with those of etcd 3.5.1.

use super::{
    call::{Call, Rpc, SELF},
    replay,
};

#[tokio::test]
async fn members() {
    let mut calls: Vec<Call> = vec![Rpc::MemberList(false).into(), Rpc::MemberList(true).into()];
    calls.push(Rpc::MemberAdd(vec![]).into());
    calls.extend(
        [
            "x",
            "http://1.2.3.4",
            "http://1.2.3.4:1/path",
            "http://1.2.3.4:1/",
            "ftp://1.2.3.4:1",
            "http://1.2.3.4:x",
            "http://::1:1",
            "//1.2.3.4:1",
            "http//1.2.3.4:1",
            "http://a b:1",
        ]
        .map(|url| Rpc::MemberAdd(vec![url]).note("not a peer URL")),
    );
    calls.push(Rpc::MemberAdd(vec!["http://1.2.3.4:1", "x"]).into());
    calls.extend([
        Rpc::MemberRemove(5).into(),
        Rpc::MemberUpdate(5, vec!["http://1.2.3.4:5"]).into(),
        Rpc::MemberPromote(5).into(),
        Rpc::MemberPromote(SELF).newer(
            "a voter: 3.5.1 leaves it unanswered here",
            "ERR FailedPrecondition \"etcdserver: can only promote a learner member\"",
        ),
        Rpc::MemberRemove(SELF).note("the only one"),
        Rpc::MemberList(true).into(),
        Rpc::MemberUpdate(SELF, vec![]).note("without URLs"),
    ]);
    replay("members", calls).await;
}
