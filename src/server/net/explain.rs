//! Describes TLS errors with the texts of Go's library, because operators search for those.

use std::{error::Error, io};

use rustls::{
    AlertDescription as Alert, CertificateError, Error as TlsError, InvalidMessage, PeerIncompatible,
};

/// A failure of TLS, in the words of Go's library.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct TlsFailure(pub String);

impl TlsFailure {
    /// Whether `error` is such a failure.
    pub fn is(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|error| error.is::<Self>())
    }
}

/// Gives an error the text of its cause, if the cause is a TLS error.
pub fn explained(error: io::Error) -> io::Error {
    match explanation(&error) {
        Some(text) => io::Error::new(error.kind(), TlsFailure(text)),
        None => error,
    }
}

/// The error of a failed HTTP request. With TLS 1.3, the other end may refuse this end's certificate after the handshake.
/// The refusal then arrives instead of the first response.
pub(crate) fn request_error(error: hyper::Error) -> io::Error {
    match explanation(&error) {
        Some(text) => io::Error::other(TlsFailure(text)),
        None => io::Error::other(error),
    }
}

/// Returns the text of a TLS error: this error, or one of its causes. None if there is none.
pub fn explanation(error: &(dyn Error + 'static)) -> Option<String> {
    let mut cause = Some(error);
    while let Some(error) = cause {
        if let Some(error) = error.downcast_ref::<TlsError>() {
            return Some(text(error));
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

fn text(error: &TlsError) -> String {
    match error {
        TlsError::InvalidCertificate(error) => certificate(error),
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

/// Handshakes of [`Tls`](super::Tls) fail with the verifier's own, more exact text instead.
fn certificate(error: &CertificateError) -> String {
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
