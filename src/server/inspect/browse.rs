//! Implements the gRPC service `Browse`, which the web console uses to show the caller's identity and permissions, and
//! the past revisions of a key.

use tonic::{Request, Response, Status};

use super::Inspection;
use crate::{
    auth::Need,
    error::Refusal,
    runtime::Runtime,
    server::api::{LocalMember as _, convert},
    types::{KeyRange, Revision},
    wire::{
        RawKeyValue,
        auth::permission_to_wire,
        kontikipb::{self as pb, browse_server::Browse},
        mvccpb::{Event, event::EventType},
    },
};

const REVISIONS_MAX: usize = 100;
const BYTES_MAX: usize = 4 << 20;

#[tonic::async_trait]
impl<R: Runtime> Browse for Inspection<R> {
    async fn who_am_i(&self, _: Request<pb::WhoAmIRequest>) -> Result<Response<pb::WhoAmIResponse>, Status> {
        let client = self.admit()?;
        let identity = client.who().await?;
        let users = self.member.users().await;
        let is_known = users.enabled() && users.user(&identity.user).is_some();
        let permissions = users.permissions_of(&identity.user).cloned().map(permission_to_wire).collect();
        Ok(Response::new(pb::WhoAmIResponse {
            header: Some(convert::response_header(self.member.header())),
            auth_enabled: users.enabled(),
            by_certificate: is_known && client.token().is_none(),
            is_root: self.member.permits(&identity, &[Need::Root]).await.is_ok(),
            user: if is_known { identity.user } else { String::new() },
            permissions,
        }))
    }

    async fn key_history(
        &self,
        request: Request<pb::KeyHistoryRequest>,
    ) -> Result<Response<pb::KeyHistoryResponse>, Status> {
        let client = self.admit()?;
        let pb::KeyHistoryRequest { key, before_revision, limit } = request.into_inner();
        if key.is_empty() {
            return Err(Refusal::EmptyKey.into());
        }
        let before = Revision(if before_revision > 0 { before_revision } else { i64::MAX });
        let limit = if limit == 0 { REVISIONS_MAX } else { REVISIONS_MAX.min(limit as usize) };
        let needs = vec![Need::Read(KeyRange::single(key.clone()))];

        let reading = self.member.read_state(|state| {
            let key = key.clone();
            let step = move || Some(state.store().key_history(&key, before, limit, BYTES_MAX));
            let requester = self.client.connection().clone().into();
            async move {
                let result = self.member.readers().chunked.run(requester, step).await?;
                self.member.convert_read_result(result)
            }
        });
        let history = client.read(|| needs, |_| reading).await?;

        let events = history.events.into_iter().map(|event| Event {
            r#type: if event.deleted { EventType::Delete } else { EventType::Put }.into(),
            kv: Some(RawKeyValue(event.kv.0)),
            prev_kv: None,
        });
        Ok(Response::new(pb::KeyHistoryResponse {
            header: convert::header_at_revision(self.member.header(), history.now),
            events: events.collect(),
            more: history.more,
            compact_revision: history.compacted.0.max(0),
        }))
    }
}
