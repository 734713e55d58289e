//! Tests JSON Web Tokens against real members: which headers and claims are accepted, and that etcd and Kontiki accept
//! each other's tokens with every sign method.

use std::{fs, path::PathBuf};

use aws_lc_rs::{
    hmac,
    rand::SystemRandom,
    signature::{RSA_PSS_SHA256, RsaKeyPair, RsaPssSaltLength, RsaSignatureEncoding},
};
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD as BASE64};
use rcgen::KeyPair;
use rustls::pki_types::{PrivatePkcs1KeyDer, pem::PemObject};
use serde_json::{Value, json};
use support::{
    certs::named,
    http,
    process::{self, kontiki},
    server::{Member, Server},
};

const SECRET: &str = "a secret\n";
const RSA: &str = include_str!("../../go/certs/testdata/rsa2048.pem");
const HEADER: &str = r#"{"alg":"HS256","typ":"JWT"}"#;

/// Which servers are expected to accept a test JWT: both etcd and Kontiki, neither, or only etcd.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Accepted {
    Both,
    Neither,
    /// Only etcd accepts the token. Either the RFCs forbid it, or etcd accepts it only because of a numeric overflow.
    EtcdOnly,
}

/// JWT claims to test, each with the servers that accept it. Each text is appended to
/// `"username":"root","revision":1000` in the claims object, and the last of two claims with the same name wins.
const CLAIMS: [(&str, Accepted); 34] = {
    use Accepted::*;
    [
        (r#""exp":9999999999"#, Both),
        (r#""exp":9999999999.5"#, Both),
        (r#""exp":1e12"#, Both),
        (r#""exp":1000"#, Neither),
        (r#""exp":-1"#, Neither),
        (r#""exp":0"#, EtcdOnly),
        (r#""exp":"9999999999""#, Neither),
        (r#""exp":null"#, Neither),
        (r#""exp":9999999999,"exp":1000"#, Neither),
        (r#""nbf":1000"#, Both),
        (r#""nbf":0"#, Both),
        (r#""nbf":9999999999"#, Neither),
        (r#""nbf":"1000""#, Neither),
        (r#""nbf":null"#, Neither),
        (r#""iat":9999999999"#, Both),
        (r#""iat":"now""#, EtcdOnly),
        (r#""iss":"a","sub":"b","jti":"c","other":[{}]"#, Both),
        (r#""iss":1"#, EtcdOnly),
        (r#""sub":{}"#, EtcdOnly),
        (r#""aud":"etcd""#, Both),
        (r#""aud":["a","etcd"]"#, Both),
        (r#""aud":"a""#, EtcdOnly),
        (r#""aud":[]"#, EtcdOnly),
        (r#""aud":["etcd",1]"#, EtcdOnly),
        (r#""revision":1000.5"#, Both),
        (r#""revision":1e3"#, Both),
        (r#""revision":9223372036854775807"#, Both),
        (r#""revision":1"#, Neither),
        (r#""revision":"1000""#, Neither),
        (r#""revision":null"#, Neither),
        (r#""username":1"#, Neither),
        (r#""username":"""#, Neither),
        (r#""username":"nobody""#, Neither),
        (r#""a":1}{"#, Neither),
    ]
};

const HEADERS: [(&str, Accepted); 8] = [
    (r#"{"alg":"HS256"}"#, Accepted::Both),
    (r#"{"alg":"HS256","typ":1,"kid":{},"x5c":"a"}"#, Accepted::Both),
    (r#"{"alg":"HS256","crit":["a"],"a":1}"#, Accepted::EtcdOnly),
    (r#"{"alg":"HS384"}"#, Accepted::Neither),
    (r#"{"alg":"hs256"}"#, Accepted::Neither),
    (r#"{"alg":"none"}"#, Accepted::Neither),
    ("{}", Accepted::Neither),
    ("[]", Accepted::Neither),
];

fn etcd() -> PathBuf {
    process::etcd("etcd")
}

/// A running member that uses JWT authentication and has the user `root`.
struct Secured {
    server: Server,
}

impl Secured {
    /// Starts `program` with `--auth-token=jwt,{options}`, adds the user `root` and enables authentication. Each pair
    /// in `keys` is an option that names a key file, such as `priv-key`, and that file's content.
    async fn start(program: fn() -> PathBuf, options: &str, keys: &[(&str, &str)]) -> Self {
        let member = Member::new().binary(program());
        let mut token = format!("--auth-token=jwt,{options}");
        for (option, content) in keys {
            fs::write(member.dir().join(option), content).expect("a file");
            token += &format!(",{option}={}", member.dir().join(option).display());
        }
        let member = Self { server: member.flag(token).flag("--bcrypt-cost=4").start().await };
        for (path, body) in [
            ("user/add", json!({"name": "root", "password": "word"})),
            ("role/add", json!({"name": "root"})),
            ("user/grant", json!({"user": "root", "role": "root"})),
            ("enable", json!({})),
        ] {
            member.post(&format!("auth/{path}"), None, &body).await.expect(path);
        }
        member
    }

    async fn post(&self, path: &str, token: Option<&str>, body: &Value) -> Result<Value, String> {
        let headers = token.map(|token| ("Authorization", token));
        let (line, body) = (format!("POST /v3/{path}"), body.to_string());
        let response =
            http::request_with(self.server.url(), &line, headers.as_slice(), body.as_bytes()).await;
        let response = response.expect("it responds");
        match response.split_once("\r\n\r\n") {
            Some((head, body)) if head.contains(" 200 ") => Ok(serde_json::from_str(body).expect("JSON")),
            _ => Err(response),
        }
    }

    async fn log_in(&self) -> Result<String, String> {
        let response =
            self.post("auth/authenticate", None, &json!({"name": "root", "password": "word"})).await?;
        Ok(response["token"].as_str().expect("a token").into())
    }

    async fn accepts(&self, token: &str) -> bool {
        self.post("kv/put", Some(token), &json!({"key": "YQ=="})).await.is_ok()
    }
}

fn with_secret(header: &str, claims: &str) -> String {
    let signed = format!("{}.{}", BASE64.encode(header), BASE64.encode(claims));
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, SECRET.as_bytes()), signed.as_bytes());
    format!("{signed}.{}", BASE64.encode(signature))
}

fn root_with(more: &str) -> String {
    format!(r#"{{"username":"root","revision":1000,{more}}}"#)
}

/// Sends `program` the tokens built from `CLAIMS` and `HEADERS` and some malformed ones. Asserts that it accepts
/// exactly those whose category is in `accepted`.
async fn check_tokens(program: fn() -> PathBuf, accepted: &[Accepted]) {
    let good = with_secret(HEADER, &root_with(r#""a":1"#));
    let (signed, _) = good.rsplit_once('.').expect("a signature");
    let mut cases = vec![(good.clone(), good.clone(), Accepted::Both)];
    for token in
        [format!("{signed}."), signed.into(), format!("{good}="), format!("{good}."), format!("{good}AAAA")]
    {
        cases.push((token.clone(), token, Accepted::Neither));
    }
    for claims in [r#"{"username":"root"}"#, r#"{"revision":1000}"#, r#"["root",1000]"#, "null"] {
        cases.push((claims.into(), with_secret(HEADER, claims), Accepted::Neither));
    }
    cases.extend(CLAIMS.map(|(more, by)| (more.into(), with_secret(HEADER, &root_with(more)), by)));
    cases
        .extend(HEADERS.map(|(header, by)| (header.into(), with_secret(header, &root_with(r#""a":1"#)), by)));
    let member = Secured::start(program, "sign-method=HS256", &[("priv-key", SECRET)]).await;
    let mut wrong = Vec::new();
    for (name, token, by) in cases {
        if member.accepts(&token).await != accepted.contains(&by) {
            wrong.push((name, by));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");

    // Older Go libraries sign with the longest possible salt.
    static LONG_SALT: RsaSignatureEncoding = RSA_PSS_SHA256.with_pss_salt_length(RsaPssSaltLength::Max);
    let der = PrivatePkcs1KeyDer::from_pem_slice(RSA.as_bytes()).expect("PEM");
    let key = RsaKeyPair::from_der(der.secret_pkcs1_der()).expect("a key");
    let signed = format!("{}.{}", BASE64.encode(r#"{"alg":"PS256"}"#), BASE64.encode(root_with(r#""a":1"#)));
    let mut signature = [0; 256];
    key.sign(&LONG_SALT, &SystemRandom::new(), signed.as_bytes(), &mut signature).expect("it signs");
    let member = Secured::start(program, "sign-method=PS256", &[("priv-key", RSA)]).await;
    assert!(member.accepts(&format!("{signed}.{}", BASE64.encode(signature))).await);
}

#[tokio::test]
async fn jwt_with_invalid_header_or_claims_is_rejected() {
    check_tokens(kontiki, &[Accepted::Both]).await;
}

#[tokio::test]
#[ignore = "needs ETCD_BIN"]
async fn etcd_accepts_and_rejects_the_test_jwts_as_expected() {
    check_tokens(etcd, &[Accepted::Both, Accepted::EtcdOnly]).await;
}

#[tokio::test]
async fn jwt_audience_is_configurable_and_out_of_range_numbers_are_rejected() {
    let member = Secured::start(kontiki, "sign-method=HS256,aud=store", &[("priv-key", SECRET)]).await;
    let token = |more| with_secret(HEADER, &root_with(more));
    assert!(member.accepts(&token(r#""aud":"store""#)).await);
    // How etcd converts these numbers depends on the CPU architecture.
    for more in [r#""aud":"etcd""#, r#""revision":-1"#, r#""exp":1e300"#, r#""nbf":1e300"#] {
        assert!(!member.accepts(&token(more)).await, "{more}");
    }
    member.server.logged("to accept its audience, add aud=NAME to --auth-token").await;
}

/// Returns each JWT sign method with a private key and a public key in PEM. HMAC methods have a shared secret and no
/// public key.
fn methods() -> Vec<(&'static str, String, Option<String>)> {
    let mut methods: Vec<_> = ["HS256", "HS384", "HS512"].map(|name| (name, SECRET.to_owned(), None)).into();
    let rsa = KeyPair::from_pem(RSA).expect("a key");
    let certificate = named("tokens", &[]).self_signed(&rsa).expect("a certificate").pem();
    methods.extend(["RS256", "RS384", "RS512"].map(|name| (name, RSA.into(), Some(rsa.public_key_pem()))));
    methods.extend(["PS256", "PS384", "PS512"].map(|name| (name, RSA.into(), Some(certificate.clone()))));
    for (name, algorithm) in [
        ("ES256", &rcgen::PKCS_ECDSA_P256_SHA256),
        ("ES384", &rcgen::PKCS_ECDSA_P384_SHA384),
        ("ES512", &rcgen::PKCS_ECDSA_P521_SHA512),
        ("EdDSA", &rcgen::PKCS_ED25519),
    ] {
        let key = KeyPair::generate_for(algorithm).expect("a key");
        methods.push((name, key.serialize_pem(), Some(key.public_key_pem())));
    }
    methods
}

#[tokio::test]
async fn jwt_private_key_alone_can_sign_and_public_key_alone_can_only_verify() {
    let checks = methods().into_iter().map(async |(name, private, public)| {
        let options = format!("sign-method={name}");
        let signer = Secured::start(kontiki, &options, &[("priv-key", &private)]).await;
        let token = signer.log_in().await.expect(name);
        assert!(signer.accepts(&token).await, "{name}");
        if let Some(public) = public {
            let verifier = Secured::start(kontiki, &options, &[("pub-key", &public)]).await;
            assert!(verifier.accepts(&token).await, "{name}");
            assert!(verifier.log_in().await.is_err_and(|error| error.contains("verify-only key")), "{name}");
        }
    });
    few_at_a_time(checks).await;
}

#[tokio::test]
#[ignore = "needs ETCD_BIN"]
async fn etcd_and_kontiki_accept_each_others_jwts() {
    let checks = methods().into_iter().map(async |(name, private, public)| {
        let mut keys = vec![("priv-key", private.as_str())];
        keys.extend(public.as_deref().map(|public| ("pub-key", public)));
        let options = format!("sign-method={name}");
        let (theirs, ours) =
            tokio::join!(Secured::start(etcd, &options, &keys), Secured::start(kontiki, &options, &keys));
        assert!(ours.accepts(&theirs.log_in().await.expect(name)).await, "{name}: etcd's token");
        assert!(theirs.accepts(&ours.log_in().await.expect(name)).await, "{name}: our token");
    });
    few_at_a_time(checks).await;
}

/// Runs `checks` four at a time. Running them concurrently saves time, because each mostly waits for its members to
/// elect a leader.
async fn few_at_a_time(checks: impl Iterator<Item = impl Future<Output = ()>>) {
    use futures_util::{StreamExt, stream};
    stream::iter(checks).for_each_concurrent(4, |check| check).await;
}
