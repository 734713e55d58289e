//! Tests the parts of continuous backup that are specific to S3, mostly against a real SeaweedFS server: credentials,
//! TLS, multipart uploads, paged listings, and stores without conditional writes.

use support::{
    certs::Authority,
    ports::{free_port, free_url},
    process,
    s3::{self, ACCESS_KEY, S3, SECRET_KEY},
    server::Member,
    wait::until,
};

use super::store::{Store, hash, put};
use crate::utl::server::noise;

#[tokio::test]
async fn unreachable_s3_is_reported_and_an_invalid_endpoint_url_is_rejected() {
    let (url, endpoint) = ("s3://bucket/prefix", free_url("http"));
    let mut variables = s3::variables(&endpoint);
    variables.push(("AWS_PROFILE", "backup".into()));
    let member = Member::new().line("--log-level=debug").env("ETCD_BACKUP_URL", url);
    let member = variables.iter().fold(member, |member, (name, value)| member.env(name, value));

    let refused = member.clone().env("AWS_ENDPOINT_URL", "127.0.0.1:1").program().run().await;
    assert!(refused.code == Some(1) && refused.err.contains("AWS_ENDPOINT_URL must be a URL"), "{refused:?}");
    assert!(!member.data_dir.join("member").exists());

    let server = member.start().await;
    put(&server, "key", "value").await;
    server.logged_all(&["warn", &endpoint, "Connection refused", "AWS_PROFILE"]).await;
    server.logged_all(&["warn", "does not use some credentials", "AWS_PROFILE"]).await;
    let list = variables
        .iter()
        .fold(process::utl(["archive", "list", url]), |list, (name, value)| list.env(name, value));
    let listed = list.run().await;
    assert!(listed.code == Some(2) && listed.err.contains("Connection refused"), "{listed:?}");
    assert!(listed.err.contains("Warning: AWS_PROFILE") && !listed.err.contains("waiting"), "{listed:?}");
    let said = server.log() + &listed.err;
    assert!(!said.contains(SECRET_KEY) && !said.contains(ACCESS_KEY), "{said}");
}

#[tokio::test]
#[ignore = "needs SeaweedFS (weed)"]
async fn wrong_credentials_and_a_missing_bucket_are_reported_without_secrets() {
    let mut store = Store::s3().await;
    store.variables.push(("AWS_SECRET_ACCESS_KEY", "hidden-and-wrong".into()));
    let server = store.member(Member::new()).line("--log-level=debug").start().await;
    server.logged("SignatureDoesNotMatch").await;
    let done = store.utl("verify").run().await;
    assert!(done.code == Some(2) && done.err.contains("SignatureDoesNotMatch"), "{done:?}");
    let said = server.log() + &done.err;
    assert!(!said.contains("hidden") && !said.contains(ACCESS_KEY), "{said}");

    store.variables.pop();
    store.url = "s3://another-bucket".into();
    let done = store.utl("list").run().await;
    assert!(done.code == Some(2) && done.err.contains("NoSuchBucket"), "{done:?}");
}

#[tokio::test]
#[ignore = "needs SeaweedFS (weed)"]
async fn large_snapshot_uploads_in_parts_over_tls_without_conditional_writes() {
    let (authority, port) = (Authority::new(), free_port());
    authority.issue("s3", &["127.0.0.1"]);
    let (cert, key) = (authority.file("s3.pem"), authority.file("s3.key"));
    let tls =
        [format!("-s3.port.https={port}"), format!("-s3.cert.file={cert}"), format!("-s3.key.file={key}")];
    let mut store = Store::of(S3::start_with(&tls).await);
    store.variables.push(("AWS_ENDPOINT_URL", format!("https://127.0.0.1:{port}")));
    until("the certificate is refused", async || {
        store.utl("list").run().await.err.contains("unknown authority")
    })
    .await;
    store
        .variables
        .extend([("AWS_CA_BUNDLE", authority.file("ca.pem")), ("AWS_CONDITIONAL_PUT", "disabled".into())]);

    let server = Member::new().start().await;
    for number in 0..20 {
        put(&server, &format!("key{number}"), noise(1 << 20)).await;
    }
    server.stop().await;
    let server = store.member(server.member.clone()).start().await;
    store.has(1, 21).await;
    store.has(1, put(&server, "last", "key").await).await;
    assert_eq!(store.hash("").await, hash(&server, 22).await);
    store.utl("verify").succeed().await;
}

#[tokio::test]
#[ignore = "needs SeaweedFS (weed)"]
async fn archive_listing_reads_all_pages_of_the_s3_response() {
    let store = Store::s3().await;
    let server = store.member(Member::new()).start().await;
    // These names sort before the timeline's objects, and fill the first page of a listing.
    for number in 0..1100 {
        store.replace(&format!("0000/{}/{number}", number % 3), Some(b"not of the archive")).await;
    }
    store.has(1, put(&server, "key", "value").await).await;
}
