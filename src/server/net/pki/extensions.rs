//! Parses the X.509 v3 extensions of a certificate by the rules of Go's `crypto/x509`. `certificate` stores the result,
//! which the checks of chains, name constraints and policies use.

use std::{collections::BTreeSet, net::IpAddr};

use x509_parser::asn1_rs;

use super::{
    der::{BIT_STRING, CONSTRUCTED, INTEGER, OCTET_STRING, PRIMITIVE, Reader},
    names::{is_domain, parse_mailbox, uri_host},
};

/// The DER tags of the four kinds of `GeneralName` that are understood: email address, DNS name, URI and IP address.
const EMAIL: u8 = PRIMITIVE + 1;
const DNS: u8 = PRIMITIVE + 2;
const URI: u8 = PRIMITIVE + 6;
const IP: u8 = PRIMITIVE + 7;

// The OIDs of the extensions that are understood.
const SUBJECT_KEY_ID: &[u8] = &[0x55, 0x1d, 14];
const KEY_USAGE: &[u8] = &[0x55, 0x1d, 15];
const SUBJECT_ALT_NAME: &[u8] = &[0x55, 0x1d, 17];
const BASIC_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 19];
const NAME_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 30];
const CRL_DISTRIBUTION_POINTS: &[u8] = &[0x55, 0x1d, 31];
const CERTIFICATE_POLICIES: &[u8] = &[0x55, 0x1d, 32];
const POLICY_MAPPINGS: &[u8] = &[0x55, 0x1d, 33];
const AUTHORITY_KEY_ID: &[u8] = &[0x55, 0x1d, 35];
const POLICY_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 36];
const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 0x1d, 37];
const INHIBIT_ANY_POLICY: &[u8] = &[0x55, 0x1d, 54];
const AUTHORITY_INFO_ACCESS: &[u8] = b"\x2b\x06\x01\x05\x05\x07\x01\x01";

/// The content bytes of a DER object identifier, without the tag and length.
pub(super) type Oid = Vec<u8>;

/// A certificate's subject alternative names or name constraints, grouped by kind. `A` is an IP address for alternative
/// names, and a network for constraints.
#[derive(Clone, Debug)]
pub(super) struct Names<A> {
    pub(super) dns: Vec<String>,
    pub(super) emails: Vec<String>,
    pub(super) uris: Vec<String>,
    pub(super) addresses: Vec<A>,
}

impl<A> Default for Names<A> {
    fn default() -> Self {
        Self { dns: Vec::new(), emails: Vec::new(), uris: Vec::new(), addresses: Vec::new() }
    }
}

impl<A> Names<A> {
    pub(super) fn count(&self) -> usize {
        self.dns.len() + self.emails.len() + self.uris.len() + self.addresses.len()
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Network {
    pub(super) address: IpAddr,
    pub(super) prefix: u32,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct BasicConstraints {
    pub(super) is_ca: bool,
    pub(super) path_length: Option<usize>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Extensions {
    pub(super) basic_constraints: Option<BasicConstraints>,
    /// Whether the certificate has a key usage extension that omits `keyCertSign`, so that it may not sign
    /// certificates.
    pub(super) lacks_cert_sign: bool,
    pub(super) extended_key_usages: Vec<Oid>,
    pub(super) names: Names<IpAddr>,
    /// The DER of the subject alternative name extension, or `None` if the certificate has none.
    pub(super) raw_names: Option<Vec<u8>>,
    pub(super) permitted: Names<Network>,
    pub(super) excluded: Names<Network>,
    pub(super) subject_key_id: Vec<u8>,
    pub(super) authority_key_id: Vec<u8>,
    pub(super) policies: BTreeSet<Oid>,
    /// The certificate's policy mappings, as pairs of the issuer's policy and the subject's equivalent policy.
    pub(super) policy_mappings: Vec<(Oid, Oid)>,
    pub(super) require_explicit_policy: Option<usize>,
    pub(super) inhibit_policy_mapping: Option<usize>,
    pub(super) inhibit_any_policy: Option<usize>,
    /// The OID of a critical extension that is not understood, if there is one. Such a certificate can be parsed, but
    /// fails verification.
    pub(super) unhandled: Option<String>,
}

/// One extension of a certificate, with its value still encoded.
struct RawExtension<'a> {
    oid: &'a [u8],
    critical: bool,
    value: &'a [u8],
}

/// Splits the DER sequence of a certificate's extensions. Returns `None` if it is malformed.
fn split_extensions(der: &[u8]) -> Option<Vec<RawExtension<'_>>> {
    Reader(der).sequence()?.list(|extensions| {
        let mut fields = extensions.sequence()?;
        let oid = fields.oid()?;
        let critical = fields.flag()?;
        let value = fields.read(OCTET_STRING)?;
        Some(RawExtension { oid, critical, value })
    })
}

impl Extensions {
    /// Parses the DER sequence of a certificate's extensions.
    pub(super) fn parse(der: &[u8]) -> Result<Self, String> {
        let extensions = split_extensions(der).ok_or("x509: malformed extensions")?;
        let mut all = Self::default();
        let mut seen = BTreeSet::new();
        for RawExtension { oid, critical, value } in extensions {
            let name = asn1_rs::Oid::new(oid.into());
            if !seen.insert(oid) {
                return Err(format!("x509: certificate contains duplicate extension with OID \"{name}\""));
            }
            if critical && matches!(oid, SUBJECT_KEY_ID | AUTHORITY_KEY_ID | AUTHORITY_INFO_ACCESS) {
                return Err(format!("x509: extension {name} incorrectly marked critical"));
            }
            let handled =
                all.read(oid, Reader(value)).ok_or_else(|| format!("x509: malformed extension {name}"))?;
            if critical && !handled {
                all.unhandled = Some(name.to_string());
            }
        }
        Ok(all)
    }

    /// Parses the value of the extension `oid` into `self`. Returns whether the extension is understood, or `None` if
    /// it is malformed.
    fn read(&mut self, oid: &[u8], mut value: Reader<'_>) -> Option<bool> {
        match oid {
            SUBJECT_KEY_ID => self.subject_key_id = value.read(OCTET_STRING)?.into(),
            KEY_USAGE => self.lacks_cert_sign = lacks_cert_sign(value)?,
            SUBJECT_ALT_NAME => {
                self.names = parse_alternative_names(value)?;
                self.raw_names = Some(value.0.into());
                return Some(self.names.count() > 0);
            }
            BASIC_CONSTRAINTS => self.basic_constraints = Some(parse_basic_constraints(value)?),
            NAME_CONSTRAINTS => return self.read_name_constraints(value),
            CRL_DISTRIBUTION_POINTS => drop(value.sequence()?.list(validate_distribution_point)?),
            CERTIFICATE_POLICIES => {
                let policies = value.sequence()?.list(|policies| policies.sequence()?.policy_oid())?;
                self.policies = policies.iter().map(|policy| policy.to_vec()).collect();
                let has_duplicates = self.policies.len() != policies.len();
                if has_duplicates {
                    return None;
                }
            }
            POLICY_MAPPINGS => {
                self.policy_mappings = value.sequence()?.list(|mappings| {
                    let mut pair = mappings.sequence()?;
                    Some((pair.policy_oid()?.into(), pair.policy_oid()?.into()))
                })?;
            }
            AUTHORITY_KEY_ID => {
                self.authority_key_id = value.sequence()?.read_or_empty(PRIMITIVE)?.into();
            }
            POLICY_CONSTRAINTS => {
                let mut fields = value.sequence()?;
                if fields.next_is(PRIMITIVE) {
                    self.require_explicit_policy = fields.integer(PRIMITIVE)?.try_into().ok();
                }
                if fields.next_is(PRIMITIVE + 1) {
                    self.inhibit_policy_mapping = fields.integer(PRIMITIVE + 1)?.try_into().ok();
                }
            }
            EXTENDED_KEY_USAGE => {
                self.extended_key_usages = value.sequence()?.list(|usages| usages.oid().map(Vec::from))?;
            }
            INHIBIT_ANY_POLICY => self.inhibit_any_policy = value.integer(INTEGER)?.try_into().ok(),
            AUTHORITY_INFO_ACCESS => drop(value.sequence()?.list(|methods| methods.sequence()?.oid())?),
            _ => return Some(false),
        }
        Some(true)
    }

    fn read_name_constraints(&mut self, mut value: Reader<'_>) -> Option<bool> {
        let mut fields = value.sequence()?;
        let permitted = fields.read_or_empty(CONSTRUCTED)?;
        let excluded = fields.read_or_empty(CONSTRUCTED + 1)?;
        let has_trailing_bytes = !value.is_empty() || !fields.is_empty();
        let has_no_constraints = permitted.is_empty() && excluded.is_empty();
        if has_trailing_bytes || has_no_constraints {
            return None;
        }

        let mut handled = true;
        for (subtrees, names) in [(permitted, &mut self.permitted), (excluded, &mut self.excluded)] {
            for (tag, base) in Reader(subtrees).list(|subtrees| subtrees.sequence()?.any())? {
                match tag {
                    DNS => names.dns.push(parse_ascii(base).filter(|text| is_dns_constraint(text))?),
                    EMAIL => names.emails.push(parse_ascii(base).filter(|text| is_email_constraint(text))?),
                    URI => names.uris.push(parse_ascii(base).filter(|text| is_uri_constraint(text))?),
                    IP => names.addresses.push(parse_network(base)?),
                    _ => handled = false,
                }
            }
        }
        Some(handled)
    }
}

fn is_dns_constraint(text: &str) -> bool {
    text != "." && is_domain(text.strip_prefix('.').unwrap_or(text))
}

fn is_email_constraint(text: &str) -> bool {
    if text.contains('@') { parse_mailbox(text).is_some() } else { is_dns_constraint(text) }
}

fn is_uri_constraint(text: &str) -> bool {
    is_dns_constraint(text) && text.parse::<IpAddr>().is_err()
}

/// Returns whether a key usage extension lists usages, but not `keyCertSign`. Returns `None` if it is malformed.
fn lacks_cert_sign(mut value: Reader<'_>) -> Option<bool> {
    let (&unused_bits, bytes) = value.read(BIT_STRING)?.split_first()?;
    let padded_with_zeros = match bytes.last() {
        Some(last) => last.trailing_zeros() >= u32::from(unused_bits),
        None => unused_bits == 0,
    };
    if unused_bits >= 8 || !padded_with_zeros {
        return None;
    }

    // There are nine usages, and `keyCertSign` is the sixth.
    let first = bytes.first().copied().unwrap_or(0);
    let second = bytes.get(1).copied().unwrap_or(0);
    let has_any_usage = first != 0 || second >= 0x80;
    let has_cert_sign = first & 0x04 != 0;
    Some(has_any_usage && !has_cert_sign)
}

fn parse_basic_constraints(mut value: Reader<'_>) -> Option<BasicConstraints> {
    let mut fields = value.sequence()?;
    let is_ca = fields.flag()?;
    let path_length =
        if fields.next_is(INTEGER) { Some(fields.integer(INTEGER)?.try_into().ok()?) } else { None };
    Some(BasicConstraints { is_ca, path_length })
}

fn parse_alternative_names(mut value: Reader<'_>) -> Option<Names<IpAddr>> {
    let mut names = Names::default();
    for (tag, name) in value.sequence()?.list(Reader::any)? {
        match tag {
            DNS => names.dns.push(parse_ascii(name)?),
            EMAIL => names.emails.push(parse_ascii(name)?),
            URI => names.uris.push(parse_ascii(name).filter(|uri| uri_host(uri).is_some())?),
            IP => names.addresses.push(parse_address(name)?),
            _ => {}
        }
    }
    Some(names)
}

/// Reads one CRL distribution point, only to check that it is well formed. Revocation lists are never fetched from it.
fn validate_distribution_point(points: &mut Reader<'_>) -> Option<()> {
    let mut fields = points.sequence()?;
    if fields.next_is(CONSTRUCTED) {
        let name = fields.read(CONSTRUCTED)?;
        Reader(name).read(CONSTRUCTED)?;
    }
    Some(())
}

fn parse_ascii(bytes: &[u8]) -> Option<String> {
    if bytes.is_ascii() { Some(String::from_utf8_lossy(bytes).into_owned()) } else { None }
}

fn parse_address(bytes: &[u8]) -> Option<IpAddr> {
    if let Ok(v4) = <[u8; 4]>::try_from(bytes) {
        return Some(IpAddr::from(v4));
    }
    let v6 = <[u8; 16]>::try_from(bytes).ok()?;
    Some(IpAddr::from(v6))
}

/// Parses an IP name constraint: an address followed by a netmask of equal length. Returns `None` if the mask is not
/// contiguous.
fn parse_network(bytes: &[u8]) -> Option<Network> {
    let (base, mask) = bytes.split_at(bytes.len() / 2);
    let mask = left_aligned(parse_address(mask)?);
    let address = parse_address(base)?;
    let prefix = mask.leading_ones();
    if prefix == mask.count_ones() { Some(Network { address, prefix }) } else { None }
}

/// Returns an IP address as a `u128` whose highest bit is the address's first bit, so that IPv4 and IPv6 prefixes can
/// be compared alike.
pub(super) fn left_aligned(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => u128::from(address.to_bits()) << 96,
        IpAddr::V6(address) => address.to_bits(),
    }
}
