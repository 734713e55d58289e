//! Fuzz targets for Kontiki's own parsing and verification of X.509 certificates, private keys and JWTs.
//!
//! Randomly mutated bytes never pass a signature check. So most inputs are signed here, and the fuzzer chooses the
//! signed contents.

use arbitrary::Result;
use kontiki::server::net::pki::{Certificate, Pool, PrivateKey, Role, jwt::Keys};
use rcgen::{CertificateParams, CustomExtension, DistinguishedName, DnType, Issuer, KeyPair};

use super::arb::{self, Source, one, upto};

const NOW: i64 = 1_800_000_000;

/// Well-formed X.509 extensions for generated certificates, as (last arc of the OID 2.5.29.x, DER value).
const EXTENSIONS: [(u64, &[u8]); 16] = [
    (15, b"\x03\x02\x07\x80"),
    (17, b"\x30\x0b\x82\x03*.a\x87\x04\x0a\x00\x00\x01"),
    (17, b"\x30\x14\x81\x05\"u\"@a\x86\x0bx://u@b.a:1"),
    (19, b"\x30\x06\x01\x01\xff\x02\x01\x00"),
    (19, b"\x30\x00"),
    (30, b"\x30\x0f\xa0\x06\x30\x04\x82\x02.a\xa1\x05\x30\x03\x86\x01a"),
    (30, b"\x30\x15\xa0\x13\x30\x0a\x87\x08\x0a\x00\x00\x00\xff\x00\x00\x00\x30\x05\x81\x03u@a"),
    (32, b"\x30\x0d\x30\x03\x06\x01\x2a\x30\x06\x06\x04\x55\x1d\x20\x00"),
    (33, b"\x30\x08\x30\x06\x06\x01\x2a\x06\x01\x2b"),
    (36, b"\x30\x06\x80\x01\x00\x81\x01\x01"),
    (37, b"\x30\x0a\x06\x08\x2b\x06\x01\x05\x05\x07\x03\x02"),
    (54, b"\x02\x01\x00"),
    (14, b"\x04\x01a"),
    (35, b"\x30\x03\x80\x01a"),
    (31, b"\x30\x09\x30\x07\xa0\x05\xa0\x03\x86\x01a"),
    (99, b"\x05\x00"),
];
const IS_CA: &[u8] = b"\x30\x03\x01\x01\xff";

/// Returns a copy of `bytes`, usually unchanged, but sometimes with a few short ranges replaced by fuzz input.
fn edited(u: &mut Source<'_>, bytes: &[u8]) -> Result<Vec<u8>> {
    let mut bytes = bytes.to_vec();
    while upto(u, 3)? == 3 {
        let at = upto(u, bytes.len() as u64)? as usize;
        let new = arb::bytes(u, 8)?;
        let end = at + if u.arbitrary()? { upto(u, 8)? as usize } else { new.len() };
        bytes.splice(at..end.min(bytes.len()), new);
    }
    Ok(bytes)
}

/// Returns a fixed Ed25519 key pair derived from `number`. Ed25519 signatures are deterministic, so runs are
/// reproducible.
fn key(number: u8) -> KeyPair {
    let header = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
    KeyPair::try_from([&header[..], &[number; 32]].concat()).unwrap()
}

fn named(number: u8) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, (number / 2).to_string());
    params
}

/// A generated certificate in DER, with the numbers that identify its own key and its signer's key.
struct Issued {
    der: Vec<u8>,
    key: u8,
    signer: u8,
    /// Whether the certificate is certainly not a CA, because its basic constraints are absent or empty.
    is_no_ca: bool,
}

fn issue(u: &mut Source<'_>, own: u8) -> Result<Issued> {
    let (own, signer) = (own ^ (upto(u, 7)? / 6) as u8, (own + 1 + upto(u, 5)? as u8) % 6);
    let mut extensions = std::collections::BTreeMap::new();
    if upto(u, 7)? < 7 {
        extensions.insert(19, IS_CA.to_vec());
    }
    for _ in 0..upto(u, 4)? {
        let (arc, value) = one(u, &EXTENSIONS)?;
        extensions.insert(arc, edited(u, value)?);
    }
    let is_no_ca = extensions.get(&19).is_none_or(|value| value == b"\x30\x00");
    let mut params = named(own);
    for (arc, value) in extensions {
        let mut extension = CustomExtension::from_oid_content(&[2, 5, 29, arc], value);
        extension.set_criticality(upto(u, 7)? == 7);
        params.custom_extensions.push(extension);
    }
    let der = params.signed_by(&key(own), &Issuer::new(named(signer), key(signer))).unwrap().der().to_vec();
    Ok(Issued { der, key: own, signer, is_no_ca })
}

/// Fuzz target for certificate chain verification, with up to five certificates that sign each other arbitrarily. Some
/// are trusted roots, and the rest are the presented chain. The leaf may be accepted only if it is trusted itself or
/// leads to a trusted CA.
pub fn chains(u: &mut Source<'_>) -> Result<()> {
    let count = 2 + upto(u, 3)? as u8;
    let issued = (0..count).map(|own| issue(u, own)).collect::<Result<Vec<_>>>()?;
    let (sent, trusted) = issued.split_at(usize::from(count) - 1 - upto(u, u64::from(count) - 2)? as usize);
    let parse = |all: &[Issued]| -> Vec<_> {
        all.iter().filter_map(|one| Certificate::parse(&one.der).ok()).collect()
    };
    let Ok(leaf) = Certificate::parse(&sent[0].der) else { return Ok(()) };
    let host = String::from_utf8_lossy(&edited(u, b"b.a")?).into_owned();
    let role = if u.arbitrary()? { Role::Server(&host) } else { Role::Client };
    let (roots, mut intermediates) = (Pool::from_iter(parse(trusted)), parse(&sent[1..]));
    let accepted = roots.verify(&leaf, &intermediates, role, NOW).is_ok();

    intermediates.reverse();
    assert_eq!(roots.verify(&leaf, &intermediates, role, NOW).is_ok(), accepted, "the order matters");
    assert!(Pool::default().verify(&leaf, &parse(&issued), role, NOW).is_err(), "nothing is trusted");
    if !accepted {
        return Ok(());
    }
    // Collect the keys of all CAs that are reachable from a trusted root.
    let mut signers: Vec<u8> = trusted.iter().filter(|root| !root.is_no_ca).map(|root| root.key).collect();
    for _ in sent {
        let vouched = sent[1..].iter().filter(|ca| !ca.is_no_ca && signers.contains(&ca.signer));
        signers.extend(vouched.map(|ca| ca.key).collect::<Vec<_>>());
    }
    let is_pinned = |der: &[u8]| trusted.iter().any(|root| root.der == der);
    assert!(is_pinned(&sent[0].der) || signers.contains(&sent[0].signer), "no trusted CA leads to it");
    assert!(roots.verify(&leaf, &intermediates, role, 0).is_err(), "it is not valid before 1975");

    let mut forged = sent[0].der.clone();
    let at = 4 + upto(u, forged.len() as u64 - 5)? as usize;
    forged[at] ^= 1 << upto(u, 7)?;
    if let Ok(parsed) = Certificate::parse(&forged) {
        assert!(roots.verify(&parsed, &intermediates, role, NOW).is_err(), "byte {at} does not matter");
    }
    Ok(())
}

/// Fuzz target that parses arbitrary bytes as a DER certificate, and as a private key in DER or PEM. Nothing may panic,
/// and no certificate may verify against an empty trust pool.
pub fn pki_bytes(data: &[u8]) {
    if let Ok(certificate) = Certificate::parse(data) {
        let pinned = Pool::from_iter([certificate.clone()]);
        let _ = pinned.verify(&certificate, &[], Role::Server("a.test"), NOW);
        assert!(
            Pool::default()
                .verify(&certificate, std::slice::from_ref(&certificate), Role::Client, NOW)
                .is_err()
        );
    }
    let _ = (PrivateKey::from_der(data), PrivateKey::from_pem(data), Keys::new("ES256", b"", data));
}

const CLAIMS: &[u8] =
    br#"{"username":"u","revision":7,"exp":2000,"nbf":1000,"iat":1e3,"aud":["etcd"],"sub":""}"#;

/// Fuzz target for JWT verification. It signs mutated claims properly, and checks that a token is rejected outside its
/// validity period, with the wrong key, or if it is changed after signing.
pub fn tokens(u: &mut Source<'_>) -> Result<()> {
    let keys = Keys::new("HS256", b"secret", b"").unwrap();
    let claims = edited(u, CLAIMS)?;
    let (token, now) = (keys.sign(&claims).unwrap(), upto(u, 3_000)?);
    if keys.verify(&token, "etcd", now).is_ok() {
        assert!(claims != CLAIMS || (1_000..2_000).contains(&now), "it is accepted at {now}");
    }
    assert!(Keys::new("HS256", b"other", b"").unwrap().verify(&token, "etcd", now).is_err());
    // The last Base64 character has unused bits, so changing it may leave the token valid.
    let changed = String::from_utf8_lossy(&edited(u, token.as_bytes())?).into_owned();
    assert!(changed.starts_with(&token[..token.len() - 1]) || keys.verify(&changed, "etcd", now).is_err());
    Ok(())
}
