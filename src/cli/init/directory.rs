//! The directory that `kontiki init` writes and `kontiki cert` keeps up. It has no index: its folders say who has a
//! certificate, so removing a folder forgets that member or client.
//!
//! ```text
//!   ca/              the CAs with their keys: see `authority`
//!   ca/replaced/     the keys that a rotation has replaced
//!   members/NAME/    etcd.yml, server.pem, server.key, client-ca.pem, peer.pem, peer.key, peer-ca.pem
//!   clients/USER/    client.pem, client.key, ca.pem
//!   admin/           the same for root, and env and enable-auth
//! ```
#![allow(clippy::disallowed_methods, reason = "the operator's files, and no member's")]

use std::{
    fs::File,
    path::{Path, PathBuf},
};

use rcgen::PublicKeyData;
use time::Duration;

use super::{
    address::Host,
    authority::{Authority, Side},
    certificate::{self, Certificate, LIFETIME_DEFAULT, Purpose, Subject},
    files,
    texts::{self, MemberUrls},
};
use crate::cli::{
    fail::{Failure, Outcome},
    private_file,
};

pub const CONFIGURATION: &str = "etcd.yml";

/// The user in the administrator's certificate.
pub const ROOT: &str = "root";

/// The place of one certificate, with its key and the CAs that its holder trusts.
pub struct Holder {
    pub purpose: Purpose,
    /// The name of the member or the user.
    pub name: String,
    folder: PathBuf,
}

impl Holder {
    pub fn side(&self) -> Side {
        if self.purpose == Purpose::Peer { Side::Peer } else { Side::Client }
    }

    pub fn certificate_path(&self) -> PathBuf {
        self.folder.join(match self.purpose {
            Purpose::Server => "server.pem",
            Purpose::Peer => "peer.pem",
            Purpose::Client => "client.pem",
        })
    }

    pub fn key_path(&self) -> PathBuf {
        self.certificate_path().with_extension("key")
    }

    fn ca_path(&self) -> PathBuf {
        self.folder.join(match self.purpose {
            Purpose::Server => "client-ca.pem",
            Purpose::Peer => "peer-ca.pem",
            Purpose::Client => "ca.pem",
        })
    }

    fn subject(&self, hosts: Vec<Host>) -> Subject {
        Subject { purpose: self.purpose, name: self.name.clone(), hosts }
    }
}

/// A cluster's directory. It is locked while this value exists.
pub struct Directory {
    /// The path as the operator has given it.
    pub path: PathBuf,
    pub absolute: PathBuf,
    _lock: File,
}

impl Directory {
    /// Opens a directory that has the folder `ca`.
    pub fn open(path: &Path) -> Result<Self, Failure> {
        let ca = path.join("ca");
        if !ca.try_exists().unwrap_or(true) {
            return Err(Failure::error(format!(
                "there is no {}: give --dir the directory that kontiki init has written",
                ca.display()
            )));
        }
        let lock = File::open(&ca).map_err(|error| files::cannot_read(&ca, &error))?;
        // A file system without locks is no reason to refuse.
        let _ = lock.lock();
        let absolute = path.canonicalize().map_err(|error| files::cannot_read(path, &error))?;
        if absolute.to_str().is_none() {
            return Err(Failure::args(format!("the path {} is not valid UTF-8", absolute.display())));
        }
        Ok(Self { path: path.to_owned(), absolute, _lock: lock })
    }

    pub fn authority(&self, side: Side) -> Authority {
        Authority::new(&self.path.join("ca"), side)
    }

    pub fn member_folder(&self, name: &str) -> PathBuf {
        self.path.join("members").join(name)
    }

    pub fn admin_folder(&self) -> PathBuf {
        self.path.join("admin")
    }

    /// Returns the folder of the client that logs in as `user`.
    pub fn client_folder(&self, user: &str) -> PathBuf {
        if user == ROOT { self.admin_folder() } else { self.path.join("clients").join(user) }
    }

    pub fn member_holders(&self, name: &str) -> [Holder; 2] {
        [Purpose::Server, Purpose::Peer].map(|purpose| Holder {
            purpose,
            name: name.to_owned(),
            folder: self.member_folder(name),
        })
    }

    pub fn client_holder(&self, user: &str) -> Holder {
        Holder { purpose: Purpose::Client, name: user.to_owned(), folder: self.client_folder(user) }
    }

    /// Returns the holders of all certificates that have a folder.
    pub fn holders(&self) -> Result<Vec<Holder>, Failure> {
        let mut holders = Vec::new();
        for name in self.folders_in("members")? {
            holders.extend(self.member_holders(&name));
        }
        if self.admin_folder().is_dir() {
            holders.push(self.client_holder(ROOT));
        }
        for user in self.folders_in("clients")? {
            holders.push(self.client_holder(&user));
        }
        Ok(holders)
    }

    /// Returns the names and URLs in the members' configuration files.
    pub fn members(&self) -> Result<Vec<MemberUrls>, Failure> {
        let mut members = Vec::new();
        for name in self.folders_in("members")? {
            let path = self.member_folder(&name).join(CONFIGURATION);
            let text = files::read(&path)?;
            let urls = serde_yaml_ng::from_str(&text)
                .map_err(|error| Failure::error(format!("{}: {error}", path.display())))?;
            members.push(urls);
        }
        Ok(members)
    }

    fn folders_in(&self, parent: &str) -> Result<Vec<String>, Failure> {
        let parent = self.path.join(parent);
        let mut names = files::list(&parent)?;
        names.retain(|name| parent.join(name).is_dir());
        Ok(names)
    }

    /// Writes a new key, its certificate and the CA file into the new folder of `holder`.
    pub fn issue(&self, holder: &Holder, hosts: Vec<Host>, lifetime: Duration) -> Outcome {
        let key = certificate::new_key()?;
        let signer = self.authority(holder.side()).signer()?;
        let pem = signer.issue(&holder.subject(hosts), &key, lifetime)?;
        private_file::create(&holder.key_path(), key.serialize_pem().as_bytes())?;
        private_file::create(&holder.certificate_path(), pem.as_bytes())?;
        self.write_ca_file(holder)?;
        Ok(())
    }

    /// Replaces the certificate of `holder` by one with the same key and hosts. Without a `lifetime`, it keeps its own.
    pub fn renew(&self, holder: &Holder, lifetime: Option<Duration>) -> Outcome {
        let old = files::read_certificate(&holder.certificate_path())?;
        let pem = self.successor(holder, &old, &old, lifetime)?;
        files::replace(&holder.certificate_path(), &pem)
    }

    /// Gives `holder` a new key and its certificate. The old key moves to `ca/replaced`.
    pub fn replace_key(&self, holder: &Holder) -> Outcome {
        let old = files::read_certificate(&holder.certificate_path())?;
        let key = certificate::new_key()?;
        let pem = self.successor(holder, &old, &key, None)?;
        if holder.key_path().exists() {
            let name = format!("{}-{}-{:016x}.key", holder.name, holder.side(), rand::random::<u64>());
            files::move_into(&holder.key_path(), &self.path.join("ca/replaced"), &name)?;
        }
        // The certificate comes last, because it tells a second run that this holder is done.
        private_file::create(&holder.key_path(), key.serialize_pem().as_bytes())?;
        files::replace(&holder.certificate_path(), &pem)
    }

    /// Returns the PEM of the certificate for `key` that follows `old`.
    fn successor(
        &self,
        holder: &Holder,
        old: &Certificate,
        key: &impl PublicKeyData,
        lifetime: Option<Duration>,
    ) -> Result<String, Failure> {
        let authority = self.authority(holder.side());
        // A certificate that its CA has cut short does not show the lifetime that it was meant to have.
        let was_cut = authority.trusted()?.iter().any(|ca| ca.not_after == old.not_after);
        let own_lifetime = if was_cut { old.lifetime().max(LIFETIME_DEFAULT) } else { old.lifetime() };
        let subject = holder.subject(old.hosts.clone());
        authority.signer()?.issue(&subject, key, lifetime.unwrap_or(own_lifetime))
    }

    /// Returns whether the certificate of `holder` is from the CA that issues now.
    pub fn is_current(&self, holder: &Holder) -> Result<bool, Failure> {
        let issuer = self.authority(holder.side()).issuer()?;
        let certificate = files::read_certificate(&holder.certificate_path())?;
        Ok(certificate.issuer_name == issuer.common_name)
    }

    /// Writes all trusted CAs into the CA file of `holder`, and returns its path. The file keeps the CAs that the
    /// operator has added to it.
    pub fn write_ca_file(&self, holder: &Holder) -> Result<PathBuf, Failure> {
        let authority = self.authority(holder.side());
        let path = holder.ca_path();
        let mut text = if path.exists() { files::read(&path)? } else { String::new() };
        for retired in authority.retired()? {
            text = text.replace("\r\n", "\n").replace(retired.pem.trim_end(), "");
        }
        for ca in authority.trusted()? {
            if !text.contains(ca.pem.trim_end()) {
                text = format!("{}\n{}", text.trim_end(), ca.pem);
            }
        }
        files::replace(&path, text.trim_start())?;
        Ok(path)
    }

    /// Writes the administrator's variables, for the members that have a folder now.
    pub fn write_variables(&self) -> Outcome {
        if !self.admin_folder().is_dir() {
            return Ok(());
        }
        let text = texts::variables(&self.absolute.join("admin"), &self.members()?);
        files::replace(&self.admin_folder().join("env"), &text)
    }
}
