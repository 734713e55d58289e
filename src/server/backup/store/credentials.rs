//! Detects credentials that the cloud providers' own tools would use but the `object_store` crate ignores, so that
//! members and commands can warn about them.
//!
//! Such credentials do not prevent a start, because others, such as the machine's identity, may work.

use std::{collections::BTreeMap, path::Path};

use object_store::azure::AzureConfigKey;

use crate::{
    server::settings::Service,
    storage::{Disk as _, OpenMode, OsDisk, read_all},
};

/// A process's environment variables, as a map from name to value.
pub(super) type Environment = BTreeMap<String, String>;

struct Provider {
    /// The environment variables that the provider's own tools use for credentials, but the `object_store` crate never
    /// reads.
    unsupported: &'static [&'static str],
    /// The sources of credentials, in the order in which the `object_store` crate tries them. Each is an environment
    /// variable followed by the others that it requires. The first source whose variables are all set is used.
    sources: &'static [&'static [&'static str]],
    advice: &'static str,
}

const S3: Provider = Provider {
    unsupported: &[
        "AWS_PROFILE",
        "AWS_DEFAULT_PROFILE",
        "AWS_SHARED_CREDENTIALS_FILE",
        "AWS_CONFIG_FILE",
        "AWS_CREDENTIAL_FILE",
        "AWS_ACCESS_KEY",
        "AWS_SECRET_KEY",
        "AWS_SECURITY_TOKEN",
        "AWS_ACCESS_KEY_ID_FILE",
        "AWS_SECRET_ACCESS_KEY_FILE",
        "AWS_CONTAINER_AUTHORIZATION_TOKEN",
    ],
    sources: &[
        &["AWS_SESSION_TOKEN", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
        &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
        &["AWS_SECRET_ACCESS_KEY", "AWS_ACCESS_KEY_ID"],
        &["AWS_ROLE_ARN", "AWS_WEB_IDENTITY_TOKEN_FILE"],
        &["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
        &["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"],
        &["AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"],
    ],
    advice: "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, as `aws configure export-credentials --format env` prints them",
};

const GOOGLE: Provider = Provider {
    unsupported: &[
        "GOOGLE_CREDENTIALS",
        "GOOGLE_APPLICATION_CREDENTIALS_JSON",
        "GOOGLE_CLOUD_KEYFILE_JSON",
        "GOOGLE_OAUTH_ACCESS_TOKEN",
        "GOOGLE_IMPERSONATE_SERVICE_ACCOUNT",
        "CLOUDSDK_AUTH_IMPERSONATE_SERVICE_ACCOUNT",
        "CLOUDSDK_AUTH_ACCESS_TOKEN",
        "CLOUDSDK_AUTH_ACCESS_TOKEN_FILE",
        "CLOUDSDK_AUTH_CREDENTIAL_FILE_OVERRIDE",
        "CLOUDSDK_CONFIG",
    ],
    sources: &[
        &["GOOGLE_BEARER_TOKEN"],
        &["GOOGLE_SERVICE_ACCOUNT"],
        &["GOOGLE_SERVICE_ACCOUNT_PATH"],
        &["GOOGLE_SERVICE_ACCOUNT_KEY"],
        &[GOOGLE_FILE],
    ],
    advice: "set GOOGLE_APPLICATION_CREDENTIALS to the key file of a service account",
};

const GOOGLE_FILE: &str = "GOOGLE_APPLICATION_CREDENTIALS";

const AZURE: Provider = Provider {
    unsupported: &[
        "AZURE_STORAGE_CONNECTION_STRING",
        "AZURE_CLIENT_CERTIFICATE_PATH",
        "AZURE_USERNAME",
        "AZURE_PASSWORD",
    ],
    sources: &[
        &["AZURE_STORAGE_TOKEN"],
        &["AZURE_STORAGE_KEY"],
        &["AZURE_STORAGE_ACCOUNT_KEY"],
        &["AZURE_FEDERATED_TOKEN_FILE", "AZURE_CLIENT_ID", "AZURE_TENANT_ID"],
        &["AZURE_CLIENT_SECRET", "AZURE_CLIENT_ID", "AZURE_TENANT_ID"],
        &["AZURE_STORAGE_SAS_TOKEN"],
    ],
    advice: "set AZURE_STORAGE_ACCOUNT with AZURE_STORAGE_KEY or AZURE_STORAGE_SAS_TOKEN",
};

/// Returns a warning that lists the credentials in `environment` that have no effect for `service`, or `None` if there
/// are none. The message contains no secrets.
pub(super) fn unused(service: Service, environment: &Environment) -> Option<String> {
    let is_set = |name: &str| value(environment, name).is_some();
    let provider = match service {
        Service::S3 => S3,
        Service::Google => GOOGLE,
        // The operator has chosen the source.
        Service::Azure if is_set("AZURE_CREDENTIAL_TYPE") => Provider { sources: &[], ..AZURE },
        Service::Azure => AZURE,
    };
    let used = provider
        .sources
        .iter()
        .copied()
        .find(|source| source.iter().all(|name| is_set(name)))
        .unwrap_or_default();

    let mut unsupported: Vec<_> =
        provider.unsupported.iter().copied().filter(|name| is_set(name)).map(String::from).collect();
    if service == Service::S3 && used.is_empty() {
        unsupported.extend(unsupported_aws_fallbacks(environment));
    } else if service == Service::Google
        && matches!(used, [] | [GOOGLE_FILE])
        && let Some(path) = google_file(environment)
    {
        unsupported.extend(unsupported_google_type(&path));
    }

    let mut notes: Vec<_> = unsupported.iter().map(|what| format!("{what} is not supported")).collect();
    for source in provider.sources {
        let variable = source[0];
        if !is_set(variable) || used.contains(&variable) {
            continue;
        }
        let note = match source.iter().find(|name| !is_set(name)) {
            Some(missing) => format!("{variable} is not used without {missing}"),
            // This source is complete, so an earlier one is in use.
            None => format!("{variable} is not used beside {}", used[0]),
        };
        notes.push(note);
    }
    if notes.is_empty() {
        return None;
    }

    let outcome = match used {
        [] => format!("unless the machine's identity is meant, {}", provider.advice),
        used => format!("the credentials are taken from {}", used.join(", ")),
    };
    Some(format!("{}; {outcome}", notes.join("; ")))
}

/// Returns the trimmed value of the setting `name` under any of its names, or `None` if it is unset or empty.
fn value<'e>(environment: &'e Environment, name: &str) -> Option<&'e str> {
    environment
        .iter()
        .filter(|(other, _)| is_same_setting(name, other))
        .map(|(_, value)| value.trim())
        .find(|value| !value.is_empty())
}

/// Returns the variables and files that AWS's own tools consult if no variable gives them credentials, and that the
/// `object_store` crate ignores.
fn unsupported_aws_fallbacks(environment: &Environment) -> Vec<String> {
    let mut unsupported = Vec::new();
    for name in ["AWS_EC2_METADATA_DISABLED", "AWS_EC2_METADATA_SERVICE_ENDPOINT"] {
        if value(environment, name).is_some() {
            unsupported.push(name.to_owned());
        }
    }
    if let Some(home) = value(environment, "HOME") {
        for name in ["credentials", "config"] {
            let path = format!("{home}/.aws/{name}");
            if Path::new(&path).exists() {
                unsupported.push(path);
            }
        }
    }
    unsupported
}

/// Returns the path of the file with Google's application default credentials.
fn google_file(environment: &Environment) -> Option<String> {
    if let Some(path) = value(environment, GOOGLE_FILE) {
        return Some(path.to_owned());
    }
    let home = value(environment, "HOME")?;
    Some(format!("{home}/.config/gcloud/application_default_credentials.json"))
}

/// Returns whether two environment variables configure the same setting. Most of Azure's settings have several names.
fn is_same_setting(name: &str, other: &str) -> bool {
    if name == other {
        return true;
    }
    other.starts_with("AZURE_") && azure_key(name).is_some_and(|key| azure_key(other) == Some(key))
}

fn azure_key(name: &str) -> Option<AzureConfigKey> {
    name.to_ascii_lowercase().parse().ok()
}

/// Returns a description of the Google credentials file at `path` if the `object_store` crate does not support its
/// type, such as `external_account`.
fn unsupported_google_type(path: &str) -> Option<String> {
    let file = OsDisk.open(Path::new(path), OpenMode::Read).ok()?;
    let bytes = read_all(&file).ok()?;
    let json: serde_json::Value = serde_json::from_slice(&bytes).ok()?;
    match json["type"].as_str()? {
        "service_account" | "authorized_user" => None,
        other => Some(format!("the type {other:?} of {path}")),
    }
}
