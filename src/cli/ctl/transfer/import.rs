//! Implements `ctl import`, which shows how a file differs from the store, and then writes the file's keys. It deletes
//! nothing.

use std::{
    fmt::Write as _,
    io::{IsTerminal as _, Read},
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;

use super::{
    file::{self, FILE_BYTES_MAX, Item},
    steps::{self, Plan, Written},
};
use crate::{
    cli::{
        ctl::{
            Context,
            undo::{
                cluster::{Cluster, read_failure},
                plan::Write,
            },
        },
        emit,
        fail::{Exit, Failure, Outcome},
        prompt, words,
    },
    go,
    types::{KeyRange, Revision},
};

/// How many keys of each kind are listed without `--list-all`.
const LISTED_MAX: usize = 20;

pub async fn import(context: Context) -> Outcome {
    let flags = &context.flags;
    let [path] = flags.args.as_slice() else {
        return Err(Failure::args("import takes one file"));
    };
    let file = file::parse(read(path)?)?;
    check_prefix(&file.items, &words::bytes(flags.text("prefix")))?;
    for warning in &file.warnings {
        diag!("Warning: {warning}.");
    }
    let is_dry_run = flags.is_on("dry-run");
    let is_confirmed = flags.is_on("yes");
    let with_leased = flags.is_on("with-leased");
    let is_base64 = flags.is_on("base64");
    let listed_max = if flags.is_on("list-all") { usize::MAX } else { LISTED_MAX };

    let session = context.connect().await?;
    let cluster = Cluster::reach(&session, &KeyRange::single(file.items[0].key.clone())).await?;
    let mut plan = steps::plan(&cluster, &file.items).await.map_err(read_failure)?;
    if with_leased {
        plan.new.append(&mut plan.leased);
    }
    emit(describe(&plan, listed_max).into())?;
    let mut writes = plan.new;
    writes.append(&mut plan.changed);
    if !is_base64 {
        check_encoding(&writes)?;
    }
    if let Err(error) = steps::check_permission(&cluster, &writes).await {
        return Err(Failure::error(format!("the keys can't be written ({error}). Nothing was changed")));
    }
    if is_dry_run {
        return emit("Dry run: nothing was written.\n".to_owned().into());
    }
    let total = writes.len();
    if total > 0 && !is_confirmed {
        confirm(total)?;
    }

    let mut written = Written::default();
    let ended = steps::write(&cluster, writes, &mut written).await;
    let mut text = String::new();
    append_key_list(&mut text, "not written, changed since the plan", &written.conflicts, listed_max);
    append_key_list(&mut text, "not written, above --max-request-bytes", &written.too_large, listed_max);
    let _ = writeln!(text, "Wrote {} of {}.", written.count, format_key_count(total));
    emit(text.into())?;
    match ended {
        Err(error) => Err(Failure::error(format!(
            "the import stopped early ({error}), and may have written one more batch. A second run writes what is left"
        ))),
        Ok(()) if written.count < total => Err(Failure::error("some keys were not written")),
        Ok(()) => Ok(()),
    }
}

/// Formats a number of keys, such as "1 key".
pub fn format_key_count(count: usize) -> String {
    format!("{count} key{}", if count == 1 { "" } else { "s" })
}

/// Reads the file `path`, or standard input for `-`.
#[allow(clippy::disallowed_methods, reason = "the operator's file, which may be a pipe")]
fn read(path: &str) -> Result<Vec<u8>, Failure> {
    let cannot_read = |error| Failure::new(Exit::Io, format!("read {path}: {}", go::io_text(&error)));
    let input: Box<dyn Read> = match path {
        "-" => Box::new(std::io::stdin()),
        _ => Box::new(std::fs::File::open(words::path(path)).map_err(cannot_read)?),
    };
    let mut bytes = Vec::new();
    input.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(cannot_read)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(Failure::new(
            Exit::BadInput,
            format!("the file is above {}", go::human_size(FILE_BYTES_MAX)),
        ));
    }
    Ok(bytes)
}

fn check_prefix(items: &[Item], prefix: &[u8]) -> Outcome {
    let outside: Vec<&Item> = items.iter().filter(|item| !item.key.starts_with(prefix)).collect();
    let Some(first) = outside.first() else { return Ok(()) };
    let text = format!(
        "the file has {} outside --prefix, such as {}",
        format_key_count(outside.len()),
        go::quote(&first.key)
    );
    Err(Failure::new(Exit::BadInput, text))
}

/// Fails if a field that would be written may be plain text in place of base64.
fn check_encoding(writes: &[Write]) -> Outcome {
    let mut doubts: Vec<(&Bytes, &Bytes)> = Vec::new();
    for write in writes {
        let is_new = write.seen_mod_revision == Revision(0);
        if is_new && file::may_be_plain(&write.key) {
            doubts.push((&write.key, &write.key));
        } else if let Some(value) = &write.value
            && file::may_be_plain(value)
        {
            doubts.push((&write.key, value));
        }
    }
    let Some((key, field)) = doubts.iter().min_by_key(|(_, field)| field.len()) else { return Ok(()) };
    let start = &field[..field.len().min(18)];
    let text = format!(
        "the file may have plain text in place of base64, for {}. For {}, {:?} would be written as {}. If the file is an \
         export, or these bytes are meant, add --base64",
        format_key_count(doubts.len()),
        go::quote(key),
        STANDARD.encode(start),
        go::quote(start)
    );
    Err(Failure::new(Exit::BadInput, text))
}

fn describe(plan: &Plan, listed_max: usize) -> String {
    let mut text = String::new();
    for (label, writes) in [("new", &plan.new), ("changed", &plan.changed), ("skipped", &plan.leased)] {
        let names: Vec<Bytes> = writes.iter().map(|write| write.key.clone()).collect();
        append_key_list(&mut text, label, &names, listed_max);
    }
    let _ = writeln!(
        text,
        "{} new, {} changed, {} the same",
        plan.new.len(),
        plan.changed.len(),
        plan.unchanged_keys
    );
    if !plan.leased.is_empty() {
        let skipped = format_key_count(plan.leased.len());
        let _ = writeln!(
            text,
            "Skipped {skipped} that had a lease. --with-leased creates such keys, which then never expire."
        );
    }
    text
}

fn append_key_list(text: &mut String, label: &str, names: &[Bytes], listed_max: usize) {
    for key in names.iter().take(listed_max) {
        let _ = writeln!(text, "{label}: {}", go::quote(key));
    }
    if names.len() > listed_max {
        let _ = writeln!(text, "{label}: {} more", names.len() - listed_max);
    }
}

fn confirm(total: usize) -> Outcome {
    if !std::io::stdin().is_terminal() {
        return Err(Failure::error("nothing was written, because there is no terminal to ask at: add --yes"));
    }
    if !prompt::confirm(&format!("Really write {}?", format_key_count(total))) {
        return Err(Failure::error("nothing was written"));
    }
    Ok(())
}
