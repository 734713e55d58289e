//! The stores beside the one in memory, and the client against a mock on loopback.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "real files")]

use std::{
    fs,
    io::ErrorKind,
    os::unix::fs::PermissionsExt as _,
    sync::Arc,
    time::{Duration, SystemTime},
};

use axum::{
    Router,
    extract::Request,
    http::{Method, StatusCode},
};
use bytes::Bytes;
use tokio::{net::TcpListener, sync::mpsc};

use super::{bucket::Bucket, client::Client, directory::Directory, executor::Executor};
use crate::{
    archive::{ArchiveStore, MemStore},
    server::settings::Service,
};

const MIB: usize = 1 << 20;

fn client(service: Service, variables: &[(&str, &str)]) -> Result<Client, String> {
    Client::new(
        service,
        "bucket",
        variables.iter().map(|(name, value)| (name.to_string(), value.to_string())),
    )
}

/// With static credentials, so that no metadata service is asked.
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

/// Serves what `respond` says. Returns its URL, and each request's method and query.
async fn mock(respond: fn(&Request) -> (u16, &'static str)) -> (String, mpsc::UnboundedReceiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (seen, requests) = mpsc::unbounded_channel();
    let serve = async move |request: Request| {
        let (status, body) = respond(&request);
        let line = format!("{} {}", request.method(), request.uri().query().unwrap_or_default());
        axum::body::to_bytes(request.into_body(), usize::MAX).await.unwrap();
        let _ = seen.send(line);
        (StatusCode::from_u16(status).unwrap(), [("etag", "1")], body)
    };
    tokio::spawn(axum::serve(listener, Router::new().fallback(serve)).into_future());
    (url, requests)
}

async fn behaves_as_the_store_in_memory(store: &dyn ArchiveStore) {
    let model = MemStore::default();
    let names = ["a/b/1", "a/b/2", "a/b-c", "a/bc/d/1", "a-b/1", "ab", "timelines/1"];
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
    let (mut kept, mut aborted) =
        (store.upload("a/large").await.unwrap(), store.upload("a/not").await.unwrap());
    for start in (0..large.len()).step_by(5 * MIB) {
        kept.write(large.slice(start..large.len().min(start + 5 * MIB))).await.unwrap();
    }
    aborted.write("some".into()).await.unwrap();
    for dir in ["", "a", "a/b", "none"] {
        for after in names.into_iter().chain(["", "a", "a/b/10", "z"]) {
            for limit in [1, 3, 100] {
                let (found, due) = (store.list(dir, after, limit).await, model.list(dir, after, limit).await);
                assert_eq!(found.unwrap(), due.unwrap(), "{dir:?} after {after:?}");
            }
        }
    }
    kept.finish().await.unwrap();
    aborted.abort().await.unwrap();
    assert!(store.get("a/large").await.unwrap() == large);
    let border = 12 * MIB as u64;
    assert_eq!(store.get_range("a/large", border - 1..border + 1).await.unwrap(), [2, 3][..]);
    for name in names.into_iter().chain(["a/large", "a/not"]) {
        store.delete(name).await.unwrap();
        assert_eq!(store.get(name).await.unwrap_err().kind(), ErrorKind::NotFound);
    }
    assert_eq!(store.list("", "", 10).await.unwrap(), []);
}

#[tokio::test]
async fn a_directory_is_a_store_that_is_private_and_leaves_nothing_behind() {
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
    fs::File::create(root.join("a/tmp1.crashed")).unwrap().set_modified(long_ago).unwrap();
    fs::File::create(root.join("a/tmp2.of-another-member")).unwrap();
    store.upload("a/c").await.unwrap().finish().await.unwrap();
    assert_eq!(
        ["a/tmp1.crashed", "a/tmp2.of-another-member"].map(|name| root.join(name).exists()),
        [false, true]
    );
}

#[tokio::test]
async fn a_bucket_is_a_store() {
    let mut client = s3("http://127.0.0.1:1", &[]).unwrap();
    client.store = Arc::new(object_store::memory::InMemory::new());
    behaves_as_the_store_in_memory(&bucket(client)).await;
}

#[tokio::test]
async fn a_store_without_conditions_is_asked_whether_the_object_exists() {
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
fn a_variable_that_cannot_be_used_is_named() {
    for (name, value, why) in [
        ("AWS_ENDPOINT_URL_S3", "localhost:9000", "must be a URL"),
        ("AWS_ENDPOINT_URL_S3", "http://me:hidden@localhost", "must be a URL"),
        ("AWS_ENDPOINT_URL_S3", "http://localhost:99999", "must be a URL"),
        ("AWS_ENDPOINT_URL_S3", "http://localhost/a b", "must be a URL"),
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
