//! Authenticates the sender of a v2 request, by basic auth or client certificate, and checks the sender's permissions
//! for the v2 handlers. While v2 authentication is disabled, every request is permitted.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use hyper::{StatusCode, header};

use super::{
    model::{GUEST, Role, User},
    records::{Read, Records},
};
use crate::{
    runtime::Runtime,
    server::{
        api::{CommonName, LocalMember as _, Requester, V2Api},
        v2::{Api, call::Call, failure::Failure},
    },
    v2::ErrorCode,
};

const INSUFFICIENT: &str = "Insufficient credentials";

enum Sender {
    User(User),
    /// The request has no credentials, or a client certificate that names no v2 user. It gets the guest role's
    /// permissions.
    Guest,
    /// The request has invalid credentials, so it is denied all access.
    Rejected,
}

/// A record of the key access that a v2 request was granted. A long-running watch keeps it to check later that the
/// access is still permitted.
pub(in crate::server::v2) struct Permit {
    /// The user name that the sender authenticated as, by password or certificate. `None` for an anonymous request.
    user: Option<String>,
    /// The stored password hash of the user when the request was authenticated, or `None` if no password was checked.
    /// If the hash changes, the name may belong to somebody else, so the sender counts as a guest.
    password: Option<String>,
    key: String,
    writes: bool,
    recursive: bool,
}

impl Permit {
    /// Returns whether the current v2 users and roles still permit the access that this `Permit` records.
    pub async fn is_still_valid(&self, store: &dyn V2Api) -> Result<bool, Failure> {
        let records = Records(store);
        if !records.enabled().await? {
            return Ok(true);
        }
        let name = self.user.as_deref().unwrap_or_default();
        let sender = match records.user(name, Read::Local).await? {
            Some(user) if self.password.as_ref().is_none_or(|hash| *hash == user.password) => {
                Sender::User(user)
            }
            _ => Sender::Guest,
        };
        self.is_granted_to(sender, records).await
    }

    async fn is_granted_to(&self, sender: Sender, records: Records<'_>) -> Result<bool, Failure> {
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

/// Returns whether a client without credentials may write through the v2 API: v2 authentication is off, or the role
/// `guest` may write, as it does by default.
pub(crate) async fn anybody_may_write(store: &dyn V2Api) -> bool {
    let records = Records(store);
    match records.enabled().await {
        Ok(false) => true,
        Ok(true) => {
            let guest = records.roles(&[GUEST.to_owned()]).await.unwrap_or_default();
            guest.iter().any(Role::permits_any_write)
        }
        // Requests fail in the same way.
        Err(_) => false,
    }
}

impl<R: Runtime> Api<R> {
    pub(super) fn records(&self) -> Records<'_> {
        Records(&*self.host.store)
    }

    pub(in crate::server::v2) async fn require_root(&self, call: &Call) -> Result<(), Failure> {
        if !self.records().enabled().await? {
            return Ok(());
        }
        match self.authenticate(call).await? {
            Sender::User(user) if user.is_root() => Ok(()),
            _ => Err(Failure::Message(StatusCode::UNAUTHORIZED, INSUFFICIENT.into())),
        }
    }

    /// Checks that the sender of `call` may read or write `key`, depending on the HTTP method. Returns a `Permit` with
    /// which a watch can repeat the check, or an `UNAUTHORIZED` error.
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

        let sender = self.authenticate(call).await?;
        if let Sender::User(user) = &sender {
            permit.user = Some(user.user.clone());
            if !call.header(header::AUTHORIZATION).is_empty() {
                permit.password = Some(user.password.clone());
            }
        }
        if !permit.is_granted_to(sender, self.records()).await? {
            return Err(Failure::coded(ErrorCode::UNAUTHORIZED, INSUFFICIENT));
        }
        Ok(permit)
    }

    /// Authenticates the sender of `call`. The `Authorization` header takes precedence over the client's certificate.
    async fn authenticate(&self, call: &Call) -> Result<Sender, Failure> {
        let authorization = call.header(header::AUTHORIZATION);
        if authorization.is_empty() {
            let Some(CommonName(name)) = call.head.extensions.get() else { return Ok(Sender::Guest) };
            return match self.records().user(name, Read::Local).await? {
                Some(user) => Ok(Sender::User(user)),
                None => Ok(Sender::Guest),
            };
        }

        let Some((name, password)) = parse_basic_credentials(authorization) else {
            return Ok(Sender::Rejected);
        };
        let Some(user) = self.records().user(&name, Read::Local).await? else { return Ok(Sender::Rejected) };
        let requester = Requester { user: name, connection: call.connection().clone() };
        if self.host.member.compare_password(password, user.password.clone().into(), requester).await? {
            return Ok(Sender::User(user));
        }
        if self.failed_logins.admit(&self.host.member, call.ip()) {
            tracing::warn!("user-name" = user.user, "remote-addr" = call.remote(), "incorrect password");
        }
        Ok(Sender::Rejected)
    }
}

/// Parses the user name and password from an `Authorization` header with HTTP's Basic scheme. Returns `None` for any
/// other value.
fn parse_basic_credentials(authorization: &[u8]) -> Option<(String, String)> {
    const SCHEME: &[u8] = b"Basic ";
    let (scheme, encoded) = authorization.split_at_checked(SCHEME.len())?;
    if !scheme.eq_ignore_ascii_case(SCHEME) {
        return None;
    }
    let decoded = STANDARD.decode(encoded).ok()?;
    let text = String::from_utf8(decoded).ok()?;
    let (name, password) = text.split_once(':')?;
    Some((name.to_owned(), password.to_owned()))
}
