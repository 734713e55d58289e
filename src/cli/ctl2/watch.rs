//! The v2 commands `watch` and `exec-watch`. They long-poll for the changes of a key, and print each change or run a
//! program for it.

use std::{io::Write as _, process::Stdio};

use hyper::Method;

use super::{
    client::{Client, Error},
    errors::{report_keys_error, report_labelled},
    keys,
    keys_api::{Reply, request},
    line::Call,
};
use crate::cli::{
    emit,
    fail::{Exit, Failure, Outcome, exec_text},
    words,
};

/// Watches a v2 key by long polling, and returns its changes one at a time.
struct Watcher<'a> {
    client: Client,
    key: &'a str,
    recursive: bool,
    /// The modified index of the last change received, after which the watch resumes. 0 means that it waits for the
    /// next change from now on.
    after: u64,
}

impl<'a> Watcher<'a> {
    fn new(call: &Call, client: Client, key: &'a str) -> Self {
        let after = call.flags.int("after-index").cast_unsigned();
        Self { client, key, recursive: call.flags.is_on("recursive"), after }
    }

    async fn next(&mut self) -> Result<Reply, Failure> {
        let index = if self.after == 0 { 0 } else { self.after.wrapping_add(1) };
        let query = [
            ("wait", "true".into()),
            ("waitIndex", index.to_string()),
            ("recursive", self.recursive.to_string()),
        ];
        let wait = request(Method::GET, self.key, query);
        loop {
            match self.client.send(&wait).await.and_then(|response| Reply::of(&response)) {
                // The server closed the long poll without an event, so poll again.
                Err(Error::EmptyBody) => {}
                Err(error) => return Err(report_keys_error(error)),
                Ok(reply) => {
                    self.after = reply.node.modified_index;
                    return Ok(reply);
                }
            }
        }
    }
}

pub async fn watch(call: &Call) -> Outcome {
    let client = call.connect().await?.client;
    let mut watcher = Watcher::new(call, client, keys::key(call)?);
    loop {
        let reply = watcher.next().await?;
        if reply.node.dir {
            continue;
        }
        if watcher.recursive {
            emit(format!("[{}] {}\n", reply.action.name(), reply.node.key).into())?;
        }
        keys::print(call, &reply)?;
        if !call.flags.is_on("forever") {
            return Ok(());
        }
    }
}

/// Runs the v2 command `exec-watch`: starts the given program for each change of the key, without waiting for it to
/// exit.
pub async fn exec_watch(call: &Call) -> Outcome {
    let client = call.connect().await?.client;
    let words = &call.flags.args[..];
    let has_separator = words.iter().skip(1).any(|word| word == "--");
    let (key, program, args) = match words {
        [key, _, program, args @ ..] if has_separator => (key, program, args),
        // Without `--`, the key is the last word.
        [program, args @ .., key] if !has_separator => (key, program, args),
        _ => return Err(report_labelled(Exit::BadArgs, "key and command to exec required")),
    };

    let mut watcher = Watcher::new(call, client, key);
    loop {
        let Reply { action, node, .. } = watcher.next().await?;
        if node.dir {
            diag!("Ignored dir {} change", node.key);
            continue;
        }
        let started = tokio::process::Command::new(words::path(program))
            .args(args.iter().map(|arg| words::path(arg)))
            .env("ETCD_WATCH_ACTION", action.name())
            .env("ETCD_WATCH_MODIFIED_INDEX", node.modified_index.to_string())
            .env("ETCD_WATCH_KEY", node.key)
            .env("ETCD_WATCH_VALUE", node.value.unwrap_or_default())
            .stdin(Stdio::null())
            .spawn();
        if let Err(error) = started {
            // etcdctl ends this line without a newline.
            let _ = write!(std::io::stderr(), "{}", exec_text(program, &error));
            return Err(Failure::silent(Exit::Error));
        }
    }
}
