//! Signs and verifies the JSON Web Tokens (RFC 7519) of `--auth-token jwt`, with all the signing methods that etcd
//! supports.
//!
//! A token is accepted if both golang-jwt and the RFCs accept it. Nothing in it is parsed before its signature is
//! verified, and its header never chooses the key or the method.

use aws_lc_rs::{
    hmac,
    rand::SystemRandom,
    signature::{
        self as aws, ParsedPublicKey, RsaParameters, RsaPssSaltLength, RsaSignatureEncoding,
        VerificationAlgorithm,
    },
};
use base64::{
    Engine, alphabet,
    engine::{GeneralPurpose, general_purpose::NO_PAD},
};
use serde_json::{Map, Value, json};
use thiserror::Error;

use super::{
    certificate::Certificate,
    pem,
    private_key::PrivateKey,
    public_key::{Curve, PublicKey},
};

const BASE64: GeneralPurpose =
    GeneralPurpose::new(&alphabet::URL_SAFE, NO_PAD.with_decode_allow_trailing_bits(true));

/// The largest magnitude of a date claim in a JWT, in Unix seconds. Larger values overflow in etcd.
const DATE_MAX: f64 = 9e18;

/// RSA-PSS verification with the longest salt that fits the key. Older Go libraries sign JWTs this way, and etcd still
/// accepts them.
static PS256_LONG_SALT: RsaParameters =
    aws::RSA_PSS_2048_8192_SHA256.with_pss_salt_length(RsaPssSaltLength::Max);
static PS384_LONG_SALT: RsaParameters =
    aws::RSA_PSS_2048_8192_SHA384.with_pss_salt_length(RsaPssSaltLength::Max);
static PS512_LONG_SALT: RsaParameters =
    aws::RSA_PSS_2048_8192_SHA512.with_pss_salt_length(RsaPssSaltLength::Max);

/// Why a JWT failed verification.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum TokenError {
    #[error("token is malformed")]
    Malformed,
    #[error("token signature is invalid")]
    Signature,
    #[error("token has an unexpected signing method or a critical header")]
    Header,
    #[error("token has invalid claims: {0} is invalid")]
    Claim(&'static str),
    #[error("token is expired")]
    Expired,
    #[error("token is not valid yet")]
    NotValidYet,
    #[error("token is for the audience {0}")]
    Audience(Value),
}

enum Method {
    Hmac(hmac::Algorithm),
    /// An RSA signing method: the encoding used to sign, and all the algorithms accepted when verifying.
    Rsa(&'static RsaSignatureEncoding, Vec<&'static dyn VerificationAlgorithm>),
    Ecdsa(Curve, &'static dyn VerificationAlgorithm),
    Ed25519,
}

impl Method {
    fn named(name: &str) -> Option<Self> {
        Some(match name {
            "HS256" => Self::Hmac(hmac::HMAC_SHA256),
            "HS384" => Self::Hmac(hmac::HMAC_SHA384),
            "HS512" => Self::Hmac(hmac::HMAC_SHA512),
            "RS256" => Self::Rsa(&aws::RSA_PKCS1_SHA256, vec![&aws::RSA_PKCS1_2048_8192_SHA256]),
            "RS384" => Self::Rsa(&aws::RSA_PKCS1_SHA384, vec![&aws::RSA_PKCS1_2048_8192_SHA384]),
            "RS512" => Self::Rsa(&aws::RSA_PKCS1_SHA512, vec![&aws::RSA_PKCS1_2048_8192_SHA512]),
            "PS256" => {
                Self::Rsa(&aws::RSA_PSS_SHA256, vec![&aws::RSA_PSS_2048_8192_SHA256, &PS256_LONG_SALT])
            }
            "PS384" => {
                Self::Rsa(&aws::RSA_PSS_SHA384, vec![&aws::RSA_PSS_2048_8192_SHA384, &PS384_LONG_SALT])
            }
            "PS512" => {
                Self::Rsa(&aws::RSA_PSS_SHA512, vec![&aws::RSA_PSS_2048_8192_SHA512, &PS512_LONG_SALT])
            }
            "ES256" => Self::Ecdsa(Curve::P256, &aws::ECDSA_P256_SHA256_FIXED),
            "ES384" => Self::Ecdsa(Curve::P384, &aws::ECDSA_P384_SHA384_FIXED),
            "ES512" => Self::Ecdsa(Curve::P521, &aws::ECDSA_P521_SHA512_FIXED),
            "EdDSA" => Self::Ed25519,
            _ => return None,
        })
    }

    /// Returns `key` prepared for each verification algorithm of this signing method, or `None` if the key's type does
    /// not fit the method.
    fn verifiers(&self, key: &PublicKey) -> Option<Vec<ParsedPublicKey>> {
        match (self, key) {
            (Self::Rsa(_, algorithms), PublicKey::Rsa { der, .. }) => {
                algorithms.iter().map(|algorithm| parse_key(*algorithm, der)).collect()
            }
            (Self::Ecdsa(curve, algorithm), PublicKey::Ecdsa(found, point)) if curve == found => {
                Some(vec![parse_key(*algorithm, point)?])
            }
            (Self::Ed25519, PublicKey::Ed25519(key)) => Some(vec![parse_key(&aws::ED25519, key)?]),
            _ => None,
        }
    }
}

fn parse_key(algorithm: &'static dyn VerificationAlgorithm, key: &[u8]) -> Option<ParsedPublicKey> {
    ParsedPublicKey::new(algorithm, key).ok()
}

enum Material {
    Secret(Box<hmac::Key>),
    /// An asymmetric key pair. Without the private key, tokens can be verified but not signed.
    Pair {
        private: Option<PrivateKey>,
        verifiers: Vec<ParsedPublicKey>,
    },
}

/// A JWT signing method together with the keys that sign and verify auth tokens.
pub struct Keys {
    name: String,
    method: Method,
    material: Material,
}

impl Keys {
    /// Creates the keys for the signing method `name`, from the contents of the `priv-key` and `pub-key` files of
    /// `--auth-token`. An empty slice means that the file was not given.
    pub fn new(name: &str, private: &[u8], public: &[u8]) -> Result<Self, String> {
        let method = Method::named(name).ok_or_else(|| {
            format!("unknown sign-method {name:?}: use HS, RS, PS or ES with 256, 384 or 512, or EdDSA")
        })?;
        if let Method::Hmac(algorithm) = method {
            if private.is_empty() {
                return Err("priv-key is missing".into());
            }
            let material = Material::Secret(Box::new(hmac::Key::new(algorithm, private)));
            return Ok(Self { name: name.into(), method, material });
        }

        let private = if private.is_empty() {
            None
        } else {
            Some(PrivateKey::from_pem(private).map_err(|why| format!("priv-key: {why}"))?)
        };
        let given_public = if public.is_empty() {
            None
        } else {
            Some(public_key(public).map_err(|why| format!("pub-key: {why}"))?)
        };
        let public = match (private.as_ref().map(PrivateKey::public_key), given_public) {
            (Some(own), Some(given)) if own != given => {
                return Err("priv-key and pub-key do not match".into());
            }
            (Some(key), _) | (None, Some(key)) => key,
            (None, None) => return Err("priv-key is missing; pub-key alone only verifies tokens".into()),
        };

        let verifiers = method.verifiers(&public).ok_or_else(|| {
            format!(
                "the key type does not match sign-method {name}: RS and PS need RSA, ES256 P-256, ES384 \
                 P-384, ES512 P-521, and EdDSA Ed25519"
            )
        })?;
        Ok(Self { name: name.into(), method, material: Material::Pair { private, verifiers } })
    }

    /// Returns a signed JWT whose payload is the JSON object `claims`, or `None` if there is no private key.
    pub fn sign(&self, claims: &[u8]) -> Option<String> {
        let header = json!({"alg": self.name, "typ": "JWT"}).to_string();
        let signed = format!("{}.{}", BASE64.encode(header), BASE64.encode(claims));
        let message = signed.as_bytes();
        let signature = match &self.material {
            Material::Secret(secret) => BASE64.encode(hmac::sign(secret, message)),
            Material::Pair { private, .. } => match private.as_ref()? {
                PrivateKey::Rsa(pair) => {
                    let Method::Rsa(encoding, _) = self.method else { return None };
                    let mut signature = vec![0; pair.public_modulus_len()];
                    pair.sign(encoding, &SystemRandom::new(), message, &mut signature).ok()?;
                    BASE64.encode(signature)
                }
                PrivateKey::Ecdsa(_, pair) => BASE64.encode(pair.sign(&SystemRandom::new(), message).ok()?),
                PrivateKey::Ed25519(pair) => BASE64.encode(pair.try_sign(message).ok()?),
            },
        };
        Some(format!("{signed}.{signature}"))
    }

    /// Verifies a JWT and returns its user name and auth revision. If the token names audiences, `audience` must be
    /// among them. `now` is in Unix seconds.
    pub fn verify(&self, token: &str, audience: &str, now: u64) -> Result<(String, u64), TokenError> {
        let (signed, signature) = token.rsplit_once('.').ok_or(TokenError::Malformed)?;
        let (header, claims) = signed.split_once('.').ok_or(TokenError::Malformed)?;
        let signature = BASE64.decode(signature).map_err(|_| TokenError::Malformed)?;
        let is_signed = match &self.material {
            Material::Secret(secret) => hmac::verify(secret, signed.as_bytes(), &signature).is_ok(),
            Material::Pair { verifiers, .. } => {
                verifiers.iter().any(|key| key.verify_sig(signed.as_bytes(), &signature).is_ok())
            }
        };
        if !is_signed {
            return Err(TokenError::Signature);
        }

        let header = decode_json_segment(header)?;
        // No extension is known here, so a critical one makes the token invalid (RFC 7515, 4.1.11).
        if header.get("alg").and_then(Value::as_str) != Some(&self.name) || header.contains_key("crit") {
            return Err(TokenError::Header);
        }

        let claims = decode_json_segment(claims)?;
        check_registered_claims(&claims, audience, now)?;
        let user = claims.get("username").and_then(Value::as_str).ok_or(TokenError::Claim("username"))?;
        let revision = claims.get("revision").and_then(as_revision).ok_or(TokenError::Claim("revision"))?;
        Ok((user.into(), revision))
    }
}

/// Converts a JSON number that is not negative into an auth revision, dropping any fraction.
fn as_revision(value: &Value) -> Option<u64> {
    if let Some(revision) = value.as_u64() {
        return Some(revision);
    }
    let number = value.as_f64()?;
    if number >= 0.0 { Some(number as u64) } else { None }
}

/// Returns the first public key in a PEM file, which may hold a bare key or a certificate.
fn public_key(file: &[u8]) -> Result<PublicKey, String> {
    let key = pem::blocks(file)
        .iter()
        .find_map(|block| parse_public_key_der(&block.der))
        .ok_or("no public key found (PEM, BEGIN PUBLIC KEY or BEGIN CERTIFICATE)")?;
    key.check_supported()?;
    Ok(key)
}

/// Returns the public key in `der`, which may be a `SubjectPublicKeyInfo`, a PKCS #1 key or a certificate.
fn parse_public_key_der(der: &[u8]) -> Option<PublicKey> {
    if let Ok(key) = PublicKey::from_spki(der) {
        return Some(key);
    }
    if let Some(key) = PublicKey::from_pkcs1(der) {
        return Some(key);
    }
    let certificate = Certificate::parse(der).ok()?;
    Some(certificate.key)
}

fn decode_json_segment(segment: &str) -> Result<Map<String, Value>, TokenError> {
    let bytes = BASE64.decode(segment).map_err(|_| TokenError::Malformed)?;
    serde_json::from_slice(&bytes).map_err(|_| TokenError::Malformed)
}

/// Validates the registered claims of a JWT (RFC 7519, section 4.1), such as its expiry and audience. Each claim is
/// optional.
fn check_registered_claims(claims: &Map<String, Value>, audience: &str, now: u64) -> Result<(), TokenError> {
    if date_claim(claims, "exp")?.is_some_and(|expiry| now as f64 >= expiry.floor()) {
        return Err(TokenError::Expired);
    }
    if date_claim(claims, "nbf")?.is_some_and(|begin| (now as f64) < begin.floor()) {
        return Err(TokenError::NotValidYet);
    }
    // The time of issue may lie in the future: the members' clocks differ.
    date_claim(claims, "iat")?;
    for name in ["iss", "sub", "jti"] {
        if claims.get(name).is_some_and(|value| !value.is_string()) {
            return Err(TokenError::Claim(name));
        }
    }

    let Some(named) = claims.get("aud") else { return Ok(()) };
    let audiences = match named {
        Value::Array(several) => several.as_slice(),
        single => std::slice::from_ref(single),
    };
    if !audiences.iter().all(Value::is_string) {
        return Err(TokenError::Claim("aud"));
    }
    if !audiences.iter().any(|found| found == audience) {
        return Err(TokenError::Audience(named.clone()));
    }
    Ok(())
}

/// Returns the date in the claim `name`, in Unix seconds, or `None` if the token has no such claim.
fn date_claim(claims: &Map<String, Value>, name: &'static str) -> Result<Option<f64>, TokenError> {
    let Some(value) = claims.get(name) else { return Ok(None) };
    match value.as_f64() {
        Some(seconds) if seconds.abs() <= DATE_MAX => Ok(Some(seconds)),
        _ => Err(TokenError::Claim(name)),
    }
}
