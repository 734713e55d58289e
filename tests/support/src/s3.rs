//! Runs a real S3 server on loopback, for the tests of backups to S3. The server is SeaweedFS's `weed`, which
//! `tools/install-test-deps` installs.

use std::{fs, path::PathBuf};

use tempfile::TempDir;

use crate::{
    http,
    ports::free_port,
    process::{Process, Program},
    wait::eventually,
};

/// The name of the bucket that the test S3 server is started with.
pub const BUCKET: &str = "backups";
/// The access key of the test S3 server's only user.
pub const ACCESS_KEY: &str = "dummy-access-key";
/// The secret key of the test S3 server's only user.
pub const SECRET_KEY: &str = "dummy-secret-key";

/// The SeaweedFS components that run in the one `weed` process. Each needs one port for HTTP and one for gRPC.
const PARTS: [&str; 4] = ["master", "volume", "filer", "s3"];

/// Returns the `AWS_*` environment variables that point a client at the test S3 server at `endpoint`. They include
/// static credentials, so the client never queries an instance metadata service.
pub fn variables(endpoint: &str) -> Vec<(&'static str, String)> {
    let all = [
        ("AWS_ENDPOINT_URL", endpoint),
        ("AWS_ACCESS_KEY_ID", ACCESS_KEY),
        ("AWS_SECRET_ACCESS_KEY", SECRET_KEY),
    ];
    all.map(|(name, value)| (name, value.to_owned())).into()
}

/// A running SeaweedFS S3 server for a test. Dropping it kills the server.
#[derive(Debug)]
pub struct S3 {
    /// The SeaweedFS server process.
    pub process: Process,
    /// The URL of the server's S3 API.
    pub endpoint: String,
    filer: String,
    /// The Unix sockets that SeaweedFS creates in `/tmp` regardless of its flags. They are removed on drop.
    sockets: Vec<PathBuf>,
    _dir: TempDir,
}

impl S3 {
    /// Starts an S3 server with an empty [`BUCKET`], and waits until it is ready.
    pub async fn start() -> Self {
        Self::start_with(&[]).await
    }

    /// Starts an S3 server with an empty [`BUCKET`], passing the extra `flags` to `weed server`, and waits until it is
    /// ready.
    pub async fn start_with(flags: &[String]) -> Self {
        let dir = tempfile::tempdir().expect("create a directory");
        let user = format!(
            r#"{{"name":"test","credentials":[{{"accessKey":"{ACCESS_KEY}","secretKey":"{SECRET_KEY}"}}],"actions":["Read","Write","List"]}}"#
        );
        fs::write(dir.path().join("users.json"), format!(r#"{{"identities":[{user}]}}"#))
            .expect("write the users");
        let mut weed = Program::new("weed")
            .current_dir(dir.path())
            .line("-logtostderr server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.peers=none")
            .line("-master.volumeSizeLimitMB=256 -volume.max=32 -volume.minFreeSpace=10MiB")
            .line("-filer -filer.localSocket=filer.sock")
            .line("-s3 -s3.config=users.json -s3.iam=false -s3.port.iceberg=0 -s3.localSocket=s3.sock");
        let mut sockets = Vec::new();
        let [_, _, filer, endpoint] = PARTS.map(|part| {
            let (port, grpc) = (free_port(), free_port());
            weed = weed.clone().line(&format!("-{part}.port={port} -{part}.port.grpc={grpc}"));
            sockets.push(format!("/tmp/seaweedfs-{part}-grpc-{grpc}.sock").into());
            format!("http://127.0.0.1:{port}")
        });
        let s3 = Self { process: weed.args(flags).spawn(), endpoint, filer, sockets, _dir: dir };
        s3.process.logged("Start Seaweed S3 API Server").await;
        s3.filer_request("POST", "", b"").await;
        s3
    }

    /// Deletes an object of [`BUCKET`].
    pub async fn delete(&self, name: &str) {
        self.filer_request("DELETE", name, b"").await;
    }

    /// Creates or replaces the object `name` in [`BUCKET`].
    pub async fn put(&self, name: &str, bytes: &[u8]) {
        self.filer_request("PUT", name, bytes).await;
    }

    /// Sends an HTTP request for the object `name` to SeaweedFS's filer, and retries until it succeeds. The filer
    /// exposes objects as files, and needs no request signature.
    async fn filer_request(&self, method: &str, name: &str, body: &[u8]) {
        let line = format!("{method} /buckets/{BUCKET}/{name}");
        eventually(&line, async || match http::request(&self.filer, &line, body).await {
            Ok(response) if response.starts_with("HTTP/1.0 20") => Ok(()),
            response => Err(format!("{response:?}")),
        })
        .await;
    }
}

impl Drop for S3 {
    fn drop(&mut self) {
        self.process.kill();
        self.sockets.iter().for_each(|socket| _ = fs::remove_file(socket));
    }
}
