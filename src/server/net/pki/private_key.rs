//! Parses the private keys for TLS and for signing JWTs. A key may be in PKCS #1, PKCS #8 or SEC 1 format, regardless
//! of its PEM label.
//!
//! Like Go, the parser takes only the secret numbers from the file, because tools differ in the optional fields around
//! them.

use aws_lc_rs::{
    encoding::AsDer,
    rsa::{KeyPairComponents, PublicKeyComponents},
    signature::{self as aws, EcdsaKeyPair, Ed25519KeyPair, KeyPair, RsaKeyPair},
};
use x509_parser::num_bigint::BigUint;

use super::{
    der::{CONSTRUCTED, INTEGER, OCTET_STRING, Reader, SEQUENCE},
    pem,
    public_key::{
        Curve, ECDSA, ED25519, PublicKey, RSA, bit_length, check_rsa_size, unsupported_key_message,
    },
};

const MALFORMED: &str = "tls: failed to parse private key";

#[derive(Debug)]
pub enum PrivateKey {
    Rsa(RsaKeyPair),
    /// An ECDSA key pair and its curve. It produces signatures in the fixed-length format that JWTs require.
    Ecdsa(Curve, EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

impl PrivateKey {
    /// Reads the first private key of a PEM file.
    pub fn from_pem(file: &[u8]) -> Result<Self, String> {
        let block = pem::blocks(file)
            .into_iter()
            .find(|block| block.label == "PRIVATE KEY" || block.label.ends_with(" PRIVATE KEY"))
            .ok_or("no private key found (PEM, BEGIN PRIVATE KEY)")?;
        if block.encrypted {
            return Err("the private key is encrypted; decrypt it with `openssl pkey`".into());
        }
        if block.label.starts_with("OPENSSH") {
            return Err(
                "the private key is in OpenSSH's format; create one in PEM with `openssl genpkey`".into()
            );
        }
        Self::from_der(&block.der)
    }

    pub fn from_der(der: &[u8]) -> Result<Self, String> {
        // All three formats begin with a version. They differ in the tag that follows it.
        let mut fields = Reader(der).sequence().ok_or(MALFORMED)?;
        fields.integer(INTEGER).ok_or(MALFORMED)?;
        if fields.next_is(INTEGER) {
            return Self::from_pkcs1(der);
        }
        if fields.next_is(OCTET_STRING) {
            return Self::from_sec1(der, None);
        }

        let algorithm = fields.algorithm().ok_or(MALFORMED)?;
        let key = fields.read(OCTET_STRING).ok_or(MALFORMED)?;
        match (algorithm.oid, algorithm.parameters) {
            (RSA, _) => Self::from_pkcs1(key),
            (ECDSA, parameters) => Self::from_sec1(key, Reader(parameters).oid()),
            (ED25519, []) => {
                let seed = Reader(key).read(OCTET_STRING).filter(|seed| seed.len() == 32).ok_or(MALFORMED)?;
                Ed25519KeyPair::from_seed_unchecked(seed).map(Self::Ed25519).map_err(|_| MALFORMED.into())
            }
            _ => Err(unsupported_key_message("this key type")),
        }
    }

    fn from_pkcs1(der: &[u8]) -> Result<Self, String> {
        let mut outer = Reader(der);
        let mut fields = outer.sequence().ok_or(MALFORMED)?;
        let version = fields.integer(INTEGER).ok_or(MALFORMED)?;
        if !outer.is_empty() || version > 1 {
            return Err(MALFORMED.into());
        }

        let mut numbers = Vec::new();
        while fields.next_is(INTEGER) {
            numbers.push(fields.positive().ok_or(MALFORMED)?);
        }
        if fields.next_is(SEQUENCE) {
            return Err(unsupported_key_message("RSA with more than two primes"));
        }

        // The numbers have their names from RFC 8017.
        let [n, e, d, p, q, crt @ ..] = numbers.as_slice() else { return Err(MALFORMED.into()) };
        check_rsa_size(bit_length(n))?;
        let [d_p, d_q, q_inverse] = match crt {
            [d_p, d_q, q_inverse] => [d_p.to_vec(), d_q.to_vec(), q_inverse.to_vec()],
            _ if numbers.iter().any(|number| number.len() > n.len()) => return Err(MALFORMED.into()),
            _ => crt_values(d, p, q).ok_or(MALFORMED)?,
        };
        let components = KeyPairComponents::<&[u8], &[u8]> {
            public_key: PublicKeyComponents { n, e },
            d,
            p,
            q,
            dP: &d_p,
            dQ: &d_q,
            qInv: &q_inverse,
        };
        RsaKeyPair::from_components(&components).map(Self::Rsa).map_err(|why| format!("{MALFORMED}: {why}"))
    }

    /// Parses an elliptic-curve private key in SEC 1 format. `curve` is the curve's OID from the enclosing PKCS #8
    /// structure, if there is one.
    fn from_sec1<'a>(der: &'a [u8], curve: Option<&'a [u8]>) -> Result<Self, String> {
        let mut fields = Reader(der).sequence().ok_or(MALFORMED)?;
        let version = fields.integer(INTEGER).ok_or(MALFORMED)?;
        if version != 1 {
            return Err(MALFORMED.into());
        }
        let scalar = fields.read(OCTET_STRING).ok_or(MALFORMED)?;
        let curve_oid = match curve {
            Some(oid) => Some(oid),
            None => fields.read(CONSTRUCTED).and_then(|parameters| Reader(parameters).oid()),
        };
        let Some(curve_oid) = curve_oid else {
            return Err(unsupported_key_message("an unnamed elliptic curve"));
        };
        let curve = Curve::of_oid(curve_oid).ok_or_else(|| unsupported_key_message("this elliptic curve"))?;

        // Some tools add zeros in front of the number, others remove them.
        let leading_zeros = scalar.iter().take_while(|byte| **byte == 0).count();
        let scalar = &scalar[leading_zeros..];
        let padding_bytes = curve.size().checked_sub(scalar.len()).ok_or(MALFORMED)?;
        let padding = vec![0; padding_bytes];

        // Encode the key again in SEC 1, with only the version and the number.
        let size = curve.size() as u8;
        let header = [SEQUENCE, size + 5, INTEGER, 1, 1, OCTET_STRING, size];
        let canonical = [&header[..], &padding, scalar].concat();
        let algorithm = match curve {
            Curve::P256 => &aws::ECDSA_P256_SHA256_FIXED_SIGNING,
            Curve::P384 => &aws::ECDSA_P384_SHA384_FIXED_SIGNING,
            Curve::P521 => &aws::ECDSA_P521_SHA512_FIXED_SIGNING,
        };
        let pair = EcdsaKeyPair::from_private_key_der(algorithm, &canonical).map_err(|_| MALFORMED)?;
        Ok(Self::Ecdsa(curve, pair))
    }

    pub(crate) fn public_key(&self) -> PublicKey {
        match self {
            Self::Rsa(pair) => {
                let key = pair.public_key();
                let bits = bit_length(key.modulus().big_endian_without_leading_zero());
                PublicKey::Rsa { der: key.as_ref().into(), bits }
            }
            Self::Ecdsa(curve, pair) => PublicKey::Ecdsa(*curve, pair.public_key().as_ref().into()),
            Self::Ed25519(pair) => PublicKey::Ed25519(pair.public_key().as_ref().into()),
        }
    }

    /// Encodes the private key as PKCS #8 DER, which rustls can load.
    pub(crate) fn to_pkcs8(&self) -> Result<Vec<u8>, String> {
        let der = match self {
            Self::Rsa(pair) => pair.as_der().map(|der| der.as_ref().to_vec()),
            Self::Ecdsa(_, pair) => pair.to_pkcs8v1().map(|der| der.as_ref().to_vec()),
            Self::Ed25519(pair) => pair.to_pkcs8v1().map(|der| der.as_ref().to_vec()),
        };
        der.map_err(|_| "failed to encode the private key".into())
    }
}

/// Computes the CRT values `dP`, `dQ` and `qInv` for an RSA private key whose PKCS #1 encoding omits them.
fn crt_values(d: &[u8], p: &[u8], q: &[u8]) -> Option<[Vec<u8>; 3]> {
    let [d, p, q] = [d, p, q].map(BigUint::from_bytes_be);
    if p.bits() < 2 || q.bits() < 2 {
        return None;
    }
    let d_p = &d % (&p - 1_u8);
    let d_q = &d % (&q - 1_u8);
    let q_inverse = q.modinv(&p)?;
    Some([d_p, d_q, q_inverse].map(|number| number.to_bytes_be()))
}
