//! Tests watches through a real `grpc-proxy` process: many concurrent watches, an outage of the member, progress
//! notifications and long event histories.

use kontiki::wire::etcdserverpb::{
    self as pb, kv_client::KvClient, watch_client::WatchClient, watch_request::RequestUnion,
};
use support::{server::Server, wait::within};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Request, Streaming, transport::Channel};

use super::{channel, proxy, values, wait_for_line};

/// A client's watch stream, with both its request and response sides. It accepts responses of up to 4 MiB.
struct Stream {
    requests: mpsc::UnboundedSender<pb::WatchRequest>,
    responses: Streaming<pb::WatchResponse>,
}

impl Stream {
    async fn open(channel: &Channel, token: Option<usize>) -> Self {
        let (requests, sent) = mpsc::unbounded_channel();
        let mut request = Request::new(UnboundedReceiverStream::new(sent));
        if let Some(token) = token {
            request.metadata_mut().insert("token", token.into());
        }
        let opened = WatchClient::new(channel.clone()).watch(request).await;
        Self { requests, responses: opened.expect("a stream").into_inner() }
    }

    fn send(&self, request: RequestUnion) {
        self.requests.send(pb::WatchRequest { request_union: Some(request) }).expect("it is open");
    }

    fn create(&self, key: &str, start_revision: i64) {
        let create =
            pb::WatchCreateRequest { key: key.to_owned().into(), start_revision, ..Default::default() };
        self.send(RequestUnion::CreateRequest(create));
    }

    async fn next(&mut self) -> pb::WatchResponse {
        let response =
            within("a response", self.responses.message()).await.expect("no error").expect("no end");
        assert!(!response.canceled, "{response:?}");
        response
    }
}

async fn put(channel: &Channel, key: &str, value: &str) -> Result<i64, tonic::Status> {
    let put =
        pb::PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() };
    let response = within("a put", KvClient::new(channel.clone()).put(put)).await?;
    Ok(response.into_inner().header.expect("a header").revision)
}

#[tokio::test]
async fn members_stream_limit_does_not_restrict_proxied_watches_or_requests() {
    let member = Server::start_with(&["--max-concurrent-streams=10"]).await;
    let proxy = proxy(&member, "grpc-proxy start", member.url()).await;
    let through = channel(&proxy.url).await;
    let mut streams = Vec::new();
    for key in 0..30 {
        streams.push(Stream::open(&through, None).await);
        streams[key].create(&key.to_string(), 0);
        assert!(streams[key].next().await.created);
    }
    for token in 0..30 {
        streams.push(Stream::open(&through, Some(token)).await);
    }
    wait_for_line(member.url(), "/metrics", "etcd_debugging_mvcc_watch_stream_total 10").await;
    put(&through, "29", "new").await.unwrap();
    assert_eq!(values(&mut streams[29].responses, "new").await, ["new"]);
    drop(streams);
    wait_for_line(member.url(), "/metrics", "etcd_debugging_mvcc_watch_stream_total 0").await;
}

#[tokio::test]
async fn watches_from_before_and_during_an_outage_get_their_events() {
    let mut member = Server::start().await;
    let proxy = proxy(&member, "grpc-proxy start", member.url()).await;
    let through = channel(&proxy.url).await;
    let (mut before, mut during) = (Stream::open(&through, None).await, Stream::open(&through, None).await);
    before.create("k", 0);
    assert!(before.next().await.created);
    member.kill();
    during.create("k", 0);
    // The outage outlasts a request's wait for a member. The first put may fail at once, on the old connection.
    for _ in 0..2 {
        put(&through, "other", "").await.unwrap_err();
    }
    member.restart().await;
    assert!(during.next().await.created);
    put(&member.channel(), "k", "new").await.unwrap();
    for stream in [&mut before, &mut during] {
        assert_eq!(values(&mut stream.responses, "new").await, ["new"]);
    }
}

#[tokio::test]
async fn progress_and_header_revisions_never_run_ahead_of_replayed_events() {
    let member = Server::start().await;
    let proxy = proxy(&member, "grpc-proxy start", member.url()).await;
    let (direct, through) = (member.channel(), channel(&proxy.url).await);
    // Another client's watch from a future revision must not delay the progress response.
    let (mut other, mut stream) = (Stream::open(&through, None).await, Stream::open(&through, None).await);
    other.create("future", 1_000);
    stream.create("idle", 0);
    assert!(other.next().await.created && stream.next().await.created);
    for _ in 2..=12 {
        put(&direct, "k", &"x".repeat(1 << 20)).await.unwrap();
    }
    let now = put(&direct, "unwatched", "").await.unwrap();
    stream.create("k", 2);
    stream.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
    assert!(stream.next().await.created);
    let mut last = 1;
    while last < 12 {
        let response = stream.next().await;
        last += response.events.len() as i64;
        assert_eq!((response.watch_id, response.header.unwrap().revision.min(12)), (1, last));
    }
    let progress = stream.next().await;
    assert_eq!((progress.watch_id, progress.header.unwrap().revision), (-1, now));
}

#[tokio::test]
async fn watch_survives_a_half_close_and_another_clients_oversized_request() {
    let member = Server::start_with(&["--max-request-bytes=100000"]).await;
    let proxy = proxy(&member, "grpc-proxy start", member.url()).await;
    let through = channel(&proxy.url).await;
    let (mut stream, mut other) = (Stream::open(&through, None).await, Stream::open(&through, None).await);
    stream.create("k", 0);
    assert!(stream.next().await.created);
    drop(stream.requests);
    other.create(&"x".repeat(1 << 20), 0);
    let refused = within("the end", other.responses.message()).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::ResourceExhausted);
    put(&through, "k", "new").await.unwrap();
    assert_eq!(values(&mut stream.responses, "new").await, ["new"]);
}
