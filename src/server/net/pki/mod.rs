//! Parses and verifies certificates, keys and JSON web tokens, for TLS and for `--auth-token jwt`. It follows the rules
//! of Go's `crypto/x509` and of golang-jwt, which etcd uses.
//!
//! Those rules are stricter than the Web PKI's in some places and laxer in others, so certificate chains are built and
//! checked here. The cryptography is AWS-LC's. Nothing here reads a file or a clock. `tests/server/tls/go_verdicts.rs`
//! compares the results with Go's. Items are public only for the fuzz targets.

mod certificate;
mod chain;
mod constraints;
mod der;
mod extensions;
pub mod jwt;
mod names;
pub(crate) mod pem;
mod policies;
mod private_key;
mod public_key;

pub use certificate::Certificate;
pub(crate) use certificate::{rfc3339, without_leading_zeros};
pub use chain::{Pool, Role, VerifyError};
pub use private_key::PrivateKey;
pub use public_key::PublicKey;
pub(crate) use public_key::{Algorithm, Curve, Hash};
