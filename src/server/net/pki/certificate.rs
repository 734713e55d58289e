//! Parses one X.509 certificate as Go's `crypto/x509` does, and checks its signature and host names. `chain` builds on
//! this to verify whole chains.

use std::net::IpAddr;

use x509_parser::{prelude::FromDer, x509::X509Name};

use super::{
    der::{AlgorithmId, BIT_STRING, CONSTRUCTED, INTEGER, PRIMITIVE, Reader, SET},
    extensions::Extensions,
    names::matches_host,
    public_key::{Algorithm, PublicKey},
};

const COMMON_NAME: &[u8] = b"\x55\x04\x03";

// The DER tags of the string types in a distinguished name.
const UTF8_STRING: u8 = 0x0c;
const NUMERIC_STRING: u8 = 0x12;
const PRINTABLE_STRING: u8 = 0x13;
const T61_STRING: u8 = 0x14;
const IA5_STRING: u8 = 0x16;
const BMP_STRING: u8 = 0x1e;

/// A host name mismatch error lists the certificate's names only if there are fewer than this many. Otherwise it gives
/// their count.
const NAMES_LISTED_MAX: usize = 100;

#[derive(Clone, Debug)]
pub struct Certificate {
    pub(super) der: Vec<u8>,
    /// The DER of the `tbsCertificate`, which the issuer's signature covers.
    signed_der: Vec<u8>,
    signature: Vec<u8>,
    algorithm: Result<Algorithm, &'static str>,
    is_version_3: bool,
    /// The certificate's serial number, big-endian and without leading zeros.
    pub(crate) serial: Vec<u8>,
    /// The DER of the issuer's name. Issuer and subject names are compared byte for byte in this encoding.
    pub(crate) issuer: Vec<u8>,
    pub(crate) subject: Vec<u8>,
    /// The certificate's subject in readable form, for logs and error messages.
    pub(crate) subject_text: String,
    /// The common name of the certificate's subject, or the last one if there are several.
    pub(crate) common_name: Option<String>,
    /// The start of the certificate's validity, in Unix seconds. Both `not_before` and `not_after` are inclusive.
    pub(crate) not_before: i64,
    pub(crate) not_after: i64,
    pub(crate) key: PublicKey,
    pub(super) extensions: Extensions,
}

/// The still encoded fields of a certificate (RFC 5280, section 4.1). They are split up here because x509-parser
/// differs from Go in which times and extensions it accepts.
struct Fields<'a> {
    signed_der: &'a [u8],
    /// The X.509 version as encoded, which counts from 0: the value 2 means version 3.
    version: i64,
    serial: &'a [u8],
    algorithm: AlgorithmId<'a>,
    issuer: &'a [u8],
    validity: Reader<'a>,
    subject: &'a [u8],
    key: &'a [u8],
    extensions: Option<&'a [u8]>,
    /// The signature algorithm, as repeated after the signed part of the certificate.
    outer_algorithm: AlgorithmId<'a>,
    signature: &'a [u8],
}

impl<'a> Fields<'a> {
    fn read(der: &'a [u8]) -> Option<Self> {
        let mut whole = Reader(der);
        let mut outer = whole.sequence()?;
        if !whole.is_empty() {
            return None;
        }
        let signed_der = outer.raw_sequence()?;
        let mut inner = Reader(signed_der).sequence()?;
        let version = inner.wrapped_integer_or(CONSTRUCTED, 0)?;
        // The fields are read in the order in which they are listed here.
        Some(Self {
            signed_der,
            version,
            serial: inner.read(INTEGER)?,
            algorithm: inner.algorithm()?,
            issuer: inner.raw_sequence()?,
            validity: inner.sequence()?,
            subject: inner.raw_sequence()?,
            key: inner.raw_sequence()?,
            extensions: if version == 2 {
                // The unique identifiers of issuer and subject.
                inner.read_or_empty(PRIMITIVE + 1)?;
                inner.read_or_empty(PRIMITIVE + 2)?;
                if inner.next_is(CONSTRUCTED + 3) { Some(inner.read(CONSTRUCTED + 3)?) } else { None }
            } else {
                None
            },
            outer_algorithm: outer.algorithm()?,
            signature: outer.read(BIT_STRING)?,
        })
    }
}

impl Certificate {
    pub fn parse(der: &[u8]) -> Result<Self, String> {
        let mut fields = Fields::read(der).ok_or("x509: malformed certificate")?;
        if !(0..=2).contains(&fields.version) {
            return Err("x509: invalid version".into());
        }
        match fields.serial {
            [0x80..=0xff, ..] => {
                return Err("x509: negative serial number; issue the certificate again".into());
            }
            [] | [0, 0..0x80, ..] => return Err("x509: malformed serial number".into()),
            _ => {}
        }
        if fields.algorithm != fields.outer_algorithm {
            return Err("x509: inner and outer signature algorithm identifiers don't match".into());
        }

        // The issuer's name is not needed, but it must be well-formed.
        common_name(fields.issuer)?;
        let common_name = common_name(fields.subject)?;
        Ok(Self {
            der: der.into(),
            signed_der: fields.signed_der.into(),
            signature: fields.signature.strip_prefix(&[0]).ok_or("x509: malformed signature")?.into(),
            algorithm: Algorithm::of_identifier(fields.algorithm),
            is_version_3: fields.version == 2,
            serial: without_leading_zeros(fields.serial),
            issuer: fields.issuer.into(),
            subject: fields.subject.into(),
            subject_text: X509Name::from_der(fields.subject)
                .map(|(_, name)| name.to_string())
                .unwrap_or_default(),
            common_name,
            not_before: fields.validity.time().ok_or("x509: malformed validity")?,
            not_after: fields.validity.time().ok_or("x509: malformed validity")?,
            key: PublicKey::from_spki(fields.key)?,
            extensions: match fields.extensions {
                Some(der) => Extensions::parse(der)?,
                None => Extensions::default(),
            },
        })
    }

    pub(crate) fn dns_names(&self) -> &[String] {
        &self.extensions.names.dns
    }

    /// Returns the IP addresses among the subject alternative names. IPv4-mapped IPv6 addresses are converted to IPv4.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.extensions.names.addresses.iter().map(IpAddr::to_canonical)
    }

    /// Checks that `issuer` is allowed to sign certificates, and that its key verifies this certificate's signature.
    pub(super) fn check_signed_by(&self, issuer: &Self) -> Result<(), String> {
        if let Err(why) = issuer.check_may_sign() {
            return Err(format!(
                "x509: invalid signature: parent certificate cannot sign this kind of certificate: {why}"
            ));
        }
        issuer.key.verify(self.algorithm?, &self.signed_der, &self.signature)
    }

    /// Checks that this certificate is allowed to sign other certificates.
    fn check_may_sign(&self) -> Result<(), &'static str> {
        let is_ca = match self.extensions.basic_constraints {
            Some(constraints) => constraints.is_ca,
            // Before version 3 a certificate can't say whether it is a CA.
            None => !self.is_version_3,
        };
        if !is_ca {
            return Err("it lacks basicConstraints=CA:TRUE");
        }
        if self.extensions.lacks_cert_sign {
            return Err("its keyUsage lacks keyCertSign");
        }
        Ok(())
    }

    /// Checks that the certificate is valid for `host`, a DNS name or an IP address. Only subject alternative names
    /// count, not the common name.
    pub fn check_host(&self, host: &str) -> Result<(), String> {
        let unbracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        let address = unbracketed.unwrap_or(host).parse::<IpAddr>().ok();
        let matches = match address {
            Some(address) => self.addresses().any(|named| named == address.to_canonical()),
            None => self.dns_names().iter().any(|name| matches_host(name, host)),
        };
        if matches {
            return Ok(());
        }

        let is_common_name = self.common_name.as_ref().is_some_and(|name| matches_host(name, host));
        if is_common_name && self.extensions.raw_names.is_none() {
            return Err("x509: certificate relies on legacy Common Name field, use SANs instead".into());
        }
        let valid: Vec<String> = match address {
            Some(_) => self.addresses().map(|address| address.to_string()).collect(),
            None => self.dns_names().iter().map(|name| name.escape_debug().to_string()).collect(),
        };
        Err(match valid.len() {
            0 if address.is_some() => {
                format!("x509: cannot validate certificate for {host} because it doesn't contain any IP SANs")
            }
            0 => format!("x509: certificate is not valid for any names, but wanted to match {host}"),
            1..NAMES_LISTED_MAX => format!("x509: certificate is valid for {}, not {host}", valid.join(", ")),
            count => format!("x509: certificate is valid for {count} names, but none matched {host}"),
        })
    }
}

/// Extracts the last common name from a DER-encoded distinguished name. Fails if any attribute is malformed.
fn common_name(name: &[u8]) -> Result<Option<String>, &'static str> {
    let mut names = common_names(name).ok_or("x509: invalid RDNSequence: a malformed issuer or subject")?;
    Ok(names.pop())
}

/// Extracts all common names from a DER-encoded distinguished name. Returns `None` if any attribute is malformed.
fn common_names(name: &[u8]) -> Option<Vec<String>> {
    let mut names = Vec::new();
    let mut sets = Reader(name).sequence()?;
    while !sets.is_empty() {
        let mut attributes = Reader(sets.read(SET)?);
        while !attributes.is_empty() {
            let mut fields = attributes.sequence()?;
            let kind = fields.oid()?;
            let (tag, bytes) = fields.any()?;
            let value = decode_string(tag, bytes)?;
            if kind == COMMON_NAME {
                names.push(value);
            }
        }
    }
    Some(names)
}

/// Decodes an ASN.1 string with the given `tag` from a distinguished name. Returns `None` for an unsupported type or
/// invalid characters.
fn decode_string(tag: u8, bytes: &[u8]) -> Option<String> {
    match tag {
        UTF8_STRING => String::from_utf8(bytes.into()).ok(),
        NUMERIC_STRING if bytes.iter().all(|byte| byte.is_ascii_digit() || *byte == b' ') => {
            Some(decode_latin_1(bytes))
        }
        PRINTABLE_STRING if bytes.iter().all(is_printable) => Some(decode_latin_1(bytes)),
        T61_STRING => Some(decode_latin_1(bytes)),
        IA5_STRING if bytes.is_ascii() => Some(decode_latin_1(bytes)),
        BMP_STRING => decode_bmp_string(bytes),
        _ => None,
    }
}

fn is_printable(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || b" '()+,-./:=?*&".contains(byte)
}

fn decode_latin_1(bytes: &[u8]) -> String {
    bytes.iter().copied().map(char::from).collect()
}

/// Decodes a `BMPString`, which has two bytes for each character and may end with a zero.
fn decode_bmp_string(bytes: &[u8]) -> Option<String> {
    let unterminated = bytes.strip_suffix(&[0, 0]).unwrap_or(bytes);
    let (units, []) = unterminated.as_chunks::<2>() else { return None };
    let mut text = String::new();
    for unit in units {
        match u16::from_be_bytes(*unit) {
            // These code points are Unicode's noncharacters.
            0xfdd0..=0xfdef | 0xfffe.. => return None,
            point => text.push(char::from_u32(point.into())?),
        }
    }
    Some(text)
}

pub(crate) fn without_leading_zeros(serial: &[u8]) -> Vec<u8> {
    serial.iter().copied().skip_while(|byte| *byte == 0).collect()
}

pub(crate) fn rfc3339(unix_seconds: i64) -> String {
    prost_types::Timestamp { seconds: unix_seconds, nanos: 0 }.to_string()
}
