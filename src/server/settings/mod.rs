//! The server's settings, as the operator gave them. They are validated once, and then converted into the form that a
//! member uses.
//!
//! [`Config`] and [`Extensions`] hold the values of the flags. The server converts them into one `Settings`, which is
//! everything that its member is configured with; the simulator builds its `Settings` directly. [`Tuning`] holds the
//! limits that no flag sets.

mod archive_url;
pub mod config;
mod credentials;
mod discovery;
mod extensions;
pub mod gates;
mod initial_cluster;
mod limits;
mod logging;
pub(crate) mod member;
mod options;
mod tls;
mod tracing;
mod tuning;
pub(crate) mod unlike_etcd;
mod unset;
mod v2;
mod version;

pub(crate) use archive_url::{ArchiveUrl, Service};
pub use config::Config;
pub use credentials::{Bcrypt, PasswordHasher, TokenSigner};
pub use discovery::{Discovery, DiscoveryError, Registry};
pub use extensions::{Extensions, ExtensionsError};
pub use gates::Gates;
pub use limits::Limits;
pub use logging::{JOURNAL, LogRotation, Logging, SetLevel};
pub(crate) use member::Settings;
pub use options::MemberOptions;
pub use tls::{TlsError, TlsFiles, TlsRules, TlsVersion};
pub use tracing::{Tracing, TracingError};
pub use tuning::Tuning;
pub use v2::{V2Deprecation, V2Options, V2ProxyMode, V2ProxyOptions};
pub(crate) use version::ClientVersion;
pub use version::ReportedVersion;
