//! Implements the gRPC service `Quotas`, with which root sets, removes and lists limits on the keys and bytes stored
//! under a key prefix. `ctl quota` uses it.

use tonic::{Request, Response, Status};

use super::Inspection;
use crate::{
    go,
    mvcc::{KEY_BYTES_MAX, QUOTAS_MAX, QuotaLimits},
    runtime::Runtime,
    server::member::Handle,
    state::QuotaChange,
    wire::kontikipb::{
        PrefixQuota, QuotaListRequest, QuotaListResponse, QuotaRemoveRequest, QuotaRemoveResponse,
        QuotaSetRequest, quotas_server::Quotas,
    },
};

/// Returns the prefix quotas in the store of `member`, each with its limits and current usage.
pub(super) fn list<R: Runtime>(member: &Handle<R>) -> Vec<PrefixQuota> {
    let quotas = member.state().store().quotas();
    quotas
        .into_iter()
        .map(|(prefix, quota)| PrefixQuota {
            prefix,
            max_bytes: quota.limits.bytes,
            max_keys: quota.limits.keys,
            used_bytes: quota.used.bytes,
            used_keys: quota.used.keys,
        })
        .collect()
}

/// Returns a hash of the prefixes and limits of a member's quotas, or 0 if it has no quotas. The overview compares
/// these hashes to detect members whose quotas differ.
pub(super) fn hash<R: Runtime>(member: &Handle<R>) -> u64 {
    let quotas = member.state().store().quotas();
    let mut hash = 0;
    for (prefix, quota) in quotas {
        let encoded = QuotaChange { prefix, limits: quota.limits }.append_to(&[]);
        hash = xxhash_rust::xxh3::xxh3_64_with_seed(&encoded, hash);
    }
    hash
}

#[tonic::async_trait]
impl<R: Runtime> Quotas for Inspection<R> {
    async fn set(&self, request: Request<QuotaSetRequest>) -> Result<Response<PrefixQuota>, Status> {
        self.require_root().await?;
        let QuotaSetRequest { prefix, max_bytes, max_keys } = request.into_inner();
        // `None` is less than any `Some`, so this is `None` only if neither limit is set.
        let largest_limit = max_bytes.max(max_keys);
        if largest_limit.is_none_or(|largest| i64::try_from(largest).is_err()) {
            return Err(Status::invalid_argument(
                "a quota needs a limit of bytes or of keys, each below 2^63",
            ));
        }
        if prefix.len() > KEY_BYTES_MAX {
            return Err(Status::invalid_argument(format!(
                "the prefix of a quota has at most {KEY_BYTES_MAX} bytes"
            )));
        }
        if let Some(id) = self.member.member_without_quotas() {
            let text = format!(
                "member {id} runs etcd or a release of Kontiki without quotas, and would not enforce this one: upgrade it first"
            );
            return Err(Status::failed_precondition(text));
        }

        let change = QuotaChange { prefix, limits: QuotaLimits { keys: max_keys, bytes: max_bytes } };
        self.member.change_quota(&change).await?;
        let quotas = list(&self.member);
        match quotas.iter().find(|quota| quota.prefix == change.prefix) {
            Some(quota) => Ok(Response::new(quota.clone())),
            None if quotas.len() < QUOTAS_MAX => {
                Err(Status::aborted("another client has changed the quotas at the same time; try again"))
            }
            None => Err(Status::failed_precondition(format!(
                "{QUOTAS_MAX} prefixes have a quota already; remove one"
            ))),
        }
    }

    async fn remove(
        &self,
        request: Request<QuotaRemoveRequest>,
    ) -> Result<Response<QuotaRemoveResponse>, Status> {
        self.require_root().await?;
        self.member.catch_up().await?;
        let prefix = request.into_inner().prefix;
        if !self.member.state().store().quotas().contains_key(&prefix) {
            return Err(Status::not_found(format!(
                "the prefix {} has no quota; `quota list` shows those that have",
                go::quote(&prefix)
            )));
        }
        self.member.change_quota(&QuotaChange { prefix, limits: QuotaLimits::default() }).await?;
        Ok(Response::new(QuotaRemoveResponse {}))
    }

    async fn list(&self, _: Request<QuotaListRequest>) -> Result<Response<QuotaListResponse>, Status> {
        self.require_root().await?;
        self.member.catch_up().await?;
        Ok(Response::new(QuotaListResponse { quotas: list(&self.member) }))
    }
}
