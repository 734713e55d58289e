//! Implements `kontiki ctl` with `ETCDCTL_API=2`: the commands, flags, output and exit codes of etcdctl 3.5 for the v2
//! API.
//!
//! ```text
//! line ── line::parse ──▶ Call ── Call::connect ──▶ Client ── HTTP, with failover ──▶ members
//! ```
//!
//! `tests/cli/ctl2` compares the output with etcdctl's.

mod auth;
pub(super) mod client;
mod errors;
mod globals;
mod health;
pub(super) mod http;
mod keys;
pub(super) mod keys_api;
mod line;
mod members;
mod tree;
mod watch;

use futures_util::FutureExt as _;
use tokio::signal::unix::{SignalKind, signal};

use self::{
    errors::report_bare,
    line::{Call, Parsed},
    tree::Action,
};
use super::{
    emit,
    fail::{self, Exit, Failure, Outcome},
    tree::VERSION,
    utl,
};

/// Runs an etcdctl v2 command line. `line` does not include the program name.
pub(super) fn run(line: &[String]) -> Outcome {
    match line::parse(line) {
        Parsed::Help(path) => emit(tree::usage(&path).into()),
        Parsed::Version => emit(format!("etcdctl version: {VERSION}\nAPI version: 2\n").into()),
        Parsed::Unknown(word) => {
            diag!("No help topic for '{word}'");
            Err(Failure::silent(Exit::BadInput))
        }
        Parsed::Misused(path, error) => {
            let mark = if path.last().is_some_and(|command| command.action.is_some()) { ':' } else { '.' };
            emit(format!("Incorrect Usage{mark} {error}\n\n{}", tree::usage(&path)).into())?;
            Err(report_bare(error))
        }
        Parsed::Run(action, call) => fail::block_on(dispatch(action, &call)),
    }
}

async fn dispatch(action: Action, call: &Call) -> Outcome {
    let command = match action {
        Action::Backup => return backup(call),
        Action::ClusterHealth => health::cluster_health(call).boxed_local(),
        Action::Get => keys::get(call).boxed_local(),
        Action::Ls => keys::ls(call).boxed_local(),
        Action::Set(exists) => keys::set(call, exists).boxed_local(),
        Action::SetDir(exists) => keys::set_dir(call, exists).boxed_local(),
        Action::Remove { dir } => keys::remove(call, dir).boxed_local(),
        Action::Watch => watch::watch(call).boxed_local(),
        Action::ExecWatch => watch::exec_watch(call).boxed_local(),
        Action::MemberList => members::list(call).boxed_local(),
        Action::MemberAdd => members::add(call).boxed_local(),
        Action::MemberRemove => members::remove(call).boxed_local(),
        Action::MemberUpdate => members::update(call).boxed_local(),
        Action::UserAdd => auth::user_add(call).boxed_local(),
        Action::UserGet => auth::user_get(call).boxed_local(),
        Action::UserList => auth::user_list(call).boxed_local(),
        Action::UserRemove => auth::user_remove(call).boxed_local(),
        Action::UserRoles(change) => auth::user_roles(call, change).boxed_local(),
        Action::UserPasswd => auth::user_passwd(call).boxed_local(),
        Action::RoleAdd => auth::role_add(call).boxed_local(),
        Action::RoleGet => auth::role_get(call).boxed_local(),
        Action::RoleList => auth::role_list(call).boxed_local(),
        Action::RoleRemove => auth::role_remove(call).boxed_local(),
        Action::RolePaths(change) => auth::role_paths(call, change).boxed_local(),
        Action::Auth { enable } => auth::switch(call, enable).boxed_local(),
    };

    let is_watch = matches!(action, Action::Watch | Action::ExecWatch);
    if !is_watch && !call.flags.is_on("forever") {
        return command.await;
    }
    // SIGINT is the normal way to end a watch or a `--forever` command.
    let mut interrupt = signal(SignalKind::interrupt()).map_err(report_bare)?;
    tokio::select! {
        biased;
        _ = interrupt.recv() => Ok(()),
        outcome = command => outcome,
    }
}

/// Runs the v2 `backup` command by forwarding it to `kontiki utl backup`. The only difference is that `--with-v3` is
/// off by default.
fn backup(call: &Call) -> Outcome {
    let mut line = vec!["backup".to_owned()];
    for flag in tree::BACKUP {
        let value = call.flags.text(flag.name);
        if !value.is_empty() {
            line.push(format!("--{}={value}", flag.name));
        }
    }
    utl::run(&line)
}
