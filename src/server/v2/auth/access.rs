//! Finds out who sent a request, and whether they may. While v2 authentication is off, anybody may do anything.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use hyper::{StatusCode, header};

use super::{
    model::{GUEST, User},
    records::{Read, Records},
};
use crate::{
    runtime::Runtime,
    server::{
        api::{Asker, CommonName, LocalMember as _, V2Api},
        v2::{Api, call::Call, failure::Failure},
    },
    v2::ErrorCode,
};

const INSUFFICIENT: &str = "Insufficient credentials";

enum Sender {
    User(User),
    /// It has no credentials, or a certificate of no user.
    Guest,
    /// Its credentials are wrong.
    Rejected,
}

/// The access that a request was permitted, for a watch to check again.
pub(in crate::server::v2) struct Permit {
    /// The name that the sender has proved, if any.
    user: Option<String>,
    /// The hash of the password that has proved it. A user with another one may be somebody else.
    password: Option<String>,
    key: String,
    writes: bool,
    recursive: bool,
}

impl Permit {
    /// Whether the current users and roles still permit the access.
    pub async fn holds(&self, store: &dyn V2Api) -> Result<bool, Failure> {
        let records = Records(store);
        if !records.enabled().await? {
            return Ok(true);
        }
        let user = records.user(self.user.as_deref().unwrap_or_default(), Read::Local).await?;
        let user = user.filter(|user| self.password.as_ref().is_none_or(|hash| *hash == user.password));
        self.is_for(user.map_or(Sender::Guest, Sender::User), records).await
    }

    async fn is_for(&self, sender: Sender, records: Records<'_>) -> Result<bool, Failure> {
        let (names, recursive) = match sender {
            Sender::User(user) => (user.roles.unwrap_or_default(), self.recursive),
            // As in etcd, a guest's permission for a directory covers recursive requests for it.
            Sender::Guest => (vec![GUEST.to_owned()], false),
            Sender::Rejected => return Ok(false),
        };
        let roles = records.roles(&names).await?;
        Ok(roles.iter().any(|role| role.permits(&self.key, self.writes, recursive)))
    }
}

impl<R: Runtime> Api<R> {
    pub(super) fn records(&self) -> Records<'_> {
        Records(&*self.host.store)
    }

    pub(in crate::server::v2) async fn require_root(&self, call: &Call) -> Result<(), Failure> {
        let permitted = !self.records().enabled().await?
            || matches!(self.sender(call).await?, Sender::User(user) if user.is_root());
        permitted.then_some(()).ok_or_else(|| Failure::Message(StatusCode::UNAUTHORIZED, INSUFFICIENT.into()))
    }

    /// Refuses a request for `key` unless its sender has the permission.
    pub(in crate::server::v2) async fn require_access(
        &self,
        call: &Call,
        key: &str,
        recursive: bool,
    ) -> Result<Permit, Failure> {
        let name = call.head.extensions.get().map(|CommonName(name)| name.to_string());
        let mut permit =
            Permit { user: name, password: None, key: key.into(), writes: !call.is_read(), recursive };
        if !self.records().enabled().await? {
            return Ok(permit);
        }
        let sender = self.sender(call).await?;
        if let Sender::User(user) = &sender {
            permit.user = Some(user.user.clone());
            permit.password = (!call.header(header::AUTHORIZATION).is_empty()).then(|| user.password.clone());
        }
        let permitted = permit.is_for(sender, self.records()).await?;
        permitted.then_some(permit).ok_or_else(|| Failure::coded(ErrorCode::UNAUTHORIZED, INSUFFICIENT))
    }

    /// The header `Authorization` takes precedence over the client's certificate.
    async fn sender(&self, call: &Call) -> Result<Sender, Failure> {
        let authorization = call.header(header::AUTHORIZATION);
        if authorization.is_empty() {
            let Some(CommonName(name)) = call.head.extensions.get() else { return Ok(Sender::Guest) };
            return Ok(self.records().user(name, Read::Local).await?.map_or(Sender::Guest, Sender::User));
        }
        let Some((name, password)) = basic_credentials(authorization) else { return Ok(Sender::Rejected) };
        let Some(user) = self.records().user(&name, Read::Local).await? else { return Ok(Sender::Rejected) };
        let asker = Asker { user: name, connection: call.connection().clone() };
        if self.host.member.compare_password(password, user.password.clone().into(), asker).await? {
            return Ok(Sender::User(user));
        }
        if self.failed_logins.admit(&self.host.member, call.ip()) {
            tracing::warn!("user-name" = user.user, "remote-addr" = call.remote(), "incorrect password");
        }
        Ok(Sender::Rejected)
    }
}

/// The name and the password of HTTP's basic authentication.
fn basic_credentials(authorization: &[u8]) -> Option<(String, String)> {
    const SCHEME: &[u8] = b"Basic ";
    let (_, encoded) = authorization
        .split_at_checked(SCHEME.len())
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case(SCHEME))?;
    let decoded = String::from_utf8(STANDARD.decode(encoded).ok()?).ok()?;
    decoded.split_once(':').map(|(name, password)| (name.to_owned(), password.to_owned()))
}
