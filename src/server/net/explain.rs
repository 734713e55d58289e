//! Translates rustls errors into the messages of Go's `crypto/tls` and `crypto/x509`, because those are what etcd's
//! operators search for. Both the listeners and the dialers report their errors through this module.

use std::{error::Error, io};

use rustls::{
    AlertDescription as Alert, CertificateError, Error as TlsError, InvalidMessage, PeerIncompatible,
};

/// A TLS error, with its message worded as in Go's `crypto/tls`.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub(crate) struct TlsFailure {
    pub(super) text: String,
    pub(super) cause: TlsCause,
}

/// What has made a TLS connection fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TlsCause {
    /// This end rejects the certificate of the remote end.
    RemoteCertificate,
    /// The remote end rejects this end's certificate, or demands one.
    OwnCertificate,
    /// The remote end says that this end's certificate has expired or is not valid yet.
    OwnCertificateExpired,
    /// Anything else, such as a remote end without TLS.
    Protocol,
}

impl TlsFailure {
    /// Returns whether `error` wraps a `TlsFailure`.
    pub fn is(error: &io::Error) -> bool {
        Self::cause_of(error).is_some()
    }

    /// Returns the cause of the `TlsFailure` that `error` wraps, if it wraps one.
    pub fn cause_of(error: &io::Error) -> Option<TlsCause> {
        Some(error.get_ref()?.downcast_ref::<Self>()?.cause)
    }

    fn new(error: &TlsError) -> Self {
        let cause = match error {
            TlsError::InvalidCertificate(_) | TlsError::NoCertificatesPresented => {
                TlsCause::RemoteCertificate
            }
            TlsError::AlertReceived(Alert::CertificateExpired) => TlsCause::OwnCertificateExpired,
            TlsError::AlertReceived(
                Alert::BadCertificate
                | Alert::CertificateRequired
                | Alert::CertificateRevoked
                | Alert::CertificateUnknown
                | Alert::UnknownCA
                | Alert::UnsupportedCertificate,
            ) => TlsCause::OwnCertificate,
            _ => TlsCause::Protocol,
        };
        Self { text: go_message(error), cause }
    }
}

/// If a TLS error caused `error`, replaces its message by the one that Go's `crypto/tls` would give. Other errors are
/// returned unchanged.
pub fn explained(error: io::Error) -> io::Error {
    match tls_error(&error).map(TlsFailure::new) {
        Some(failure) => io::Error::new(error.kind(), failure),
        None => error,
    }
}

/// Converts the error of a failed HTTP request, using Go's message if TLS caused it. With TLS 1.3, a server may reject
/// the client's certificate after the handshake, and its alert then arrives in place of the first response.
pub(crate) fn request_error(error: hyper::Error) -> io::Error {
    match tls_error(&error).map(TlsFailure::new) {
        Some(failure) => io::Error::other(failure),
        None => io::Error::other(error),
    }
}

/// Searches `error` and its causes for a TLS error, and returns the message that Go would give for it. Returns `None`
/// if there is no TLS error.
pub fn explanation(error: &(dyn Error + 'static)) -> Option<String> {
    tls_error(error).map(go_message)
}

fn tls_error<'e>(error: &'e (dyn Error + 'static)) -> Option<&'e TlsError> {
    let mut cause = Some(error);
    while let Some(error) = cause {
        if let Some(error) = error.downcast_ref::<TlsError>() {
            return Some(error);
        }
        // `source` of an io::Error skips the error that it wraps, so look at that one first.
        let wrapped = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        cause = match wrapped {
            Some(wrapped) => Some(wrapped),
            None => error.source(),
        };
    }
    None
}

fn go_message(error: &TlsError) -> String {
    match error {
        TlsError::InvalidCertificate(error) => go_x509_message(error),
        TlsError::NoCertificatesPresented => "tls: client didn't provide a certificate".into(),
        TlsError::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "tls: first record does not look like a TLS handshake".into()
        }
        TlsError::AlertReceived(alert) => format!("remote error: tls: {}", alert_name(*alert)),
        TlsError::PeerIncompatible(PeerIncompatible::NoCipherSuitesInCommon) => {
            "tls: no cipher suite supported by both client and server".into()
        }
        TlsError::PeerIncompatible(
            PeerIncompatible::Tls12NotOffered
            | PeerIncompatible::Tls12NotOfferedOrEnabled
            | PeerIncompatible::Tls13RequiredForQuic
            | PeerIncompatible::SupportedVersionsExtensionRequired,
        ) => "tls: client offered only unsupported versions".into(),
        TlsError::NoApplicationProtocol => "tls: client requested unsupported application protocols".into(),
        other => format!("tls: {other}"),
    }
}

/// Returns Go's `x509:` message for a certificate error of rustls. This is a fallback: handshakes made by
/// [`Tls`](super::Tls) report their verifier's more precise message.
fn go_x509_message(error: &CertificateError) -> String {
    match error {
        CertificateError::Expired
        | CertificateError::ExpiredContext { .. }
        | CertificateError::NotValidYet
        | CertificateError::NotValidYetContext { .. } => {
            "x509: certificate has expired or is not yet valid".into()
        }
        CertificateError::UnknownIssuer => "x509: certificate signed by unknown authority".into(),
        other => format!("x509: {other}"),
    }
}

fn alert_name(alert: Alert) -> String {
    let name = match alert {
        Alert::BadCertificate => "bad certificate",
        Alert::CertificateExpired => "expired certificate",
        Alert::CertificateRevoked => "revoked certificate",
        Alert::CertificateUnknown => "unknown certificate",
        Alert::UnsupportedCertificate => "unsupported certificate",
        Alert::UnknownCA => "unknown certificate authority",
        Alert::CertificateRequired => "certificate required",
        Alert::HandshakeFailure => "handshake failure",
        Alert::ProtocolVersion => "protocol version not supported",
        Alert::AccessDenied => "access denied",
        Alert::InternalError => "internal error",
        other => return format!("{other:?}"),
    };
    name.into()
}
