//! Tests that `--auto-tls` reuses or preserves existing certificates and keys, and creates its files with the same
//! permissions as etcd.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use kontiki::server::{
    net::{Tls, self_signed},
    settings::TlsRules,
};
use rcgen::{KeyPair, PKCS_ECDSA_P521_SHA512, date_time_ymd};
use support::{certs::named, process, server::Member};

use crate::ctl;

/// Returns a self-signed certificate that is valid from the year `from` to the year `until`, and its key, both as PEM.
/// The key uses P-521, like etcd's.
fn pair(from: i32, until: i32) -> (String, String) {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P521_SHA512).expect("a key");
    let mut params = named("old", &["127.0.0.1"]);
    (params.not_before, params.not_after) = (date_time_ymd(from, 1, 1), date_time_ymd(until, 1, 1));
    (params.self_signed(&key).expect("a certificate").pem(), key.serialize_pem())
}

/// Returns the path and text of every file below `folder`.
fn files(folder: &Path) -> BTreeMap<PathBuf, String> {
    let paths = fs::read_dir(folder).expect("a directory").map(|entry| entry.expect("an entry").path());
    let read = |path: PathBuf| match path.is_dir() {
        true => files(&path),
        false => [(path.clone(), fs::read_to_string(&path).expect("text"))].into(),
    };
    paths.flat_map(read).collect()
}

#[test]
fn auto_tls_never_destroys_an_existing_certificate_or_key() {
    let (valid, early, expired) = (pair(2000, 4000), pair(3000, 4000), pair(2000, 2001));
    let garbage = "garbage".to_owned();
    // One directory for all, so that what was moved aside earlier must survive, too.
    let folder = tempfile::tempdir().expect("a folder");
    for (name, cert, key, is_used) in [
        ("valid", Some(&valid.0), Some(&valid.1), true),
        ("the clock was set back", Some(&early.0), Some(&early.1), true),
        ("expired", Some(&expired.0), Some(&expired.1), false),
        ("no pair", Some(&valid.0), Some(&early.1), false),
        ("no key", Some(&valid.0), None, false),
        ("no certificate", None, Some(&valid.1), false),
        ("a damaged key", Some(&valid.0), Some(&garbage), false),
        ("a damaged certificate", Some(&garbage), Some(&valid.1), false),
    ] {
        for (file, content) in [("cert.pem", cert), ("key.pem", key)] {
            let path = folder.path().join(file);
            content
                .map_or_else(|| fs::remove_file(&path), |content| fs::write(&path, content))
                .expect("a file");
        }
        let before = files(folder.path());
        let used = self_signed(folder.path(), vec!["127.0.0.1".into()], 1).expect(name);
        Tls::new(used, TlsRules::default()).load().expect(name);
        let after = files(folder.path());
        assert_eq!(before == after, is_used, "{name}");
        let count =
            |all: &BTreeMap<_, String>, content| all.values().filter(|found| *found == content).count();
        assert!(before.values().all(|content| count(&after, content) == count(&before, content)), "{name}");
        self_signed(folder.path(), Vec::new(), 1).expect(name);
        assert!(files(folder.path()) == after, "{name}: a second start changes the files");
    }
}

#[tokio::test]
async fn auto_tls_keys_and_directories_are_accessible_only_to_their_owner() {
    let folder = tempfile::tempdir().expect("a folder");
    let member = Member::new().client_scheme("https").peer_scheme("https").line("--auto-tls --peer-auto-tls");
    let _server = member.data_dir(folder.path().join("new/data")).start().await;
    let mode = |path: &str| fs::metadata(folder.path().join(path)).expect(path).permissions().mode() & 0o777;
    for side in ["new/data/fixtures/client", "new/data/fixtures/peer"] {
        assert_eq!(["new", "new/data", "new/data/fixtures", side].map(mode), [0o700; 4]);
        assert_eq!(mode(&format!("{side}/key.pem")), 0o600);
    }
}

#[tokio::test]
#[ignore = "needs ETCD_BIN"]
async fn auto_tls_reuses_etcds_certificate_so_that_clients_keep_trusting_it() {
    let theirs = Member::new().binary(process::etcd("etcd")).client_scheme("https").flag("--auto-tls");
    let etcd = theirs.spawn();
    etcd.logged("serving client traffic securely").await;
    let fixtures = theirs.data_dir.join("fixtures");
    let trusted = vec![format!("--cacert={}", fixtures.join("client/cert.pem").display())];
    assert_eq!(ctl(etcd.url(), trusted.clone(), "put a 1").await, Ok("OK".into()));
    etcd.kill();

    let before = files(&fixtures);
    let ours = Member::new().client_url(etcd.url()).flag("--auto-tls");
    fs::create_dir(&ours.data_dir).expect("a directory");
    std::os::unix::fs::symlink(&fixtures, ours.data_dir.join("fixtures")).expect("a link");
    let server = ours.start().await;
    assert_eq!(ctl(server.url(), trusted, "put a 1").await, Ok("OK".into()));
    assert!(files(&fixtures) == before, "etcd's files have changed");
}
