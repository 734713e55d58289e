//! Makes the client of an object store from environment variables.
//!
//! The `object_store` crate panics at its first request if a value is not fit for a URL or a header, so they are checked
//! here.

use std::{io, path::Path, str::FromStr, sync::Arc, time::Duration};

use object_store::{
    BackoffConfig, Certificate, ClientOptions, ObjectStore, RetryConfig, aws::AmazonS3Builder,
    azure::MicrosoftAzureBuilder, gcp::GoogleCloudStorageBuilder, signer::Url,
};

use super::{error::StoreError, redact::Redactor};
use crate::{
    go,
    server::settings::{Service, config::VERSION},
    storage::{Disk as _, OpenMode, OsDisk, read_all},
};

/// The member tries again by itself, so these only bridge a hiccup.
const RETRIES_MAX: usize = 3;
const RETRY_TIME_MAX: Duration = Duration::from_secs(10);

/// Their values are documents, with line breaks.
const DOCUMENTS: [&str; 2] = ["SERVICE_ACCOUNT_KEY", "PROXY_CA_CERTIFICATE"];

/// The variables for the address of the store itself.
const ENDPOINTS: [&str; 6] = [
    "AWS_ENDPOINT",
    "AWS_ENDPOINT_URL",
    "AWS_ENDPOINT_URL_S3",
    "AZURE_ENDPOINT",
    "AZURE_STORAGE_ENDPOINT",
    "GOOGLE_BASE_URL",
];

/// These become a part of a host name.
const LABELS: [&str; 3] = ["AWS_REGION", "AWS_DEFAULT_REGION", "AZURE_STORAGE_ACCOUNT_NAME"];

/// What Azure's own tools call the crate's variables.
const ALIASES: [(&str, &str); 2] = [
    ("AZURE_STORAGE_ACCOUNT", "AZURE_STORAGE_ACCOUNT_NAME"),
    ("AZURE_STORAGE_KEY", "AZURE_STORAGE_ACCOUNT_KEY"),
];

/// A bucket's client.
pub(super) struct Client {
    pub store: Arc<dyn ObjectStore>,
    redactor: Redactor,
}

impl Client {
    pub fn new(
        service: Service,
        bucket: &str,
        environment: impl Iterator<Item = (String, String)>,
    ) -> Result<Self, String> {
        if service == Service::S3 && bucket.ends_with("--x-s3") {
            return Err(
                "the directory buckets of S3 Express list objects in no order: use a general purpose bucket"
                    .into(),
            );
        }
        let variables = variables(service, environment)?;
        let redactor = Redactor::new(&variables);
        match build(service, bucket, options(&variables)?, &variables) {
            Ok(store) => Ok(Self { store, redactor }),
            Err(error) => {
                Err(format!("{}; check the variables {}*", redactor.describe(&error), prefix(service)))
            }
        }
    }

    /// An error of the crate, as one that may be logged.
    pub fn error(&self, error: &object_store::Error) -> io::Error {
        let text = self.redactor.describe(error);
        let kind = match error {
            // A missing bucket is a 404, too, and says nothing about the object.
            _ if ["NoSuchBucket", "ContainerNotFound"].iter().any(|code| text.contains(code)) => {
                io::ErrorKind::Other
            }
            object_store::Error::NotFound { .. } => io::ErrorKind::NotFound,
            // S3 responds with 409 to a write that collides with another one, which may still fail.
            object_store::Error::AlreadyExists { .. } if !text.contains("ConditionalRequestConflict") => {
                io::ErrorKind::AlreadyExists
            }
            object_store::Error::NotImplemented { .. } => io::ErrorKind::Unsupported,
            _ if text.contains("501 Not Implemented") => io::ErrorKind::Unsupported,
            _ => io::ErrorKind::Other,
        };
        StoreError::io(kind, text)
    }
}

fn prefix(service: Service) -> &'static str {
    match service {
        Service::S3 => "AWS_",
        Service::Google => "GOOGLE_",
        Service::Azure => "AZURE_",
    }
}

/// The service's variables, checked and sorted. Templates leave empty ones, and files leave a line break at the end.
fn variables(
    service: Service,
    environment: impl Iterator<Item = (String, String)>,
) -> Result<Vec<(String, String)>, String> {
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

/// The crate's setting that a variable stands for.
fn key<K: FromStr>(name: &str) -> Option<K> {
    name.to_ascii_lowercase().parse().ok()
}

fn check(name: &str, value: &str) -> Result<(), &'static str> {
    let is_url = || {
        let is_bare = |url: Url| url.has_host() && url.username().is_empty() && url.password().is_none();
        ["http://", "https://"].iter().any(|scheme| value.starts_with(scheme))
            && !value.contains(['?', '#'])
            && value.parse::<hyper::Uri>().is_ok()
            && Url::parse(value).is_ok_and(is_bare)
    };
    let is_address =
        ["_ENDPOINT", "_BASE_URL", "_AUTHORITY_HOST", "_FULL_URI"].iter().any(|word| name.contains(word));
    if is_address && !name.contains("_USE_") && !is_url() {
        Err("must be a URL such as https://HOST:PORT, without a user, password or query")
    } else if LABELS.contains(&name) && !value.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
    {
        Err("must have only letters, digits, '-' and '_'")
    } else if value.contains(char::is_control) && !DOCUMENTS.iter().any(|end| name.ends_with(end)) {
        Err("has a line break or another control character")
    } else {
        Ok(())
    }
}

fn options(variables: &[(String, String)]) -> Result<ClientOptions, String> {
    // An operator who writes `http://` means it.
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
    let pem = OsDisk.open(Path::new(path), OpenMode::Read).and_then(|file| read_all(&file));
    let pem = pem.map_err(|error| format!("AWS_CA_BUNDLE: open {path}: {}", go::io_text(&error)))?;
    match Certificate::from_pem_bundle(&pem) {
        Ok(authorities) if !authorities.is_empty() => {
            Ok(authorities.into_iter().fold(options, ClientOptions::with_root_certificate))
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
        ($builder:expr) => {
            variables.iter().fold(
                $builder.with_client_options(options).with_retry(retry),
                |builder, (name, value)| match key(name) {
                    Some(key) => builder.with_config(key, value),
                    None => builder,
                },
            )
        };
    }
    Ok(match service {
        // Objects are deleted one by one, and not all stores have the request for many.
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
