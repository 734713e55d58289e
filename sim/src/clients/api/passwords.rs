//! Tests users with a pre-hashed password or no password, and checks that a user without roles is denied privileged
//! RPCs. This is part of the `WholeApi` workload.
//!
//! The history records the equivalent plain-text password, so that the authorization oracle can check each login.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use kontiki::{
    error::Refusal,
    server::settings::{Bcrypt, PasswordHasher as _},
    wire::{
        authpb,
        etcdserverpb::{self as pb, alarm_request::AlarmAction},
        v3electionpb as electionpb,
    },
};

use super::{ApiClient, Incoming, NUMBER, TIMEOUT};
use crate::{
    check::api::refusals::STRANGER,
    clients::client::{Client, Passwords},
    drivers::{host::Host, streams::Opening},
    history::{Call, Outcome},
};

const HASHED: &str = "hashed";
const WITHOUT: &str = "passwordless";

/// Returns the base64-encoded bcrypt hash of `password`, as a client sends it in `hashed_password`.
fn bcrypt_hash(password: &str) -> String {
    STANDARD.encode(Bcrypt(4).hash(password, [7; 16]))
}

/// Builds the request that adds the user without a password. The member must ignore both passwords in it.
fn add_passwordless_user(password: &str) -> pb::AuthUserAddRequest {
    pb::AuthUserAddRequest {
        name: WITHOUT.to_owned(),
        password: password.to_owned(),
        options: Some(authpb::UserAddOptions { no_password: true }),
        hashed_password: bcrypt_hash("given"),
    }
}

/// Builds a password change for the user [`HASHED`].
fn change_password(password: &str, hashed_password: String) -> pb::AuthUserChangePasswordRequest {
    pb::AuthUserChangePasswordRequest {
        name: HASHED.to_owned(),
        password: password.to_owned(),
        hashed_password,
    }
}

fn alarm(action: AlarmAction) -> pb::AlarmRequest {
    pb::AlarmRequest { action: action.into(), member_id: STRANGER, alarm: 0 }
}

impl<H: Host> ApiClient<H> {
    /// Adds either a user without a password or one with a hashed password, and tries to log in as that user. Returns
    /// `None` if a step failed or the fault phase has ended.
    pub(super) async fn add_users(&self) -> Option<()> {
        // By this time, most plans have enabled authentication.
        self.cluster.until(self.rng.between(self.until / 3, self.until * 3 / 4)).await;
        if self.rng.chance(400_000) { self.add_without_password().await } else { self.add_with_hash().await }
    }

    /// Sends the request `sent`, but records the equivalent request `recorded` in the history. Returns `None` unless
    /// the call succeeded.
    async fn change(&self, sent: impl Into<Call>, recorded: impl Into<Call>) -> Option<()> {
        let member = self.pick_member()?;
        // The client gets its token with this first call, if it needs one.
        self.client.call(member, pb::AuthUserListRequest {}).await.reply()?;

        let pending = self.client.record_call(member, &recorded.into());
        let exchange = self.client.exchange(member, sent.into(), self.client.proof());
        let response = self.client.await_or_time_out(exchange).await;
        self.client.record_response(pending, response).reply()?;
        Some(())
    }

    async fn log_in_as(&self, name: &str, password: &str) -> Option<Outcome> {
        let request = pb::AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
        let client = Client::new(self.cluster.clone(), NUMBER + 2, TIMEOUT);
        Some(client.call_once(self.pick_member()?, request.into()).await)
    }

    async fn add_without_password(&self) -> Option<()> {
        let sent = add_passwordless_user("given");
        let recorded = add_passwordless_user("(none that anybody could give)");
        self.change(sent, recorded).await?;

        for password in ["given", ""] {
            let outcome = self.log_in_as(WITHOUT, password).await?;
            // etcd's error for such a user has no gRPC code of its own.
            if outcome == Outcome::Unknown(Refusal::NoPasswordUser.to_string()) {
                judge::judged!("api/no-password");
            }
            if let Outcome::Refused { message, .. } = outcome
                && message == Refusal::AuthFailed.to_string()
            {
                self.cluster.fail(format!(
                    "api/no-password: a user who has no password was refused with {message:?}"
                ));
            }
        }
        Some(())
    }

    async fn add_with_hash(&self) -> Option<()> {
        // As in etcd, `hashed_password` is used only by a password change whose plain password is empty.
        let name = HASHED.to_owned();
        let ignored = bcrypt_hash("ignored");
        let last = Passwords::first(HASHED);
        let options = if self.rng.chance(500_000) { Some(authpb::UserAddOptions::default()) } else { None };
        let add = pb::AuthUserAddRequest {
            name,
            password: "plain".into(),
            options,
            hashed_password: ignored.clone(),
        };
        self.change(add.clone(), add).await?;
        self.log_in_as(HASHED, self.rng.pick::<&str>(&["plain", "ignored"])).await?;

        let sent = if self.rng.chance(700_000) {
            change_password("", bcrypt_hash(&last))
        } else {
            change_password(&last, ignored)
        };
        self.change(sent, change_password(&last, String::new())).await?;
        self.log_in_as(HASHED, self.rng.pick::<&str>(&["plain", "ignored", ""])).await?;
        self.check_forbidden().await
    }

    /// Sends privileged requests as a user without roles, and checks that they are denied. They are not recorded in the
    /// history, so the authorization oracle does not see them.
    async fn check_forbidden(&self) -> Option<()> {
        let client = Client::new(self.cluster.clone(), NUMBER + 1, TIMEOUT);
        let member = self.pick_member()?;
        client.become_user(Some(HASHED.to_owned()));
        if !client.log_in(member).await {
            return None;
        }

        let calls: [Call; 7] = [
            alarm(AlarmAction::Activate).into(),
            alarm(AlarmAction::Deactivate).into(),
            pb::HashRequest {}.into(),
            pb::DowngradeRequest::default().into(),
            pb::MoveLeaderRequest { target_id: STRANGER }.into(),
            pb::MemberRemoveRequest { id: STRANGER }.into(),
            pb::MemberPromoteRequest { id: STRANGER }.into(),
        ];
        let streams = [
            Opening::Snapshot,
            Opening::RangeStream(pb::RangeRequest { key: "k".into(), ..Default::default() }),
            Opening::Observe(electionpb::LeaderRequest { name: "observed".into() }),
        ];
        for opening in streams.into_iter().chain(calls.map(Opening::Call)) {
            let mut stream = Incoming::open(&client, member, opening).await?;
            let first = stream.next().await?;
            self.cluster.probe.count("request without the role for it");
            stream.fail_if("api/forbidden", stream.served()?.forbidden(first.as_ref().err()));
        }
        Some(())
    }
}
