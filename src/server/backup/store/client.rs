//! Builds the `object_store` client for a bucket from environment variables, and classifies and redacts its errors. The
//! bucket store sends its requests through this client.
//!
//! The `object_store` crate panics at its first request if a value is not valid in a URL or a header, so the values are
//! checked here.

use std::{
    error::Error,
    io::{self, ErrorKind},
    path::Path,
    str::FromStr,
    sync::Arc,
    time::Duration,
};

use object_store::{
    BackoffConfig, Certificate, ClientOptions, ObjectStore, RetryConfig,
    aws::AmazonS3Builder,
    azure::MicrosoftAzureBuilder,
    client::{HttpError, HttpErrorKind},
    gcp::GoogleCloudStorageBuilder,
    signer::Url,
};

use super::{
    credentials::{self, Environment},
    error::StoreError,
    foreign::Connector,
    redact::Redactor,
};
use crate::{
    go,
    server::settings::{Service, config::VERSION},
    storage::{Disk as _, OpenMode, OsDisk, read_all},
};

/// The maximum number of times that the `object_store` crate retries a request. It only covers brief failures, because
/// members and commands have their own retries.
const RETRIES_MAX: usize = 3;
const RETRY_TIME_MAX: Duration = Duration::from_secs(10);

/// The name suffixes of the environment variables whose values are whole documents, and may therefore contain line
/// breaks.
const DOCUMENTS: [&str; 2] = ["SERVICE_ACCOUNT_KEY", "PROXY_CA_CERTIFICATE"];

/// The environment variables that set the endpoint URL of the object store itself, as opposed to that of a credential
/// service.
const ENDPOINTS: [&str; 6] = [
    "AWS_ENDPOINT",
    "AWS_ENDPOINT_URL",
    "AWS_ENDPOINT_URL_S3",
    "AZURE_ENDPOINT",
    "AZURE_STORAGE_ENDPOINT",
    "GOOGLE_BASE_URL",
];

/// The environment variables whose values become part of a host name, and may therefore contain only letters, digits,
/// `-` and `_`.
const LABELS: [&str; 3] = ["AWS_REGION", "AWS_DEFAULT_REGION", "AZURE_STORAGE_ACCOUNT_NAME"];

/// Pairs of an environment variable that Azure's own tools use and the equivalent variable of the `object_store` crate.
const ALIASES: [(&str, &str); 2] = [
    ("AZURE_STORAGE_ACCOUNT", "AZURE_STORAGE_ACCOUNT_NAME"),
    ("AZURE_STORAGE_KEY", "AZURE_STORAGE_ACCOUNT_KEY"),
];

/// The environment variable that selects the checksum header for writes to S3. Object Lock requires such a header.
const CHECKSUM: &str = "AWS_CHECKSUM_ALGORITHM";

/// The `object_store` client for one bucket, and the state needed to report its errors without secrets.
pub(super) struct Client {
    pub store: Arc<dyn ObjectStore>,
    /// A second client that sends no checksum header, for S3 servers that reject the default one. `None` for other
    /// services, or if the operator has set [`CHECKSUM`].
    pub without_checksum: Option<Arc<dyn ObjectStore>>,
    redactor: Redactor,
    /// Text appended to error messages that names the credentials that are set but not used. Empty if there are none.
    note: String,
}

impl Client {
    pub fn new(service: Service, bucket: &str, environment: &Environment) -> Result<Self, String> {
        if service == Service::S3 && bucket.ends_with("--x-s3") {
            return Err(
                "the directory buckets of S3 Express list objects in no order: use a general purpose bucket"
                    .into(),
            );
        }
        let mut variables = variables(service, environment)?;
        let redactor = Redactor::new(&variables);
        let options = options(&variables)?;
        let note =
            credentials::unused(service, environment).map(|note| format!("; {note}")).unwrap_or_default();
        let build_store = |variables: &[_]| {
            build(service, bucket, options.clone(), variables).map_err(|error| {
                format!("{}; check the variables {}*{note}", redactor.describe(&error), prefix(service))
            })
        };

        let mut without_checksum = None;
        if service == Service::S3 && variables.iter().all(|(name, _)| name != CHECKSUM) {
            without_checksum = Some(build_store(&variables)?);
            // Default to SHA-256, because the request's signature needs that digest anyway.
            variables.push((CHECKSUM.into(), "sha256".into()));
        }
        variables.retain(|(name, value)| name != CHECKSUM || !value.eq_ignore_ascii_case("none"));
        Ok(Self { store: build_store(&variables)?, without_checksum, redactor, note })
    }

    /// Converts an error of the `object_store` crate into an `io::Error` whose message has no secrets, and so may be
    /// logged.
    pub fn error(&self, error: &object_store::Error) -> io::Error {
        let mut text = self.redactor.describe(error);
        let kind = kind(error, &text);
        if text.contains("x-amz-checksum") {
            text += &format!("; {CHECKSUM} chooses that header: sha256, crc64nvme or none");
        }
        StoreError::io(kind, text + &self.note)
    }
}

/// Maps an error of the `object_store` crate to an `ErrorKind`. The HTTP status is parsed from the error's `text`,
/// because the crate exposes it nowhere else.
///
/// Three kinds are transient: `ResourceBusy` for throttling, `NotConnected`, and `ConnectionAborted` for a broken
/// response or an internal server error.
fn kind(error: &object_store::Error, text: &str) -> ErrorKind {
    let status = text.split_once("status code: ").and_then(|(_, rest)| rest.get(..3)?.parse::<u16>().ok());
    let mut causes = std::iter::successors(error.source(), |&cause| cause.source());
    match (error, status) {
        // A missing bucket is a 404, too, and says nothing about the object.
        _ if text.contains("NoSuchBucket") || text.contains("ContainerNotFound") => ErrorKind::Other,
        (object_store::Error::NotFound { .. }, _) => ErrorKind::NotFound,
        // S3 responds with 409 to a write that collides with another one, which may still fail.
        (object_store::Error::AlreadyExists { .. }, _) if !text.contains("ConditionalRequestConflict") => {
            ErrorKind::AlreadyExists
        }
        (object_store::Error::NotImplemented { .. }, _) | (_, Some(501)) => ErrorKind::Unsupported,
        (_, Some(408 | 429 | 503)) => ErrorKind::ResourceBusy,
        (_, Some(400)) if text.contains("RequestTimeout") || text.contains("Throttling") => {
            ErrorKind::ResourceBusy
        }
        (_, Some(400)) => ErrorKind::InvalidInput,
        (_, Some(500..)) => ErrorKind::ConnectionAborted,
        _ if text.contains("invalid list response") => ErrorKind::ConnectionAborted,
        _ => match causes.find_map(|cause| cause.downcast_ref()).map(HttpError::kind) {
            Some(HttpErrorKind::Connect | HttpErrorKind::Timeout) => ErrorKind::NotConnected,
            Some(_) => ErrorKind::ConnectionAborted,
            None => ErrorKind::Other,
        },
    }
}

fn prefix(service: Service) -> &'static str {
    match service {
        Service::S3 => "AWS_",
        Service::Google => "GOOGLE_",
        Service::Azure => "AZURE_",
    }
}

/// Returns the environment variables that configure `service`, validated and sorted. Empty values, which templates
/// leave, are dropped, and whitespace such as a file's final line break is trimmed.
fn variables(service: Service, environment: &Environment) -> Result<Vec<(String, String)>, String> {
    let mut variables = Vec::new();
    for (name, value) in environment {
        let name = match name.as_str() {
            "IDENTITY_ENDPOINT" => "AZURE_IDENTITY_ENDPOINT",
            name => ALIASES.iter().find(|(alias, _)| *alias == name).map_or(name, |(_, own)| own),
        };
        let value = value.trim();
        if name.starts_with(prefix(service)) && !value.is_empty() && is_used(service, name) {
            check(name, value).map_err(|rule| format!("{name} {rule}"))?;
            variables.push((name.to_owned(), value.to_owned()));
        }
    }
    variables.sort();
    Ok(variables)
}

fn is_used(service: Service, name: &str) -> bool {
    match service {
        Service::S3 => name == "AWS_CA_BUNDLE" || key::<object_store::aws::AmazonS3ConfigKey>(name).is_some(),
        Service::Google => key::<object_store::gcp::GoogleConfigKey>(name).is_some(),
        Service::Azure => key::<object_store::azure::AzureConfigKey>(name).is_some(),
    }
}

/// Returns the `object_store` configuration key for the environment variable `name`, if there is one.
fn key<K: FromStr>(name: &str) -> Option<K> {
    name.to_ascii_lowercase().parse().ok()
}

/// Returns whether `value` is an HTTP or HTTPS URL with a host, and without a user, password, query or fragment.
fn is_bare_url(value: &str) -> bool {
    let is_http = value.starts_with("http://") || value.starts_with("https://");
    if !is_http || value.contains(['?', '#']) || value.parse::<hyper::Uri>().is_err() {
        return false;
    }
    let Ok(url) = Url::parse(value) else { return false };
    url.has_host() && url.username().is_empty() && url.password().is_none()
}

/// Checks the `value` of the environment variable `name`. The error is the rule that it breaks.
fn check(name: &str, value: &str) -> Result<(), &'static str> {
    let is_address =
        ["_ENDPOINT", "_BASE_URL", "_AUTHORITY_HOST", "_FULL_URI"].iter().any(|word| name.contains(word));
    if is_address && !name.contains("_USE_") && !is_bare_url(value) {
        Err("must be a URL such as https://HOST:PORT, without a user, password or query")
    } else if LABELS.contains(&name) && !value.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
    {
        Err("must have only letters, digits, '-' and '_'")
    } else if name == CHECKSUM && !["sha256", "crc64nvme", "none"].contains(&&*value.to_ascii_lowercase()) {
        Err("must be sha256, crc64nvme or none")
    } else if value.contains(char::is_control) && !DOCUMENTS.iter().any(|end| name.ends_with(end)) {
        Err("has a line break or another control character")
    } else {
        Ok(())
    }
}

fn options(variables: &[(String, String)]) -> Result<ClientOptions, String> {
    // Allow plain HTTP if the operator has explicitly given an `http://` endpoint.
    let is_plain = variables
        .iter()
        .any(|(name, value)| ENDPOINTS.contains(&name.as_str()) && value.starts_with("http://"));
    let agent = format!("kontiki/{VERSION}").parse().expect("invalid user agent");
    // Each call has a timeout of its own, which depends on its size.
    let mut options =
        ClientOptions::new().with_allow_http(is_plain).with_user_agent(agent).with_timeout_disabled();
    // The crate would refuse a machine without trusted CAs, even if it needs none.
    options = options.with_no_system_certificates(rustls_native_certs::load_native_certs().certs.is_empty());

    let Some((_, path)) = variables.iter().find(|(name, _)| name == "AWS_CA_BUNDLE") else {
        return Ok(options);
    };
    let pem = OsDisk
        .open(Path::new(path), OpenMode::Read)
        .and_then(|file| read_all(&file))
        .map_err(|error| format!("AWS_CA_BUNDLE: open {path}: {}", go::io_text(&error)))?;
    match Certificate::from_pem_bundle(&pem) {
        Ok(authorities) if !authorities.is_empty() => {
            for authority in authorities {
                options = options.with_root_certificate(authority);
            }
            Ok(options)
        }
        Ok(_) | Err(_) => Err(format!("AWS_CA_BUNDLE: {path} is not a file of certificates in PEM")),
    }
}

fn build(
    service: Service,
    bucket: &str,
    options: ClientOptions,
    variables: &[(String, String)],
) -> object_store::Result<Arc<dyn ObjectStore>> {
    let backoff = BackoffConfig { max_backoff: Duration::from_secs(2), ..BackoffConfig::default() };
    let retry = RetryConfig { backoff, max_retries: RETRIES_MAX, retry_timeout: RETRY_TIME_MAX };
    // The builders have the same methods, but no common trait.
    macro_rules! configured {
        ($builder:expr) => {{
            let mut builder =
                $builder.with_client_options(options).with_retry(retry).with_http_connector(Connector);
            for (name, value) in variables {
                if let Some(key) = key(name) {
                    builder = builder.with_config(key, value);
                }
            }
            builder
        }};
    }
    Ok(match service {
        // Objects are deleted one by one, and not all stores support bulk deletes.
        Service::S3 => Arc::new(
            configured!(AmazonS3Builder::new().with_disable_bulk_delete(true))
                .with_bucket_name(bucket)
                .build()?,
        ),
        Service::Google => {
            Arc::new(configured!(GoogleCloudStorageBuilder::new()).with_bucket_name(bucket).build()?)
        }
        Service::Azure => {
            Arc::new(configured!(MicrosoftAzureBuilder::new()).with_container_name(bucket).build()?)
        }
    })
}
