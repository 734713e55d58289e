//! Tests, on real members, how the `Usage` service lists leases, locks and watches together with the clients that hold
//! them.

use futures_util::stream;
use kontiki::wire::etcdserverpb::{
    WatchCreateRequest, WatchRequest, watch_client::WatchClient, watch_request::RequestUnion,
};
use serde_json::json;
use support::{
    cluster::Cluster,
    server::Server,
    wait::{eventually, until},
};

use super::{Client, encoded, list, number, text};

#[tokio::test]
async fn leases_and_locks_are_listed_with_the_clients_of_all_members() {
    let cluster = Cluster::new(3, |_, member| member).start().await;
    let [viewer, first, second] = [(0, "viewer"), (1, "first"), (2, "second")]
        .map(|(n, agent)| Client { agent, ..Client::of(&cluster[n]) });
    for id in [1, 2, -1] {
        first.call("lease/grant", json!({"ID": id, "TTL": 600})).await;
    }
    second.call("lease/keepalive", json!({"ID": 2})).await;
    first.call("lock/lock", json!({"name": encoded("jobs/nightly"), "lease": 1})).await;
    first
        .call("election/campaign", json!({"name": encoded("boss"), "lease": -1, "value": encoded("me")}))
        .await;
    first.call("kv/put", json!({"key": encoded("no/lock"), "lease": 1})).await;
    let waiter = second.clone();
    tokio::spawn(async move {
        waiter.try_call("lock/lock", json!({"name": encoded("jobs/nightly"), "lease": 2})).await
    });

    eventually("the locks", async || {
        let (locks, mut lines) = (viewer.usage("locks").await, Vec::new());
        for lock in list(&locks["locks"]) {
            for one in list(&lock["queue"]).iter().filter(|one| number(&one["seconds"]) > 0.0) {
                let kind = if lock["is_election"] == true { "election" } else { "lock" };
                lines.push(format!(
                    "{kind} {} {} {}",
                    text(&lock["name"]),
                    one["caller"]["agent"],
                    text(&one["value"])
                ));
            }
        }
        let expected = [
            r#"election boss "first" me"#,
            r#"lock jobs/nightly "first" "#,
            r#"lock jobs/nightly "second" "#,
        ];
        if lines == expected { Ok(()) } else { Err(locks.to_string()) }
    })
    .await;

    eventually("the leases", async || {
        let (mut from_id, mut lines) = (json!(0), Vec::new());
        while !from_id.is_null() {
            let page = viewer.call("kontiki/usage/leases", json!({"from_id": from_id, "limit": 2})).await;
            assert_eq!(number(&page["count"]), 3.0);
            for lease in
                list(&page["leases"]).iter().filter(|lease| number(&lease["remaining_seconds"]) > 300.0)
            {
                let keys: Vec<String> = list(&lease["keys"]).iter().map(text).collect();
                lines.push(format!(
                    "{} {} {}",
                    number(&lease["id"]),
                    lease["holder"]["agent"],
                    keys.join(" ")
                ));
            }
            from_id = page["next_id"].clone();
        }
        let expected =
            [r#"1 "first" jobs/nightly/1 no/lock"#, r#"2 "second" jobs/nightly/2"#, r#"-1 "first" boss/-1"#];
        if lines == expected { Ok(()) } else { Err(format!("{lines:?}")) }
    })
    .await;
}

#[tokio::test]
async fn unread_watch_is_reported_as_lagging_and_listed_first() {
    let server = Server::start().await;
    let (client, mut streams) = (Client::of(&server), Vec::new());
    for (key, range_end) in [("quiet", ""), ("busy/", "busy0")] {
        let create =
            WatchCreateRequest { key: key.into(), range_end: range_end.into(), ..Default::default() };
        let requests =
            stream::iter([WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }]);
        let mut watcher = WatchClient::new(server.channel());
        let mut responses = watcher.watch(requests).await.expect("a stream").into_inner();
        assert!(responses.message().await.expect("no error").expect("a response").created);
        streams.push(responses);
    }
    // Write more than fits into the connection's flow-control windows.
    for _ in 0..40 {
        client.put("busy/key", &"v".repeat(200_000)).await;
    }
    until("a watch lags", async || number(&client.usage("watches").await["lagging"]) == 1.0).await;
    let watches = client.usage("watches").await;
    let [busy, quiet] = list(&watches["watches"]) else { panic!("{watches}") };
    assert_eq!([&busy["key"], &busy["range_end"], &quiet["key"]].map(text), ["busy/", "busy0", "quiet"]);
    assert!(number(&busy["lag_revisions"]) >= 1.0 && number(&busy["lag_seconds"]) >= 1.0, "{busy}");
    assert!(number(&busy["pending_bytes"]) >= 200_000.0 && busy["caller"]["host"] == "127.0.0.1", "{busy}");
    assert_eq!(number(&quiet["lag_revisions"]), 0.0);

    // The watch catches up once its client reads, and its events count as load on their prefix.
    let mut busy = streams.pop().expect("a stream");
    tokio::spawn(async move { while let Ok(Some(_)) = busy.message().await {} });
    until("the events are counted, and no watch lags", async || {
        client.put("busy/key", &"v".repeat(10_000)).await;
        let (load, watches) = (client.usage("load").await, client.usage("watches").await);
        let sent = list(&load["prefixes"]).iter().find(|row| text(&row["prefix"]) == "busy/");
        let sent = sent.map_or(0.0, |row| number(&row["rates"]["sent_bytes"]) * number(&load["seconds"]));
        sent > 10_000.0 && number(&watches["lagging"]) == 0.0
    })
    .await;
    streams.clear();
    until("one watch is left", async || number(&client.usage("watches").await["count"]) == 1.0).await;
}
