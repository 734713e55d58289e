//! The `grpc-proxy start` command. It validates the flags, opens the client and metrics listeners, and runs the gRPC
//! proxy with the options that the flags give.

use std::{convert::Infallible, path::Path, sync::Arc, time::Duration};

use super::{discover, report_refusal};
use crate::{
    cli::{fail::Failure, gnu_flags::Flags, words},
    membership::urls::Url,
    server::{
        discovery::srv::Endpoint,
        net::{Listener, Reach, Secure, Security, Tls, self_signed, without_name},
        ports::{
            listen::{Port, ServeOptions, serve, serve_grpc},
            slots::Slots,
        },
        process::notify,
        proxy::grpc::{Experimental, Options, Proxy},
        settings::{TlsError, TlsFiles, TlsRules},
    },
};

/// The request size limit in bytes if `--max-send-bytes` is zero or negative. It is the default of etcd's Go client.
const SEND_BYTES_UNSET: usize = 2 << 20;

/// The timeout for the proxy to connect to a member; the same as in etcd.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Checks that the flags of `grpc-proxy` are consistent. The checks run in etcd's order, so that the same error comes
/// first.
fn check(flags: &Flags) -> Result<(), Failure> {
    let prefix = flags.text("resolver-prefix");
    let ttl = flags.int("resolver-ttl");
    if !prefix.is_empty() && ttl < 1 {
        return Err(report_refusal(format!("invalid resolver-ttl {ttl}")));
    }
    if prefix.is_empty() && ttl > 0 {
        return Err(report_refusal(format!("invalid resolver-prefix {prefix:?}")));
    }
    if !prefix.is_empty() && flags.text("advertise-client-url").is_empty() {
        return Err(report_refusal("invalid advertise-client-url \"\""));
    }
    if flags.is_on("auto-tls") && flags.int("self-signed-cert-validity") < 1 {
        return Err(report_refusal(TlsError::Validity));
    }
    Ok(())
}

/// Builds the TLS configuration for connections from clients to the proxy. Returns `None` if the proxy serves plain
/// text.
fn client_tls(flags: &Flags) -> Result<Option<Arc<Tls>>, Failure> {
    let rules = TlsRules {
        cipher_suites: flags.list("listen-cipher-suites"),
        min_version: flags.text("tls-min-version").into(),
        max_version: flags.text("tls-max-version").into(),
        self_signed_years: flags.int("self-signed-cert-validity").unsigned_abs(),
    };
    rules.check().map_err(report_refusal)?;

    let files = TlsFiles {
        cert: flags.text("cert-file").into(),
        key: flags.text("key-file").into(),
        trusted_ca: flags.text("trusted-ca-file").into(),
        crl: flags.text("client-crl-file").into(),
        ..TlsFiles::default()
    };
    files.check().map_err(report_refusal)?;
    let files = if files.is_given() {
        files
    } else if !files.trusted_ca.is_empty() {
        return Err(report_refusal("--trusted-ca-file needs --cert-file and --key-file"));
    } else if flags.is_on("auto-tls") {
        let host = flags.text("listen-addr").rsplit_once(':').map_or("", |(host, _)| host);
        let folder = Path::new(flags.text("data-dir")).join("fixtures").join("proxy");
        self_signed(&folder, vec![host.into()], rules.self_signed_years).map_err(report_refusal)?
    } else {
        return Ok(None);
    };

    let tls = Tls::new(files, rules);
    tls.load().map_err(report_refusal)?;
    Ok(Some(Arc::new(tls)))
}

/// Builds the settings with which the proxy connects to the cluster: endpoints, TLS, dial timeout and keepalives.
async fn reach(flags: &Flags) -> Result<Reach, Failure> {
    let mut endpoints: Vec<String> = discover(flags).await?.iter().map(Endpoint::url).collect();
    if endpoints.is_empty() {
        endpoints = flags.list("endpoints");
    }
    if endpoints.is_empty() {
        return Err(report_refusal("etcdclient: no available endpoints"));
    }

    let cert = flags.text("cert");
    if !cert.is_empty() {
        without_name(cert).map_err(report_refusal)?;
    }
    let files = [cert, flags.text("key"), flags.text("cacert")];
    let trust_any = flags.is_on("insecure-skip-tls-verify");
    Ok(Reach {
        endpoints,
        security: Security::new(files, trust_any, trust_any).map_err(report_refusal)?,
        dial_timeout: DIAL_TIMEOUT,
        keepalive_time: flags.duration("dial-keepalive-time"),
        keepalive_timeout: flags.duration("dial-keepalive-timeout"),
        keepalive_idle: flags.is_on("permit-without-stream"),
    })
}

async fn listen(url: &Url, secure: Option<Secure>) -> Result<Port, Failure> {
    let listener = Listener::bind(url, false)
        .await
        .map_err(|error| report_refusal(format!("listen tcp {}: {error}", url.address())))?;
    Ok(Port { listener, plain: secure.is_none(), secure: secure.map(Arc::new), names_are_users: false })
}

/// Opens the listener for the `--metrics-addr` URL, with TLS if the URL's scheme requires it.
async fn listen_for_metrics(url: &str, tls: Option<Arc<Tls>>) -> Result<Port, Failure> {
    let url = Url::parse(url).map_err(report_refusal)?;
    let secure = match (url.scheme().is_tls(), tls) {
        (false, _) => None,
        // As in etcd, a metrics port checks that a certificate is valid for the client's address.
        (true, Some(tls)) => Some(Secure::new(tls, "client", true)),
        (true, None) => {
            return Err(report_refusal(format!(
                "cannot listen on TLS for {}: KeyFile and CertFile are not presented; \
                 --metrics-addr needs --cert-file and --key-file, or --auto-tls",
                url.address()
            )));
        }
    };
    listen(&url, secure).await
}

/// Returns the size limit in the flag `name`, or `unset` if that is zero or negative.
fn size_limit(flags: &Flags, name: &str, unset: usize) -> usize {
    match usize::try_from(flags.int(name)) {
        Ok(0) | Err(_) => unset,
        Ok(bytes) => bytes,
    }
}

/// Returns the key prefix in the flag `name`, which must be valid UTF-8.
fn key_prefix(flags: &Flags, name: &str) -> Result<String, Failure> {
    words::utf8(flags.text(name)).map_err(|why| report_refusal(format!("--{name}: {why}")))
}

/// Returns the duration in the flag `name`, or `None` if it is zero.
fn optional_duration(flags: &Flags, name: &str) -> Option<Duration> {
    let duration = flags.duration(name);
    if duration.is_zero() { None } else { Some(duration) }
}

pub async fn start(flags: &Flags) -> Result<Infallible, Failure> {
    check(flags)?;
    let tls = client_tls(flags)?;
    let url = Url::parse(&format!("http://{}", flags.text("listen-addr").replace('%', "%25")))
        .map_err(report_refusal)?;
    let port = listen(&url, tls.clone().map(|tls| Secure::new(tls, "client", false))).await?;
    let metrics = match flags.text("metrics-addr") {
        "" => None,
        url => Some(listen_for_metrics(url, tls).await?),
    };

    let options = Options {
        reach: reach(flags).await?,
        sync: flags.duration("endpoints-auto-sync-interval"),
        namespace: key_prefix(flags, "namespace")?,
        address: flags.text("advertise-client-url").into(),
        prefix: key_prefix(flags, "resolver-prefix")?,
        ttl: flags.int("resolver-ttl"),
        request_bytes_max: size_limit(flags, "max-send-bytes", SEND_BYTES_UNSET),
        answer_bytes_max: size_limit(flags, "max-recv-bytes", usize::MAX),
        profiles: flags.is_on("enable-pprof"),
    };
    let experimental = Experimental {
        ordering: flags.is_on("experimental-serializable-ordering"),
        leasing_prefix: key_prefix(flags, "experimental-leasing-prefix")?,
        logging: flags.is_on("experimental-enable-grpc-logging"),
    };
    let requires_client_certificates = !flags.text("trusted-ca-file").is_empty();
    let proxy = Proxy::start_with(options, &experimental, requires_client_certificates).await;

    let options = ServeOptions {
        concurrent_streams_max: u32::try_from(flags.int("max-concurrent-streams")).unwrap_or(u32::MAX),
        keepalive_interval: optional_duration(flags, "grpc-keepalive-interval"),
        keepalive_timeout: flags.duration("grpc-keepalive-timeout"),
        ping_time_min: optional_duration(flags, "grpc-keepalive-min-time"),
        ..ServeOptions::default()
    };
    if let Some(port) = metrics {
        tokio::spawn(serve(port, proxy.metrics_port(), options, std::future::pending()));
    }
    tracing::info!(address = flags.text("listen-addr"), "started gRPC proxy");
    notify("READY=1");
    serve_grpc(port, Slots::unshared(options.connections_max), proxy, options, std::future::pending()).await;
    Err(report_refusal("listener closed unexpectedly"))
}
