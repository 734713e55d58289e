//! Implements `kontiki ctl`, a client for any etcd endpoint with the commands, flags, output formats, exit codes and
//! messages of etcdctl 3.5. This module parses the command line and dispatches to the submodule of each command.
//!
//! ```text
//! line ── tree::find ──▶ command ── Flags::parse ──▶ Context ── connect ──▶ Session ── call ──▶ Reply
//!                                                                                                 │
//!                                      exit code ◀── Failure or nothing ◀── emit ◀── Printer::print
//! ```
//!
//! - A command checks its arguments first, then the environment and the format. Then it connects. So errors are
//!   reported in etcdctl's order.
//! - A command returns an [`Outcome`]; only [`main`] turns it into an exit code.
//! - `tests/cli/recorded` compares the output with etcdctl's.
//!
//! Deliberate differences from etcdctl: `alarm disarm -w fields` does not crash, `txn` can compare leases, and single
//! quotes in `txn` keep the whole word.

mod archive;
mod auth;
mod check;
mod client;
mod copy_v2;
mod doctor;
mod endpoint;
mod globals;
mod kv;
mod lease;
mod lock;
mod log;
mod maintenance;
mod member;
mod mirror;
mod progress;
mod quota;
mod requests;
mod role;
mod snapshot;
mod status;
mod top;
mod transfer;
pub(super) mod tree;
mod trial;
mod txn;
mod undo;
mod user;
mod watch;

use std::pin::Pin;

use tokio::signal::unix::{Signal, SignalKind, signal};

use self::{
    client::{CallError, Client, Retry},
    globals::Settings,
    log::Logger,
    tree::{Action, Found},
};
use super::{
    completion, ctl2, emit,
    fail::{self, Exit, Failure, Outcome},
    gnu_flags::{self as flags, Flags, Refused},
    output::{self, Printer, Reply},
    prompt,
    unary::Unary,
};
use crate::wire::etcdserverpb::{self as pb, downgrade_request::DowngradeAction};

// Re-exported so that these released public paths keep working.
pub use super::tree::{API_VERSION, VERSION};
pub use crate::go::parse_duration;

/// Runs `kontiki ctl` with the command-line arguments after the program name, and returns the process exit code.
pub fn main(line: &[String]) -> i32 {
    let outcome = match std::env::var("ETCDCTL_API").unwrap_or_default().as_str() {
        "" | "3" => completion::respond(&tree::PROGRAM, line).unwrap_or_else(|| run(line)),
        "2" => ctl2::run(line),
        other => {
            diag!("unsupported API version: {other}");
            Err(Failure::silent(Exit::Error))
        }
    };
    fail::exit_code(outcome)
}

fn run(line: &[String]) -> Outcome {
    let found = match tree::find(line) {
        Ok(found) => found,
        Err(text) => {
            diag!("Error: {text}\nRun 'etcdctl --help' for usage.");
            return Err(Failure::new(Exit::Error, text));
        }
    };
    let flags = match Flags::parse(found.flags(), &found.line) {
        Ok(flags) => flags,
        Err(Refused::Help) => return usage(&found),
        Err(Refused::Text(text)) => {
            usage(&found)?;
            diag!("Error: {text}\n");
            return Err(Failure::new(Exit::Error, text));
        }
    };
    match found.command().action {
        None => usage(&found),
        Some(Action::Help) => help(&flags),
        Some(Action::Options) => emit(tree::options().into()),
        Some(Action::Version) => {
            emit(format!("etcdctl version: {VERSION}\nAPI version: {API_VERSION}\n").into())
        }
        Some(Action::Completion) => completion::print(tree::PROGRAM.root, &flags),
        Some(Action::SnapshotStatus) => snapshot::status(&flags),
        Some(Action::SnapshotRestore) => snapshot::restore(&flags),
        Some(action) => fail::block_on(dispatch(action, Context { flags })),
    }
}

/// Returns the future that runs the command `action`. Each command's future is boxed; otherwise the compiler would
/// merge them all into one huge function.
fn dispatch(action: Action, context: Context) -> Pin<Box<dyn Future<Output = Outcome>>> {
    match action {
        Action::Get => Box::pin(kv::get(context)),
        Action::Put => Box::pin(kv::put(context)),
        Action::Del => Box::pin(kv::del(context)),
        Action::Undo => Box::pin(undo::undo(context)),
        Action::Export => Box::pin(transfer::export(context)),
        Action::Import => Box::pin(transfer::import(context)),
        Action::QuotaSet => Box::pin(quota::set(context)),
        Action::QuotaList => Box::pin(quota::list(context)),
        Action::QuotaRemove => Box::pin(quota::remove(context)),
        Action::ArchiveSnapshot => Box::pin(archive::snapshot(context)),
        Action::Doctor => Box::pin(doctor::doctor(context)),
        Action::Top => Box::pin(top::top(context)),
        Action::Trial => Box::pin(trial::trial(context)),
        Action::Txn => Box::pin(txn::txn(context)),
        Action::Compaction => Box::pin(kv::compaction(context)),
        Action::Watch => Box::pin(watch::watch(context)),
        Action::LeaseGrant => Box::pin(lease::grant(context)),
        Action::LeaseRevoke => Box::pin(lease::revoke(context)),
        Action::LeaseTimeToLive => Box::pin(lease::time_to_live(context)),
        Action::LeaseList => Box::pin(lease::list(context)),
        Action::LeaseKeepAlive => Box::pin(lease::keep_alive(context)),
        Action::MemberAdd => Box::pin(member::add(context)),
        Action::MemberRemove => Box::pin(member::remove(context)),
        Action::MemberUpdate => Box::pin(member::update(context)),
        Action::MemberPromote => Box::pin(member::promote(context)),
        Action::MemberList => Box::pin(member::list(context)),
        Action::EndpointHealth => Box::pin(endpoint::health(context)),
        Action::EndpointStatus => Box::pin(endpoint::status(context)),
        Action::EndpointHashKv => Box::pin(endpoint::hash_kv(context)),
        Action::AlarmList => Box::pin(maintenance::alarm_list(context)),
        Action::AlarmDisarm => Box::pin(maintenance::alarm_disarm(context)),
        Action::Defrag => Box::pin(maintenance::defrag(context)),
        Action::MoveLeader => Box::pin(maintenance::move_leader(context)),
        Action::AuthEnable => Box::pin(auth::enable(context)),
        Action::AuthDisable => Box::pin(auth::disable(context)),
        Action::AuthStatus => Box::pin(auth::status(context)),
        Action::UserAdd => Box::pin(user::add(context)),
        Action::UserDelete => Box::pin(user::delete(context)),
        Action::UserGet => Box::pin(user::get(context)),
        Action::UserList => Box::pin(user::list(context)),
        Action::UserPasswd => Box::pin(user::passwd(context)),
        Action::UserGrantRole => Box::pin(user::grant_role(context)),
        Action::UserRevokeRole => Box::pin(user::revoke_role(context)),
        Action::RoleAdd => Box::pin(role::add(context)),
        Action::RoleDelete => Box::pin(role::delete(context)),
        Action::RoleGet => Box::pin(role::get(context)),
        Action::RoleList => Box::pin(role::list(context)),
        Action::RoleGrantPermission => Box::pin(role::grant_permission(context)),
        Action::RoleRevokePermission => Box::pin(role::revoke_permission(context)),
        Action::MakeMirror => Box::pin(mirror::make_mirror(context)),
        Action::CopyV2 => Box::pin(copy_v2::copy_v2(context)),
        Action::Lock => Box::pin(lock::lock(context)),
        Action::Elect => Box::pin(lock::elect(context)),
        Action::SnapshotSave => Box::pin(snapshot::save(context)),
        Action::CheckPerf => Box::pin(check::perf(context)),
        Action::CheckDatascale => Box::pin(check::datascale(context)),
        Action::DowngradeValidate => Box::pin(maintenance::downgrade(context, DowngradeAction::Validate)),
        Action::DowngradeEnable => Box::pin(maintenance::downgrade(context, DowngradeAction::Enable)),
        Action::DowngradeCancel => Box::pin(maintenance::downgrade(context, DowngradeAction::Cancel)),
        // These need no server. `run` has handled them already.
        Action::Version
        | Action::Completion
        | Action::Help
        | Action::Options
        | Action::SnapshotStatus
        | Action::SnapshotRestore => Box::pin(async { Ok(()) }),
    }
}

fn usage(found: &Found) -> Outcome {
    emit(tree::usage(found).into())
}

/// Runs `help`: prints the usage of the command named in the arguments, or of the whole program if none is named.
fn help(flags: &Flags) -> Outcome {
    match tree::find(&flags.args) {
        Ok(found) => usage(&found),
        Err(_) => {
            diag!("Unknown help topic [`{}`]", flags.args.join("` `"));
            usage(&tree::PROGRAM.whole(Vec::new()))
        }
    }
}

/// Returns a stream of the signal `kind`. From then on, that signal no longer terminates the process.
fn listen_for(kind: SignalKind) -> Result<Signal, Failure> {
    signal(kind).map_err(|error| Failure::new(Exit::Io, error.to_string()))
}

/// The parsed flags and arguments of a command, before the environment is read and a connection is made.
struct Context {
    flags: Flags,
}

impl Context {
    /// Reads the global settings and creates a session without authenticating. The command must log in itself.
    async fn open(mut self) -> Result<Session, Failure> {
        let (settings, printer) = globals::resolve(&mut self.flags, &[]).await?;
        Ok(Session { client: Client::open(&settings, Logger::Command), settings, printer })
    }

    /// Reads the global settings, connects to the endpoints, and authenticates if a user is set.
    async fn connect(self) -> Result<Session, Failure> {
        self.connect_ignoring(&[]).await
    }

    /// Like [`Self::connect`], but does not warn about the `ETCDCTL_*` environment variables in `variables`, which the
    /// command reads itself.
    async fn connect_ignoring(mut self, variables: &[&str]) -> Result<Session, Failure> {
        let (settings, printer) = globals::resolve(&mut self.flags, variables).await?;
        Session::connect(settings, printer).await
    }
}

/// The gRPC client, global settings and output printer that a command uses.
struct Session {
    client: Client,
    settings: Settings,
    printer: Box<dyn Printer>,
}

impl Session {
    async fn connect(settings: Settings, printer: Box<dyn Printer>) -> Result<Self, Failure> {
        let client = Client::connect(&settings, Logger::Command).await?;
        Ok(Self { client, settings, printer })
    }

    /// Sends a unary request, with `--command-timeout` as the deadline for all attempts.
    async fn call<M: Unary>(&self, retry: Retry, message: M) -> Result<M::Response, CallError> {
        self.client.call(Some(self.settings.command_timeout), retry, message).await
    }

    /// Prints `reply` in the `--write-out` format. Fails if that format does not support this kind of reply.
    fn print(&self, reply: &Reply) -> Outcome {
        let output =
            self.printer.print(reply).map_err(|unsupported| Failure::new(Exit::BadFeature, unsupported.0))?;
        emit(output)
    }

    /// Requests the cluster's member list.
    async fn member_list(&self, linearizable: bool) -> Result<pb::MemberListResponse, CallError> {
        let request = pb::MemberListRequest { linearizable };
        self.call(Retry::Repeatable, request).await
    }
}
