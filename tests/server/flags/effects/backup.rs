//! Tests, with real processes, the effects of the flags for the continuous backup and for the snapshot file
//! `member/snap/db`.

use std::fs;

use serde_json::Value;
use support::{
    http::metric,
    process::utl,
    server::{Member, Server},
    wait::{eventually, until},
};

use super::write_revisions;

/// Starts a member that backs up to `archive` in its temporary directory, and waits for the first snapshot.
async fn start_archiving(flags: &str) -> Server {
    let member = Member::new();
    let archive = member.dir().join("archive");
    let server = member.line(flags).flag("--backup-url").flag(archive).start().await;
    until("the first snapshot", async || archived_revision(&server).await == 1).await;
    server
}

/// Returns the newest revision in the member's continuous backup according to its metrics, or 0 if the metric is
/// absent.
async fn archived_revision(server: &Server) -> i64 {
    metric(server.url(), "kontiki_backup_revision").await.unwrap_or_default() as i64
}

#[tokio::test]
async fn backup_max_lag_controls_when_a_write_is_uploaded() {
    let (lazy, usual) = tokio::join!(start_archiving("--backup-max-lag=1h"), start_archiving(""));
    write_revisions(&lazy, 1).await;
    for _ in 0..2 {
        let revision = write_revisions(&usual, 1).await;
        until("an upload", async || archived_revision(&usual).await == revision).await;
    }
    assert_eq!(archived_revision(&lazy).await, 1);
}

#[tokio::test]
async fn backup_key_file_encrypts_the_archive_and_must_not_be_empty() {
    let dir = tempfile::tempdir().unwrap();
    let key = dir.path().join("key");
    utl(["archive", "new-key"]).arg(&key).succeed().await;
    let server = start_archiving(&format!("--backup-key-file={}", key.display())).await;
    let archive = server.member.dir().join("archive");
    let listed = utl(["archive", "list", "--objects"]).arg(&archive).succeed().await;
    assert!(listed.lines().count() >= 2 && listed.lines().all(|line| line.ends_with(".gz.age")), "{listed}");

    let line = [&format!("--backup-url={}", archive.display()), "--backup-key-file="].map(String::from);
    let (_, extensions) = kontiki::cli::server::parse_extended(&line, &Default::default()).unwrap();
    let error = kontiki::archive::BackupKeys::read(&extensions.backup_key_file.unwrap()).unwrap_err();
    assert!(error.to_string().contains("its value is empty"), "{error}");
}

#[tokio::test]
async fn backup_snapshots_older_than_the_retention_are_removed() {
    let server =
        start_archiving("--backup-max-lag=250ms --backup-snapshot-interval=1s --backup-retention=1s").await;
    let list = utl(["archive", "list", "-w", "json"]).arg(server.member.dir().join("archive"));
    eventually("the first snapshot is removed", async || {
        write_revisions(&server, 1).await;
        let listed = list.run().await.result()?;
        let spans: Value = serde_json::from_str(&listed).unwrap();
        if spans[0]["fromRevision"].as_i64() > Some(1) { Ok(()) } else { Err(listed) }
    })
    .await;
}

#[tokio::test]
async fn wal_is_kept_up_to_its_limit_while_the_backup_store_is_unavailable() {
    let gaps = async |limit: &str| {
        let flags = "--backup-max-lag=100ms --max-wals=1 --snapshot-count=5 --memory-budget-bytes=268435456";
        let server = start_archiving(&format!("{flags} {limit}")).await;
        let [archive, away] = ["archive", "away"].map(|name| server.member.dir().join(name));
        server.stop().await;
        fs::rename(&archive, &away).and_then(|()| fs::write(&archive, "")).unwrap();
        let server = server.member.start().await;
        for _ in 0..47 {
            server.ctl().line("put large").stdin(vec![b'x'; 1_400_000]).succeed().await;
        }
        let checkpoints = || server.log().matches("saved snapshot").count();
        let before = checkpoints();
        until("checkpoints", async || write_revisions(&server, 5).await > 0 && checkpoints() > before + 2)
            .await;
        let revision = write_revisions(&server, 1).await;
        server.stop().await;
        fs::remove_file(&archive).and_then(|()| fs::rename(&away, &archive)).unwrap();
        let server = server.member.start().await;
        let count = async || metric(server.url(), "kontiki_backup_gaps_total").await;
        until("it goes on", async || {
            archived_revision(&server).await == revision || count().await > Some(0.0)
        })
        .await;
        count().await
    };
    assert_eq!(tokio::join!(gaps(""), gaps("--backup-max-wal-bytes=0")), (Some(0.0), Some(1.0)));
}

#[tokio::test]
async fn snap_db_is_refreshed_at_the_given_interval() {
    let server = Server::start_with(&["--snap-db-interval=1s"]).await;
    let status = utl(["snapshot", "status", "-w", "json"]).arg(server.member.data_dir.join("member/snap/db"));
    for _ in 0..2 {
        let revision = write_revisions(&server, 1).await;
        eventually("a refresh", async || {
            let printed = status.run().await.result()?;
            let saved: Value = serde_json::from_str(&printed).unwrap();
            if saved["revision"] == revision { Ok(()) } else { Err(printed) }
        })
        .await;
    }
}

#[tokio::test]
async fn snap_db_is_a_placeholder_if_its_interval_is_zero() {
    let member = support::server::Member::new().flag("--snap-db-interval=0");
    let server = member.start().await;
    write_revisions(&server, 1).await;
    server.stop().await;
    let done = utl(["snapshot", "status"]).arg(member.data_dir.join("member/snap/db")).run().await;
    assert!(done.code == Some(1) && done.err.contains("is a placeholder"), "{done:?}");
}
