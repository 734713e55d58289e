//! Fetches the statistics for `ctl top` from the first endpoint that can provide them. If none can, it explains for
//! each endpoint what went wrong.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tonic::Code;

use super::text;
use crate::{
    cli::{
        ctl::{
            client::{CallError, Client, Retry},
            globals::Settings,
            log::Logger,
        },
        fail::{Exit, Failure},
    },
    error::Refusal,
    go,
    wire::kontikipb as pb,
};

/// How long the preferred endpoint (the one that gave the last sample) is probed alone before the other endpoints are
/// probed too.
const HEAD_START: Duration = Duration::from_millis(300);

/// The cluster statistics for one update of `top`: members and problems, sizes by prefix, load and watches.
#[derive(Clone, Debug)]
pub struct Sample {
    /// The endpoint that provided the sample.
    pub endpoint: String,
    pub overview: pb::OverviewResponse,
    /// The sizes by prefix, or an error message. Counting a large store may time out, and the rest of the sample is
    /// still shown then.
    pub sizes: Result<pb::SizesResponse, String>,
    pub load: pb::LoadResponse,
    pub watches: pb::WatchesResponse,
}

impl Sample {
    /// Returns the name of the member `id`, or the id in hexadecimal if the member has no known name.
    pub fn member(&self, id: u64) -> String {
        let named = self.overview.members.iter().find(|member| member.id == id && !member.name.is_empty());
        match named {
            Some(member) => member.name.clone(),
            None => format!("{id:x}"),
        }
    }

    /// Returns the members that did not report their load or their watches, so that their clients are missing from the
    /// sample.
    pub fn absent(&self) -> Vec<&pb::Absent> {
        let mut absent: Vec<_> = self.load.absent.iter().chain(&self.watches.absent).collect();
        absent.sort_by_key(|member| member.member_id);
        absent.dedup_by_key(|member| member.member_id);
        absent
    }
}

/// The reason why `top` could not fetch a sample.
#[derive(Debug)]
pub enum Error {
    /// Authentication or authorization failed, with this explanation. Retrying will not help.
    Denied(String),
    /// No endpoint provided a sample. Holds one explanation for each endpoint that failed.
    Unavailable(Vec<String>),
}

impl Error {
    pub fn sentence(&self) -> String {
        match self {
            Self::Denied(why) => why.clone(),
            Self::Unavailable(reasons) => reasons.join("; "),
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::new(Exit::Error, text::escape(&error.sentence()))
    }
}

/// Fetches samples for `top`, with one client per endpoint. The clients share an auth token, so switching endpoints
/// needs no further login, which would require a quorum.
pub struct Source {
    /// Each endpoint with its client. The endpoint that provided the last sample is first.
    endpoints: Vec<(String, Client)>,
    prefix: Bytes,
    timeout: Duration,
    logged_in: bool,
}

impl Source {
    pub fn open(settings: &Settings, prefix: Bytes) -> Self {
        // Log lines would be written across the view.
        let all = Client::open(settings, Logger::Silent);
        let endpoints =
            settings.endpoints.iter().map(|name| (name.clone(), all.for_endpoint_eager(name))).collect();
        Self { endpoints, prefix, timeout: settings.command_timeout, logged_in: false }
    }

    /// Fetches a sample, trying the endpoints until one provides it. Stops at the first error that denies access.
    pub async fn sample(&mut self) -> Result<Sample, Error> {
        let mut untried: Vec<usize> = (0..self.endpoints.len()).collect();
        let mut reasons = Vec::new();
        while let Some(index) = self.find_responsive_endpoint(&untried, &mut reasons).await? {
            match self.read(index).await {
                Ok(sample) => {
                    self.endpoints.swap(0, index);
                    return Ok(sample);
                }
                Err(Error::Unavailable(more)) => reasons.extend(more),
                Err(denied) => return Err(denied),
            }
            untried.retain(|other| *other != index);
        }
        Err(Error::Unavailable(reasons))
    }

    /// Probes the endpoints with the indices `among` concurrently with a cheap request, so that a hung endpoint can't
    /// block the update, and returns the first to respond. If none does, appends their errors to `reasons` and returns
    /// `None`.
    async fn find_responsive_endpoint(
        &self,
        among: &[usize],
        reasons: &mut Vec<String>,
    ) -> Result<Option<usize>, Error> {
        let probe = async |index: usize| {
            if index != among[0] {
                tokio::time::sleep(HEAD_START).await;
            }
            let (_, client) = &self.endpoints[index];
            (index, client.call(Some(self.timeout), Retry::Once, pb::WhoAmIRequest {}).await)
        };
        let mut probes: FuturesUnordered<_> = among.iter().copied().map(probe).collect();
        let mut failures = Vec::new();
        while let Some((index, result)) = probes.next().await {
            match result.map_err(|error| self.explain(index, &error)) {
                Ok(_) => return Ok(Some(index)),
                Err(Error::Unavailable(more)) => failures.extend(more),
                Err(denied) => return Err(denied),
            }
        }
        reasons.append(&mut failures);
        Ok(None)
    }

    async fn read(&mut self, index: usize) -> Result<Sample, Error> {
        let (endpoint, client) = &self.endpoints[index];
        if !self.logged_in {
            client.log_in().await.map_err(|error| match error.code() {
                Code::DeadlineExceeded | Code::Unavailable => Error::Unavailable(vec![format!(
                    "logging in at {endpoint} failed ({error}): a password needs a quorum and an answer within \
                     --dial-timeout, while a client certificate needs neither"
                )]),
                _ => self.explain(index, &error),
            })?;
            self.logged_in = true;
        }
        let timeout = Some(self.timeout);
        // Send this request first, because it fails on a stale token and so renews it. The overview would instead
        // succeed with restricted content.
        let load = client
            .call(timeout, Retry::Once, pb::LoadRequest::default())
            .await
            .map_err(|error| self.explain(index, &error))?;
        let (overview, sizes, watches) = tokio::join!(
            client.call(timeout, Retry::Once, pb::OverviewRequest::default()),
            client.call(timeout, Retry::Once, pb::SizesRequest { prefix: self.prefix.clone() }),
            client.call(timeout, Retry::Once, pb::WatchesRequest::default()),
        );
        Ok(Sample {
            endpoint: endpoint.clone(),
            overview: overview.map_err(|error| self.explain(index, &error))?,
            sizes: sizes.map_err(|error| format!("no sizes: {}", self.explain(index, &error).sentence())),
            load,
            watches: watches.map_err(|error| self.explain(index, &error))?,
        })
    }

    fn explain(&self, index: usize, error: &CallError) -> Error {
        let (endpoint, client) = &self.endpoints[index];
        let denied = |why: &str| Error::Denied(format!("{why} ({error})"));
        let reason = match error.code() {
            Code::PermissionDenied => {
                return denied("top shows all keys and clients, so it needs a user with the role root");
            }
            _ if error.is_refusal(Refusal::UserEmpty) => {
                return denied("authentication is on: give --user or --cert of a user with the role root");
            }
            _ if error.is_refusal(Refusal::AuthFailed) => return Error::Denied(error.to_string()),
            Code::Unauthenticated => return denied("the token is not accepted"),
            Code::Unimplemented => format!(
                "{endpoint} has no figures for top: it is etcd, an older Kontiki or a proxy, so give \
                 --endpoints a member that runs a current Kontiki"
            ),
            Code::DeadlineExceeded => match client.connection_error() {
                Some(why) => format!("{endpoint} is unreachable ({why})"),
                None => {
                    let timeout = go::format_duration(self.timeout);
                    format!(
                        "{endpoint} did not respond within {timeout} (--command-timeout): it hangs, or it has \
                         started and catches up or waits for a quorum, which its log would say"
                    )
                }
            },
            _ => format!("{endpoint} failed ({error})"),
        };
        Error::Unavailable(vec![reason])
    }
}
