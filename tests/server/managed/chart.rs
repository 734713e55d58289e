//! Tests the Helm chart in `deploy/chart` by rendering it with `helm template` and inspecting the StatefulSet. One test
//! also starts real processes with the rendered flags.

use std::{env, process::Command};

use serde::Deserialize as _;
use serde_yaml_ng::{Deserializer, Value};
use support::{
    process::{Signal, utl},
    wait::until,
};

use super::set::Set;

/// Renders the chart with `--set values`, and returns the StatefulSet's `spec`, or Helm's error message.
fn render(values: &str) -> Result<Value, String> {
    let mut helm = Command::new(env::var_os("HELM").unwrap_or_else(|| "helm".into()));
    helm.args(["template", "db", concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/chart"), "--set", values]);
    let output = helm.output().expect("helm runs");
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into_owned());
    }
    let mut documents =
        Deserializer::from_slice(&output.stdout).map(|document| Value::deserialize(document).unwrap());
    Ok(documents.find(|document| document["kind"] == "StatefulSet").expect("a StatefulSet")["spec"].clone())
}

fn listed(set: &Value) -> usize {
    let variables = set["template"]["spec"]["containers"][0]["env"].as_sequence().unwrap();
    let cluster = variables.iter().find(|variable| variable["name"] == "CLUSTER").unwrap();
    cluster["value"].as_str().unwrap().split(',').count()
}

#[test]
#[ignore = "needs helm (HELM, or on the PATH)"]
fn lowering_replicas_after_members_leaves_the_pod_template_unchanged() {
    let five = render("replicas=5,tls.peer=tls,tls.client=tls").unwrap();
    assert_eq!((five["replicas"].as_u64(), listed(&five)), (Some(5), 5));
    assert_eq!(five["podManagementPolicy"], "Parallel");
    let (first, second) = (render("replicas=3,members=1").unwrap(), render("replicas=1,members=1").unwrap());
    assert_eq!((first["replicas"].as_u64(), listed(&first)), (Some(3), 1));
    assert_eq!(first["template"], second["template"]);
    assert_eq!(second["template"], render("replicas=1").unwrap()["template"]);
    assert_eq!(render("replicas=0").unwrap()["replicas"].as_u64(), Some(0));
    assert!(render("replicas=3,members=5").unwrap_err().contains("members must not exceed replicas"));
}

#[test]
#[ignore = "needs helm (HELM, or on the PATH)"]
fn continuous_backup_gets_its_flags_credentials_and_volume() {
    let pod = |values: &str| render(values).unwrap()["template"]["spec"].clone();
    let flags = |pod: &Value| -> Vec<String> {
        let args = pod["containers"][0]["args"].as_sequence().unwrap().iter().filter_map(Value::as_str);
        args.filter(|arg| arg.starts_with("--backup") || arg.starts_with("--snap-db"))
            .map(String::from)
            .collect()
    };
    let off = pod("replicas=3");
    assert!(flags(&off).is_empty() && off["containers"][0]["envFrom"].is_null());
    assert_eq!(pod("backup=null"), off);

    let bucket =
        pod("backup.url=s3://b/$(NAME) #a,backup.secret=keys,backup.serviceAccount=writer,backup.maxLag=2s,\
         backup.snapshotInterval=1h,backup.retention=0,backup.snapDbInterval=5m");
    let expected = [
        "--backup-max-lag=2s",
        "--backup-retention=0",
        "--backup-snapshot-interval=1h",
        "--backup-url=s3://b/$$(NAME) #a",
        "--snap-db-interval=5m",
    ];
    assert_eq!(flags(&bucket), expected);
    assert_eq!(bucket["containers"][0]["envFrom"][0]["secretRef"]["name"], "keys");
    assert_eq!(bucket["serviceAccountName"], "writer");

    let directory = pod("backup.claim=shared");
    assert_eq!(flags(&directory), ["--backup-url=/backup"]);
    assert_eq!(directory["volumes"][0]["persistentVolumeClaim"]["claimName"], "shared");
    assert_eq!(directory["containers"][0]["volumeMounts"][1]["mountPath"], "/backup");
    assert_eq!(
        flags(&pod("backup.claim=shared,backup.url=file:///backup/a")),
        ["--backup-url=file:///backup/a"]
    );

    for values in
        ["backup.url=/backup", "backup.claim=shared,backup.url=/backup/../data", "backup.secret=keys"]
    {
        assert!(render(values).unwrap_err().contains("backup.claim"), "{values}");
    }
}

#[test]
#[ignore = "needs helm (HELM, or on the PATH)"]
fn restore_drill_can_read_the_archive_but_not_write_it() {
    let values = "drill=true,backup.claim=shared,backup.secret=keys,backup.retention=1h";
    assert_eq!(restore_flags(values, "/backup"), ["--initial-cluster-state=existing"]);
    let container = &render(values).unwrap()["template"]["spec"]["containers"][0];
    assert_eq!(container["envFrom"][0]["secretRef"]["name"], "keys");
    assert_eq!(container["volumeMounts"][1]["readOnly"], true);
    assert!(render("drill=true,flags={--backup-url=s3://b}").unwrap_err().contains("a drill must not"));
}

/// Renders the chart with `values`, and returns the backup flags and `--initial-cluster-state`, which a restore depends
/// on. The mount path `/backup` is replaced by `archive`.
fn restore_flags(values: &str, archive: &str) -> Vec<String> {
    let set = render(values).unwrap();
    let args = set["template"]["spec"]["containers"][0]["args"].as_sequence().unwrap();
    let matters = |arg: &&str| arg.starts_with("--backup") || arg.starts_with("--initial-cluster-state");
    args.iter().filter_map(Value::as_str).filter(matters).map(|arg| arg.replace("/backup", archive)).collect()
}

#[tokio::test]
#[ignore = "needs helm (HELM, or on the PATH)"]
async fn cluster_is_restored_from_the_archive_in_one_pod_and_only_once() {
    let dir = tempfile::tempdir().unwrap();
    let archive = dir.path().to_str().unwrap();
    let mut set = Set::new(3);
    set.more_flags = restore_flags("backup.claim=shared", archive);
    set.start(1, 1);
    set.until(1, "put key value", |_| true).await;
    until("the archive begins", async || !utl(["archive", "list", archive]).run().await.out.is_empty()).await;
    set.until(1, "put key mistake", |_| true).await;
    set.stop(&[1], Signal::TERM).await;
    set.lose_volume(1).await;

    set.more_flags = restore_flags("backup.claim=shared,existing=true", archive);
    (1..=3).for_each(|pod| set.start(pod, 3));
    set.until_logged(1, "no member has data").await;
    let [first, second] = [1, 2]
        .map(|pod| set.restore(pod).arg(archive).line("--revision=2 --bump-revision=1000 --mark-compacted"));
    assert!(second.run().await.result().unwrap_err().contains("in m1 only"));
    first.succeed().await;
    set.stop(&[1], Signal::TERM).await;
    set.start(1, 3);
    set.converge(3).await;
    set.until(1, "put later kept", |_| true).await;
    assert!(first.run().await.result().unwrap_err().contains("not empty"));

    // `existing=true` is still set, and the member rejoins without another restore.
    set.lose_volume(1).await;
    set.start(1, 3);
    assert_eq!(set.until(1, "get later", |_| true).await, "later kept");
}
