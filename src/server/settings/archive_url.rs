//! Parses the location of a continuous backup's archive, which is a local directory or a prefix in an object store. The
//! location is the value of `--backup-url`, and the argument of the commands that read archives.

use std::{
    fmt,
    net::Ipv4Addr,
    path::{Path, PathBuf},
};

use crate::go;

/// The location of a continuous backup's archive: a local directory, or a prefix in an object store's bucket. It
/// contains no secrets, so it may be logged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ArchiveUrl {
    Directory(PathBuf),
    Bucket {
        service: Service,
        bucket: String,
        /// The prefix of the archive's object names, without a leading or trailing slash. It may be empty.
        prefix: String,
    },
}

/// The kind of object store that holds a backup archive, as selected by the URL scheme (`s3`, `gs` or `az`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Service {
    S3,
    Google,
    Azure,
}

impl Service {
    const ALL: [Self; 3] = [Self::S3, Self::Google, Self::Azure];

    fn scheme(self) -> &'static str {
        match self {
            Self::S3 => "s3",
            Self::Google => "gs",
            Self::Azure => "az",
        }
    }
}

const FORMS: &str =
    "give a directory, file:///DIRECTORY, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX";

impl ArchiveUrl {
    /// Parses a directory path, or a `file`, `s3`, `gs` or `az` URL. The error never quotes `text`, which may contain a
    /// password.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.is_empty() {
            return Err(format!("it is empty: {FORMS}"));
        }
        if let Some((scheme, rest)) = text.split_once(":/")
            && is_scheme(scheme.trim())
        {
            return Self::parse_url(scheme, rest);
        }
        match likely_mistake(text) {
            Some(mistake) => {
                Err(format!("{mistake}: {FORMS}. If a directory has this name, give its file:/// URL"))
            }
            None => Ok(Self::Directory(text.into())),
        }
    }

    /// Parses a URL from its `scheme`, and the `rest` after the first `:/`.
    fn parse_url(scheme: &str, rest: &str) -> Result<Self, String> {
        let scheme = scheme.to_ascii_lowercase();
        let rest = rest
            .strip_prefix('/')
            .ok_or_else(|| format!("a URL has two slashes after its scheme: {FORMS}"))?;
        if rest.contains(['?', '#']) || (scheme != "file" && rest.contains('@')) {
            return Err("the URL must have no user, password, query or fragment: give credentials, endpoint and region \
                        in environment variables, such as AWS_ACCESS_KEY_ID and AWS_ENDPOINT_URL"
                .into());
        }

        let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let path = unescape(path).ok_or("the URL has an invalid %-escape: write % as %25")?;
        match Service::ALL.into_iter().find(|service| service.scheme() == scheme) {
            Some(service) => Self::in_bucket(service, host, path.trim_matches('/')),
            None if scheme == "file" && ["", "localhost"].contains(&host) && !path.is_empty() => {
                Ok(Self::Directory(path.into()))
            }
            None if scheme == "file" => {
                Err("a file URL has three slashes and an absolute path: file:///DIRECTORY".into())
            }
            None if scheme.starts_with("http") => {
                Err("the address of an S3 server goes into AWS_ENDPOINT_URL; here, give s3://BUCKET/PREFIX"
                    .into())
            }
            None => Err(format!("unknown scheme {scheme:?}: {FORMS}")),
        }
    }

    fn in_bucket(service: Service, bucket: &str, prefix: &str) -> Result<Self, String> {
        let is_plain = bucket.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
        if !bucket.starts_with(|c: char| c.is_ascii_alphanumeric()) || !is_plain {
            return Err(format!(
                "{}:// must be followed by the name of a bucket, of letters, digits, '-', '.' and '_'. The address of a \
                 server goes into an environment variable, such as AWS_ENDPOINT_URL",
                service.scheme()
            ));
        }
        let has_odd_segment = prefix
            .split('/')
            .any(|segment| ["", ".", ".."].contains(&segment) || segment.contains(char::is_control));
        if !prefix.is_empty() && has_odd_segment {
            return Err("the prefix must have no control character, and no empty, '.' or '..' segment".into());
        }
        Ok(Self::Bucket { service, bucket: bucket.into(), prefix: prefix.into() })
    }
}

fn is_scheme(word: &str) -> bool {
    !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || c == '+')
}

/// Returns a reason if `path` was probably not meant as a local directory, for example if it is a mistyped URL or has
/// an unexpanded variable. A backup to such a path would look healthy, but be lost with the machine.
fn likely_mistake(path: &str) -> Option<&'static str> {
    const QUOTES: [char; 7] = ['"', '\'', '`', '“', '”', '‘', '’'];
    const SCHEMES: [&str; 9] = ["s3", "gs", "gcs", "az", "azure", "file", "http", "https", "nfs"];
    let first = path.split('/').next()?.to_ascii_lowercase();
    let is_host = first.parse::<Ipv4Addr>().is_ok() || first.ends_with(".com") || first.ends_with(".net");
    // A leading `//` may come from a script that joins paths, so it is accepted if the top-level directory exists.
    let is_local =
        Path::new(path).ancestors().any(|dir| dir.parent() == Some(Path::new("/")) && dir.is_dir());
    let has_slashes_of_url = path[first.len()..].starts_with("//") && !is_local;
    let first_word = first.split(' ').next()?;
    let starts_with_scheme = SCHEMES.contains(&first_word) && path.contains(['/', ' ']);
    let lacks_colon = has_slashes_of_url || starts_with_scheme;
    let has_variable = path
        .split('$')
        .skip(1)
        .any(|rest| rest.starts_with(|c: char| c.is_alphabetic() || "_{(".contains(c)));

    if path.trim() != path || path.contains(char::is_control) {
        Some("it has a space at an end, or a control character")
    } else if path.starts_with("./") || path.starts_with("../") {
        None
    } else if path.starts_with(QUOTES) || path.ends_with(QUOTES) {
        Some("it has quotes, which no shell has removed")
    } else if path.starts_with('~') || has_variable || path.contains("{{") {
        Some("it has a ~ or a variable that was not expanded")
    } else if is_host || lacks_colon || first.contains([':', ';', '\\']) || path.contains("://") {
        Some("it looks like a mistyped URL, or like a network share, which must be mounted")
    } else if path.starts_with('-') || !first.chars().all(|c| c.is_alphanumeric() || " +,-._@".contains(c)) {
        Some("it is neither a URL nor a plain path")
    } else {
        None
    }
}

fn unescape(path: &str) -> Option<String> {
    let bytes = go::url::path_unescape(path.as_bytes()).ok()?;
    String::from_utf8(bytes).ok()
}

impl fmt::Display for ArchiveUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => write!(f, "{}", path.display()),
            Self::Bucket { service, bucket, prefix } => write!(f, "{}://{bucket}/{prefix}", service.scheme()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ArchiveUrl;

    #[test]
    fn a_url_names_a_directory_or_a_prefix() {
        for (text, shown) in [
            ("/mnt/back up?@%", "/mnt/back up?@%"),
            ("backups/a:/b", "backups/a:/b"),
            ("file:///mnt/back%20up@1", "/mnt/back up@1"),
            ("my backups/etcd", "my backups/etcd"),
            ("//tmp/etcd", "//tmp/etcd"),
            ("./s3:bucket", "./s3:bucket"),
            ("/mnt/c$/etcd", "/mnt/c$/etcd"),
            ("file:///mnt/$A", "/mnt/$A"),
            ("file://localhost/mnt", "/mnt"),
            ("S3://bucket", "s3://bucket/"),
            ("gs://a.b_c/d/e%2Bf/", "gs://a.b_c/d/e+f"),
            ("az://container/x", "az://container/x"),
        ] {
            assert_eq!(ArchiveUrl::parse(text).map(|url| url.to_string()).as_deref(), Ok(shown));
        }
    }

    #[test]
    fn parse_error_gives_a_hint_and_quotes_no_secret() {
        for (text, part) in [
            ("", "it is empty"),
            ("s3:/bucket", "two slashes"),
            (" s3://bucket", "unknown scheme"),
            ("s3://key:hidden@bucket/x", "AWS_ACCESS_KEY_ID"),
            ("s3://key:hidden/more@bucket/x", "AWS_ACCESS_KEY_ID"),
            ("az://container/x?sig=hidden", "environment variables"),
            ("'s3://me:hidden@b'", "quotes"),
            ("/mnt/etcd\r", "control character"),
            (" /mnt", "space"),
            ("~/etcd", "not expanded"),
            ("$URL", "not expanded"),
            ("/mnt/$(NAME)", "not expanded"),
            ("gs:b", "mistyped URL"),
            ("s3//b", "mistyped URL"),
            ("s3/b", "mistyped URL"),
            ("s3;//b", "mistyped URL"),
            ("my-s3://b", "mistyped URL"),
            ("me@nas.lan:/export", "mistyped URL"),
            ("//nas/share", "mistyped URL"),
            ("b.s3.amazonaws.com/x", "mistyped URL"),
            ("<no value>", "plain path"),
            ("--name", "plain path"),
            ("s3://", "name of a bucket"),
            ("s3://minio:9000/bucket", "AWS_ENDPOINT_URL"),
            ("https://minio/bucket", "AWS_ENDPOINT_URL"),
            ("s3://bucket/a//b", "no empty"),
            ("s3://bucket/%2e%2e", "no empty"),
            ("s3://bucket/100%", "%25"),
            ("file://mnt/backups", "three slashes"),
            ("ftp://host/x", "unknown scheme \"ftp\""),
        ] {
            let error = ArchiveUrl::parse(text).expect_err(text);
            assert!(error.contains(part) && !error.contains("hidden"), "{text}: {error}");
        }
    }
}
