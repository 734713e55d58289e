//! Implements `ctl archive snapshot`, which makes a member add a full snapshot to its continuous backup. The RPC is
//! specific to Kontiki, so the command fails against etcd.

use tonic::Code;

use super::{Context, client::Retry};
use crate::{
    cli::{
        emit,
        fail::{Exit, Failure, Outcome},
        report::{self, Cell, Column, Count},
    },
    wire::kontikipb::ArchiveSnapshotRequest,
};

const COLUMNS: [Column; 4] = [
    Column("TIMELINE", "Timeline", "timeline"),
    Column("REVISION", "Revision", "revision"),
    Column("SIZE", "Size", "size"),
    Column("NAME", "Name", "name"),
];

/// Runs `archive snapshot`. Like `snapshot save`, the command waits for the snapshot indefinitely unless
/// `--command-timeout` is given.
pub async fn snapshot(context: Context) -> Outcome {
    if !context.flags.args.is_empty() {
        return Err(Failure::args(
            "archive snapshot takes no arguments: the member writes to its --backup-url",
        ));
    }
    let has_timeout = context.flags.is_given("command-timeout");
    let session = context.connect().await?;
    // Send a short request first, so that an unreachable endpoint fails within the command timeout.
    session.member_list(false).await?;

    let timeout = if has_timeout { Some(session.settings.command_timeout) } else { None };
    let response = match session.client.call(timeout, Retry::Once, ArchiveSnapshotRequest {}).await {
        Err(error) if error.code() == Code::Unimplemented => {
            let text = "this endpoint is etcd, a proxy or an older release of Kontiki; use the endpoint of a member with --backup-url";
            return Err(Failure::new(Exit::BadFeature, text));
        }
        result => result?,
    };

    let row = [
        Cell::of(response.timeline),
        Cell::number(response.revision),
        Cell::size(response.size_bytes),
        Cell::of(response.name),
    ];
    let printed = report::print(session.printer.format(), &COLUMNS, Count::One, &[row]);
    emit(printed.map_err(|unsupported| Failure::new(Exit::BadFeature, unsupported.0))?)
}
