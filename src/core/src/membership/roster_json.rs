//! etcd's JSON encodings of a member and of a downgrade, which the roster reads and writes. The member JSON appears in
//! the context of configuration changes, in the backend's `Members` table, and in responses between peers.

use serde::{Deserialize, Serialize};

use super::Member;
use crate::{go, types::NodeId};

/// A cluster member in etcd's JSON format. The field order, and which empty fields are omitted, match etcd's.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberJson {
    id: u64,
    /// The member's peer URLs. The field is always written, as `null` if the list is empty.
    #[serde(rename = "peerURLs")]
    peer_urls: Option<Vec<String>>,
    #[serde(rename = "isLearner", skip_serializing_if = "is_false")]
    learner: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    name: String,
    #[serde(rename = "clientURLs", skip_serializing_if = "Option::is_none")]
    client_urls: Option<Vec<String>>,
    #[serde(rename = "isPromote", skip_serializing_if = "is_false")]
    promote: bool,
}

impl From<&Member> for MemberJson {
    fn from(member: &Member) -> Self {
        Self {
            id: member.id.0,
            peer_urls: non_empty(&member.peer_urls),
            learner: member.learner,
            name: member.name.clone(),
            client_urls: non_empty(&member.client_urls),
            promote: false,
        }
    }
}

impl From<MemberJson> for Member {
    fn from(json: MemberJson) -> Self {
        Self {
            id: NodeId(json.id),
            name: json.name,
            peer_urls: json.peer_urls.unwrap_or_default(),
            client_urls: json.client_urls.unwrap_or_default(),
            learner: json.learner,
        }
    }
}

fn is_false(value: &bool) -> bool {
    !value
}

/// Returns a copy of `list`, or `None` if it is empty.
pub(super) fn non_empty(list: &[String]) -> Option<Vec<String>> {
    if list.is_empty() { None } else { Some(list.to_vec()) }
}

/// Encodes `member` as etcd's JSON. `promote` sets `isPromote`, which marks a configuration change as a learner's
/// promotion.
pub(super) fn encode_member(member: &Member, promote: bool) -> String {
    go::json(&MemberJson { promote, ..member.into() })
}

/// Parses a member's JSON, as stored in the backend's `Members` table.
pub(super) fn parse_member(bytes: &[u8]) -> Result<Member, serde_json::Error> {
    Ok(parse_context(bytes)?.member)
}

/// The contents of a configuration change's JSON context.
pub(super) struct ChangeContext {
    pub member: Member,
    /// Whether the change promotes a learner.
    pub promote: bool,
}

/// Parses the JSON context of a configuration change.
pub(super) fn parse_context(bytes: &[u8]) -> Result<ChangeContext, serde_json::Error> {
    let json: MemberJson = serde_json::from_slice(bytes)?;
    let promote = json.promote;
    Ok(ChangeContext { member: json.into(), promote })
}

/// The downgrade state in etcd's JSON format, as stored in the backend's `Cluster` table.
#[derive(Serialize, Deserialize)]
struct DowngradeJson {
    #[serde(rename = "target-version")]
    target: String,
    enabled: bool,
}

/// Parses the stored downgrade state. Returns the target version if the downgrade is enabled.
pub(super) fn parse_downgrade(row: &[u8]) -> Result<Option<String>, serde_json::Error> {
    let json: DowngradeJson = serde_json::from_slice(row)?;
    if json.enabled { Ok(Some(json.target)) } else { Ok(None) }
}

/// Encodes the downgrade state as the JSON that is stored in the backend.
pub(super) fn encode_downgrade(target: &str, enabled: bool) -> String {
    go::json(&DowngradeJson { target: target.to_owned(), enabled })
}
