//! Tests the directory and bucket stores. Their behaviour is compared with that of `MemStore`, and the bucket client
//! runs against a mock HTTP server on the loopback interface.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "real files")]

use std::{
    fs,
    io::ErrorKind,
    os::unix::fs::{PermissionsExt as _, symlink},
    sync::Arc,
    time::{Duration, SystemTime},
};

use axum::{
    Router,
    body::Body,
    extract::Request,
    http::{Method, StatusCode},
};
use bytes::Bytes;
use tokio::{net::TcpListener, sync::mpsc};

use super::{
    bucket::Bucket,
    client::Client,
    credentials::{self, Environment},
    directory::Directory,
    executor::Executor,
};
use crate::{
    archive::{ArchiveStore, MemStore},
    server::settings::Service,
};

const MIB: usize = 1 << 20;

fn environment(variables: &[(&str, &str)]) -> Environment {
    variables.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect()
}

fn client(service: Service, variables: &[(&str, &str)]) -> Result<Client, String> {
    Client::new(service, "bucket", &environment(variables))
}

/// Creates an S3 client for `endpoint`, with the additional environment variables in `more`. Its credentials are
/// static, so that it contacts no metadata service.
fn s3(endpoint: &str, more: &[(&str, &str)]) -> Result<Client, String> {
    let usual = [
        ("AWS_ENDPOINT_URL", endpoint),
        ("AWS_ACCESS_KEY_ID", "dummy-id"),
        ("AWS_SECRET_ACCESS_KEY", "hidden\n"),
    ];
    client(Service::S3, &[&usual, more].concat())
}

fn bucket(client: Client) -> Bucket {
    Bucket::new(client, "some prefix", Executor::start().unwrap())
}

/// Starts a mock HTTP server that answers each request with the status and body from `respond`. Returns its URL, and a
/// channel with the method and query of each request.
async fn mock<B: Into<Body> + Send + 'static>(
    respond: fn(&Request) -> (u16, B),
) -> (String, mpsc::UnboundedReceiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (seen, requests) = mpsc::unbounded_channel();
    let serve = async move |request: Request| {
        let (status, body) = respond(&request);
        let line = format!("{} {}", request.method(), request.uri().query().unwrap_or_default());
        axum::body::to_bytes(request.into_body(), usize::MAX).await.unwrap();
        let _ = seen.send(line);
        (StatusCode::from_u16(status).unwrap(), [("etag", "1")], Into::<Body>::into(body))
    };
    tokio::spawn(axum::serve(listener, Router::new().fallback(serve)).into_future());
    (url, requests)
}

async fn behaves_as_the_store_in_memory(store: &dyn ArchiveStore) {
    let model = MemStore::default();
    let names = ["0001-a/b/1", "0001-a/b/2", "0001-a/b-c", "0001-a/bc/d/1", "0001-ab/1", "timelines/1"];
    assert_eq!(store.list("", "", 10).await.unwrap(), []);
    for name in names {
        for store in [store, &model] {
            store.put_new(name, name.into()).await.unwrap();
            assert_eq!(
                store.put_new(name, "other".into()).await.unwrap_err().kind(),
                ErrorKind::AlreadyExists
            );
        }
        assert_eq!(store.get(name).await.unwrap(), name);
    }
    let large: Bytes = [1, 2, 3].map(|byte| vec![byte; 6 * MIB]).concat().into();
    let mut kept = store.upload("0001-a/large").await.unwrap();
    let mut aborted = store.upload("0001-a/not").await.unwrap();
    for start in (0..large.len()).step_by(5 * MIB) {
        kept.write(large.slice(start..large.len().min(start + 5 * MIB))).await.unwrap();
    }
    aborted.write("some".into()).await.unwrap();
    for dir in ["", "0001-a", "0001-a/b", "none"] {
        for after in names.into_iter().chain(["", "0001-a", "0001-a/b/10", "z"]) {
            for limit in [1, 3, 100] {
                let found = store.list(dir, after, limit).await;
                let due = model.list(dir, after, limit).await;
                assert_eq!(found.unwrap(), due.unwrap(), "{dir:?} after {after:?}");
            }
        }
    }
    kept.finish().await.unwrap();
    aborted.abort().await.unwrap();
    assert!(store.get("0001-a/large").await.unwrap() == large);
    let border = 12 * MIB as u64;
    assert_eq!(store.get_range("0001-a/large", border - 1..border + 1).await.unwrap(), [2, 3][..]);
    for name in names.into_iter().chain(["0001-a/large", "0001-a/not"]) {
        store.delete(name).await.unwrap();
        assert_eq!(store.get(name).await.unwrap_err().kind(), ErrorKind::NotFound);
    }
    assert_eq!(store.list("", "", 10).await.unwrap(), []);
}

#[tokio::test]
async fn directory_store_matches_the_model_is_private_and_cleans_up() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("new/archive");
    let store = Directory::new(&root, Vec::new(), Executor::start().unwrap());
    behaves_as_the_store_in_memory(&store).await;
    assert_eq!(fs::read_dir(&root).unwrap().count(), 0);

    store.put_new("a/b", Bytes::new()).await.unwrap();
    let mode = |name| fs::metadata(root.join(name)).unwrap().permissions().mode() & 0o777;
    assert_eq!(["", "a", "a/b"].map(mode), [0o700, 0o700, 0o600]);
    assert_eq!(store.put_new("a/b/c", Bytes::new()).await.unwrap_err().kind(), ErrorKind::NotADirectory);

    let long_ago = SystemTime::now() - Duration::from_secs(7200);
    let files = ["tmp1.0001-a", "tmp2.0001-a", "tmp3.foreign"].map(|name| root.join("timelines").join(name));
    fs::create_dir(root.join("timelines")).unwrap();
    for (file, time) in files.iter().zip([long_ago, SystemTime::now(), long_ago]) {
        fs::File::create(file).unwrap().set_modified(time).unwrap();
    }
    store.upload("timelines/0001-a").await.unwrap().finish().await.unwrap();
    assert_eq!(files.map(|file| file.exists()), [false, true, true]);
}

#[tokio::test]
async fn bucket_store_matches_the_in_memory_model() {
    let mut client = s3("http://127.0.0.1:1", &[]).unwrap();
    client.store = Arc::new(object_store::memory::InMemory::new());
    behaves_as_the_store_in_memory(&bucket(client)).await;
}

#[tokio::test]
async fn put_new_uses_head_if_conditional_writes_are_unsupported() {
    let (url, mut requests) = mock(|request| match *request.method() {
        Method::HEAD => (404, ""),
        _ if request.headers().contains_key("if-none-match") => (501, ""),
        _ => (200, ""),
    })
    .await;
    let store = bucket(s3(&url, &[]).unwrap());
    store.put_new("first", Bytes::new()).await.unwrap();
    while requests.try_recv().is_ok() {}
    store.put_new("second", Bytes::new()).await.unwrap();
    assert!(std::iter::from_fn(|| requests.try_recv().ok()).eq(["HEAD ", "PUT "]));
}

#[tokio::test]
async fn an_upload_that_fails_or_is_dropped_is_aborted() {
    let (url, mut requests) = mock(|request| match *request.method() {
        Method::POST => {
            (200, "<InitiateMultipartUploadResult><UploadId>7</UploadId></InitiateMultipartUploadResult>")
        }
        Method::PUT if request.uri().path().ends_with("refused") => (403, ""),
        _ => (200, ""),
    })
    .await;
    let store = bucket(s3(&url, &[("AWS_UNSIGNED_PAYLOAD", "true")]).unwrap());
    for name in ["dropped", "refused"] {
        let mut upload = store.upload(name).await.unwrap();
        let written = upload.write(vec![0; 17 * MIB].into()).await;
        assert_eq!(written.is_ok(), name == "dropped");
        if written.is_err() {
            upload.finish().await.expect_err("a part is missing");
        } else {
            drop(upload);
        }
        for due in ["POST uploads", "PUT partNumber=1", "DELETE uploadId=7"] {
            let request = requests.recv().await.unwrap();
            assert!(request.starts_with(due), "{request}");
        }
    }
}

#[tokio::test]
async fn errors_of_each_service_have_the_cause_and_no_secret() {
    let (url, _requests) = mock(|request| match request.uri().path() {
        path if path.ends_with("missing") => (404, "<Error><Code>NoSuchBucket</Code></Error>"),
        _ => (403, "<Error><Code>Denied</Code><Message>not hidden</Message><Token>session</Token></Error>"),
    })
    .await;
    let azure = [
        ("AZURE_ENDPOINT", &*url),
        ("AZURE_STORAGE_ACCOUNT", "me"),
        ("AZURE_STORAGE_SAS_TOKEN", "sig=hidden"),
    ];
    let google = [("GOOGLE_BASE_URL", &*url), ("GOOGLE_BEARER_TOKEN", "hidden")];
    let azure = [&azure[..], &[("AZURE_CLIENT_SECRET", "hidden")]].concat();
    for client in [s3(&url, &[]), client(Service::Azure, &azure), client(Service::Google, &google)] {
        let store = bucket(client.unwrap());
        let errors = [
            store.get("a").await.err(),
            store.put_new("a", "b".into()).await.err(),
            store.list("", "a", 1).await.err(),
        ];
        for error in errors.map(|error| error.unwrap().to_string()) {
            assert!(
                error.contains("Denied: not xxxxx")
                    && !error.contains("hidden")
                    && !error.contains("session"),
                "{error}"
            );
        }
        assert_eq!(store.get("missing").await.unwrap_err().kind(), ErrorKind::Other);
    }
}

#[test]
fn invalid_environment_variable_is_named_in_the_error() {
    for (name, value, why) in [
        ("AWS_ENDPOINT_URL_S3", "localhost:9000", "must be a URL"),
        ("AWS_ENDPOINT_URL_S3", "http://me:hidden@localhost", "must be a URL"),
        ("AWS_ENDPOINT_URL_S3", "http://localhost:99999", "must be a URL"),
        ("AWS_ENDPOINT_URL_S3", "http://localhost/a b", "must be a URL"),
        ("AWS_CHECKSUM_ALGORITHM", "md5", "or none"),
        ("AWS_REGION", "eu west", "only letters"),
        ("AWS_SESSION_TOKEN", "hidden\nmore", "line break"),
        ("AWS_CA_BUNDLE", "/dev/null", "not a file of certificates"),
        ("AWS_CA_BUNDLE", "/dev/null/none", "not a directory"),
    ] {
        let Err(error) = s3("http://127.0.0.1:1", &[(name, value)]) else {
            panic!("{name}={value} is accepted")
        };
        assert!(error.starts_with(name) && error.contains(why) && !error.contains("hidden"), "{error}");
    }
    assert!(
        s3("http://127.0.0.1:1", &[("AWS_REGION", ""), ("AWS_EC2_METADATA_SERVICE_ENDPOINT_MODE", "IPv4")])
            .is_ok()
    );
}

async fn names(store: &dyn ArchiveStore) -> Vec<String> {
    store.list("", "", 10).await.unwrap().into_iter().map(|listed| listed.name).collect()
}

fn has_checksum(request: &Request) -> bool {
    request.headers().keys().any(|name| name.as_str().starts_with("x-amz-checksum-"))
}

#[tokio::test]
async fn writes_have_a_checksum_unless_the_server_rejects_it() {
    let (url, mut requests) =
        mock(|request| match (request.uri().path().rsplit('/').next(), has_checksum(request)) {
            (Some("locked"), false) => (400, "x-amz-checksum- is required"),
            (Some("old"), true) => (400, "unknown header"),
            _ => (200, "<Result><UploadId>7</UploadId></Result>"),
        })
        .await;
    let store = bucket(s3(&url, &[]).unwrap());
    for (name, count) in [("locked", 1), ("old", 2), ("old", 1), ("locked", 2)] {
        store.put_new(name, "data".into()).await.unwrap();
        assert_eq!(std::iter::from_fn(|| requests.try_recv().ok()).count(), count, "{name}");
    }
    for (name, works) in [("locked", true), ("old", false), ("old", true)] {
        let written = store.upload(name).await.unwrap().write(vec![0; 16 * MIB].into()).await;
        assert_eq!(written.is_ok(), works, "{name}");
    }
    let store = bucket(s3(&url, &[("AWS_CHECKSUM_ALGORITHM", "none")]).unwrap());
    let error = store.put_new("locked", Bytes::new()).await.unwrap_err();
    assert!(error.to_string().contains("AWS_CHECKSUM_ALGORITHM"), "{error}");
}

#[cfg(feature = "cli")]
#[tokio::test]
async fn command_retries_only_transient_errors() {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use super::retry::{Health, Retrying};

    static THROTTLED: AtomicUsize = AtomicUsize::new(0);
    static WARNINGS: AtomicUsize = AtomicUsize::new(0);
    let (url, _requests) = mock(|request| match request.uri().path().rsplit('/').next().unwrap() {
        "busy" if THROTTLED.fetch_add(1, Relaxed) < 4 => (503, "SlowDown".into()),
        "broken" => (200, Body::from_stream(tokio_stream::iter([Ok("da"), Err("cut")]))),
        name => (name.parse().unwrap_or(200), "data".into()),
    })
    .await;
    let store = Arc::new(bucket(s3(&url, &[]).unwrap()));
    let retrying = Retrying::new(store.clone(), |_| _ = WARNINGS.fetch_add(1, Relaxed));
    assert_eq!(retrying.get("busy").await.unwrap(), "data");
    assert_eq!(WARNINGS.load(Relaxed), 1);

    let cases = [
        ("429", [300, 300, 0]),
        ("500", [10, 300, 0]),
        ("broken", [10, 300, 0]),
        ("403", [0; 3]),
        ("404", [0; 3]),
    ];
    let reads = futures_util::future::join_all(cases.map(|(name, _)| store.get(name))).await;
    for (read, (name, seconds)) in reads.into_iter().zip(cases) {
        let kind = read.unwrap_err().kind();
        let times = [Health::Unknown, Health::Responded, Health::Down].map(|health| health.retry_time(kind));
        assert_eq!(times.map(|time| time.unwrap_or_default().as_secs()), seconds, "{name}");
    }
}

#[tokio::test]
async fn odd_keys_do_not_fail_a_listing() {
    let (url, _requests) = mock(|request| {
        let keys = [
            "",
            "/",
            "..",
            "0001-a/",
            "0001-a//b",
            "0001-a/&#0;",
            "0001-a/b/",
            "0001-a/c",
            "a\t",
            "a/. ",
            "?",
        ];
        let xml = if request.uri().query().unwrap().contains("comp=list") {
            let rest = "<Properties><Last-Modified>Sun, 01 Mar 2026 00:00:00 GMT</Last-Modified>\
                        <Content-Length>1</Content-Length><Content-Type/></Properties>";
            let blobs = keys.map(|key| format!("<Blob><Name>r&amp;d/{key}</Name>{rest}</Blob>"));
            format!("<Result><Blobs>{}</Blobs></Result>", blobs.concat())
        } else {
            format!(
                "<Result><KeyCount>11</KeyCount>{}</Result>",
                keys.map(|key| row("r&amp;d", key)).concat()
            )
        };
        (200, xml.bytes().map(|byte| if byte == b'?' { 0xff } else { byte }).collect::<Vec<_>>())
    })
    .await;
    let azure =
        [("AZURE_ENDPOINT", &*url), ("AZURE_STORAGE_ACCOUNT", "me"), ("AZURE_STORAGE_SAS_TOKEN", "sig=a")];
    for client in [s3(&url, &[]), client(Service::Azure, &azure)] {
        assert_eq!(
            names(&Bucket::new(client.unwrap(), "r&d", Executor::start().unwrap())).await,
            ["0001-a/c"]
        );
    }
}

/// Returns the XML element for the object `prefix/name` in an S3 listing.
fn row(prefix: &str, name: &str) -> String {
    format!(
        "<Contents><Key>{prefix}/{name}</Key><Size>1</Size><LastModified>2026-03-01T00:00:00Z</LastModified></Contents>"
    )
}

#[tokio::test]
async fn a_listing_skips_many_foreign_objects_and_is_never_cut_short() {
    let (url, _requests) = mock(|request| {
        let query = request.uri().query().unwrap();
        let row = |name| row("some prefix", name);
        let page = |name| row(name).repeat(1000) + "<NextContinuationToken>1</NextContinuationToken>";
        let rows = match &*form_urlencoded::parse(query.as_bytes()).last().unwrap().1 {
            "some prefix/" => page("0000/log"),
            "some prefix/0000/~" => row("0001-a/b") + &page("log"),
            "some prefix/t" => row("timelines/0001-a") + &page("video"),
            "some prefix/~" => String::new(),
            _ => "<IsTruncated>true</IsTruncated>".into(),
        };
        (if query.contains("continuation") { 403 } else { 200 }, format!("<Result>{rows}</Result>"))
    })
    .await;
    let store = bucket(s3(&url, &[]).unwrap());
    assert_eq!(names(&store).await, ["0001-a/b", "timelines/0001-a"]);
    store.list("timelines", "", 1).await.expect_err("the next page can't be requested");
}

#[tokio::test]
async fn foreign_directories_are_not_entered() {
    let dir = tempfile::tempdir().unwrap();
    let store = Directory::new(dir.path(), Vec::new(), Executor::start().unwrap());
    for name in ["0001-a/about/b", "0001-a.copy/b", "2026-11/b", "notes", "other/timelines/0001-a"] {
        store.put_new(name, Bytes::new()).await.unwrap();
    }
    ["loop", "0001-a/loop"].iter().for_each(|name| symlink("loop", dir.path().join(name)).unwrap());
    assert_eq!(names(&store).await, ["0001-a/about/b", "0001-a/loop"]);
}

/// Checks that a directory store fails while its mount is lost. A symlink to another file system simulates the mount,
/// because a real one needs root.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_lost_mount_fails_until_it_is_back() {
    let dir = tempfile::tempdir_in("/tmp").unwrap();
    let remote = tempfile::tempdir_in("/dev/shm").unwrap();
    let point = dir.path().join("mount");
    let start = || Directory::new(&point.join("etcd"), vec![dir.path().into()], Executor::start().unwrap());
    let store = start();
    let put = || store.put_new("timelines/0001-a", Bytes::new());
    symlink(&remote, &point).unwrap();
    put().await.unwrap();

    fs::remove_file(&point).and_then(|()| fs::create_dir(&point)).unwrap();
    for error in [put().await.unwrap_err(), start().list("", "", 1).await.unwrap_err()] {
        assert!(error.to_string().contains("no longer mounted"), "{error}");
    }
    fs::remove_dir(&point).expect("something was written below the mount point");

    symlink(&remote, &point).unwrap();
    assert_eq!(names(&store).await, ["timelines/0001-a"]);
    fs::remove_dir_all(point.join("etcd")).unwrap();
    put().await.unwrap();
}

#[test]
fn unused_credentials_are_named_in_a_warning() {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join(".aws/config");
    fs::create_dir(home.path().join(".aws")).unwrap();
    fs::write(&file, r#"{"type": "external_account"}"#).unwrap();
    let value = |name| match name {
        "HOME" => home.path().to_str().unwrap(),
        "GOOGLE_APPLICATION_CREDENTIALS" => file.to_str().unwrap(),
        _ => "hidden",
    };
    for (service, names, part) in [
        (Service::S3, "AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY AWS_SESSION_TOKEN HOME", ""),
        (Service::S3, "AWS_ROLE_ARN AWS_WEB_IDENTITY_TOKEN_FILE AZURE_PASSWORD", ""),
        (Service::S3, "AWS_PROFILE", "AWS_PROFILE is not supported"),
        (Service::S3, "HOME", ".aws/config is not supported"),
        (Service::S3, "AWS_ACCESS_KEY_ID", "without AWS_SECRET_ACCESS_KEY"),
        (Service::S3, "AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY AWS_ROLE_ARN", "AWS_ROLE_ARN is not used"),
        (Service::Google, "GOOGLE_APPLICATION_CREDENTIALS", "external_account"),
        (Service::Azure, "AZURE_STORAGE_CONNECTION_STRING", "CONNECTION_STRING is not supported"),
        (Service::Azure, "AZURE_STORAGE_KEY AZURE_STORAGE_SAS_TOKEN", "beside AZURE_STORAGE_KEY"),
        (Service::Azure, "AZURE_CLIENT_SECRET AZURE_STORAGE_CLIENT_ID AZURE_TENANT_ID", ""),
    ] {
        let variables: Vec<_> = names.split(' ').map(|name| (name, value(name))).collect();
        let note = credentials::unused(service, &environment(&variables)).unwrap_or_default();
        assert!(
            note.contains(part) && note.is_empty() == part.is_empty() && !note.contains("hidden"),
            "{names}: {note}"
        );
    }
}
