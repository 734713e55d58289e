//! A client that leaves a watch stream without watches behind, which the member must then end, whatever faults come
//! between.

use judge::judged;
use kontiki::wire::etcdserverpb::{self as pb, watch_request::RequestUnion};
use tokio::sync::mpsc;

use super::client::Client;
use crate::{base::units::Address, cluster::simulated::SimCluster, drivers::host::Host};

/// Cancels the only watch of a stream and closes the stream's sending side. The member must then end the stream.
/// Returns `None` if the watch was not created.
pub(crate) async fn close_watch<H: Host>(cluster: &SimCluster<H>, member: Address) -> Option<()> {
    let client = Client::for_task(cluster);
    let (process, api) = cluster.api(member)?;
    let (requests, requests_at_member) = mpsc::unbounded_channel();
    let (responses_at_member, mut responses) = mpsc::channel(1);
    cluster.host.watch(process, member, api, client.proof(), requests_at_member, responses_at_member);

    let create =
        RequestUnion::CreateRequest(pb::WatchCreateRequest { key: "closed".into(), ..Default::default() });
    requests.send(pb::WatchRequest { request_union: Some(create) }).ok()?;
    let Some(Ok(created)) = client.await_or_time_out(responses.recv()).await? else { return None };
    let cancel = RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: created.watch_id });
    requests.send(pb::WatchRequest { request_union: Some(cancel) }).ok()?;
    drop(requests);

    judged!("endpoint/closed-watch");
    let ended = cluster.eventually(async { while responses.recv().await.is_some() {} }).await;
    if ended.is_none() && cluster.is_in_service(member, process) {
        cluster.fail(format!(
            "endpoint/closed-watch: member {member} keeps a stream that has no watch and can get none"
        ));
    }
    Some(())
}
