//! Keeps the CAs of the peers and of the clients in the folder `ca`, through their rotations.
//!
//! ```text
//!   peer-2.key              the key of the peers' second CA; no key is ever changed or removed
//!   peer-2.next.pem         its certificate after the step `trust`: trusted, but not yet issuing
//!   peer-2.pem              after the step `issue`: trusted; the one with the highest number issues
//!   peer-2.retired.pem      after the step `retire` of the next rotation: no longer trusted
//! ```
//!
//! So each step creates or renames one certificate, and the names alone say where a rotation stands.

use std::{
    fmt,
    path::{Path, PathBuf},
};

use super::{
    certificate::{self, Certificate, Signer},
    files,
};
use crate::cli::{
    fail::{Failure, Outcome},
    private_file,
};

/// The port that a CA guards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Peer,
    Client,
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Peer => "peer",
            Self::Client => "client",
        })
    }
}

const NEXT: &str = "next.pem";
const ACTIVE: &str = "pem";
const RETIRED: &str = "retired.pem";
const KEY: &str = "key";

/// The CAs of one side.
pub struct Authority {
    folder: PathBuf,
    side: Side,
}

impl Authority {
    pub fn new(folder: &Path, side: Side) -> Self {
        Self { folder: folder.to_owned(), side }
    }

    /// Creates the first CA.
    pub fn create(&self) -> Outcome {
        self.generate(ACTIVE)
    }

    /// Returns the CA that issues certificates.
    pub fn issuer(&self) -> Result<Certificate, Failure> {
        files::read_certificate(&self.path(self.issuer_number()?, ACTIVE))
    }

    /// Returns the issuing CA with its key. Fails if it has expired.
    pub fn signer(&self) -> Result<Signer, Failure> {
        let side = self.side;
        let ca = self.issuer()?;
        if ca.not_after <= certificate::now() {
            return Err(Failure::error(format!(
                "the {side} CA has expired: replace it, beginning with kontiki cert rotate-ca {side} trust"
            )));
        }
        let path = self.path(self.issuer_number()?, KEY);
        let key_pem = files::read(&path)?;
        Signer::new(&ca, &key_pem)
            .ok_or_else(|| Failure::error(format!("{} is not the key of the {side} CA", path.display())))
    }

    /// Returns all CAs that are trusted, the oldest first.
    pub fn trusted(&self) -> Result<Vec<Certificate>, Failure> {
        let mut trusted = Vec::new();
        for kind in [ACTIVE, NEXT] {
            for number in self.numbers(kind)? {
                trusted.push(files::read_certificate(&self.path(number, kind))?);
            }
        }
        Ok(trusted)
    }

    /// Returns the CAs that are no longer trusted.
    pub fn retired(&self) -> Result<Vec<Certificate>, Failure> {
        let numbers = self.numbers(RETIRED)?;
        numbers.into_iter().map(|number| files::read_certificate(&self.path(number, RETIRED))).collect()
    }

    /// Begins a rotation with a new CA, unless that has been done.
    pub fn add_next(&self) -> Outcome {
        if self.numbers(ACTIVE)?.len() > 1 {
            return Err(self.out_of_order("the last rotation is unfinished", "retire"));
        }
        if self.numbers(NEXT)?.is_empty() {
            self.generate(NEXT)?;
        }
        Ok(())
    }

    /// Makes the new CA the issuer, unless that has been done.
    pub fn promote_next(&self) -> Outcome {
        match self.numbers(NEXT)?.last() {
            Some(&number) => files::rename(&self.path(number, NEXT), &self.path(number, ACTIVE)),
            None if self.numbers(ACTIVE)?.len() > 1 => Ok(()),
            None => Err(self.out_of_order("no rotation has begun", "trust")),
        }
    }

    /// Ends the trust in the CA before the issuer, unless that has been done. `is_unused` says whether all certificates
    /// are the issuer's.
    pub fn retire_previous(&self, is_unused: bool) -> Outcome {
        if !is_unused || !self.numbers(NEXT)?.is_empty() {
            return Err(self.out_of_order("certificates of the old CA are in use", "issue"));
        }
        match self.numbers(ACTIVE)?[..] {
            [previous, _, ..] => files::rename(&self.path(previous, ACTIVE), &self.path(previous, RETIRED)),
            _ if self.numbers(RETIRED)?.is_empty() => {
                Err(self.out_of_order("no rotation has begun", "trust"))
            }
            _ => Ok(()),
        }
    }

    fn out_of_order(&self, why: &str, step: &str) -> Failure {
        Failure::error(format!("{why}: run kontiki cert rotate-ca {} {step} first", self.side))
    }

    fn generate(&self, kind: &str) -> Outcome {
        // An interrupted run may have left a key without a certificate, and old keys may have been destroyed.
        let mut number = 1;
        for kind in [KEY, ACTIVE, RETIRED] {
            if let Some(last) = self.numbers(kind)?.last() {
                number = number.max(last + 1);
            }
        }
        // The random part tells the CAs of two clusters apart in messages.
        let common_name = format!("Kontiki {} CA {number} {:08x}", self.side, rand::random::<u32>());
        let key = certificate::new_key()?;
        let pem = certificate::new_ca(&common_name, &key)?;
        private_file::create(&self.path(number, KEY), key.serialize_pem().as_bytes())?;
        private_file::create(&self.path(number, kind), pem.as_bytes())
    }

    fn issuer_number(&self) -> Result<u64, Failure> {
        let last = self.numbers(ACTIVE)?.pop();
        last.ok_or_else(|| Failure::error(format!("{} has no {} CA", self.folder.display(), self.side)))
    }

    /// Returns the sorted numbers of the CAs that have a file of this kind.
    fn numbers(&self, kind: &str) -> Result<Vec<u64>, Failure> {
        let prefix = format!("{}-", self.side);
        let mut numbers = Vec::new();
        for name in files::list(&self.folder)? {
            let Some(rest) = name.strip_prefix(&prefix) else { continue };
            let Some((digits, extension)) = rest.split_once('.') else { continue };
            if extension == kind
                && let Ok(number) = digits.parse::<u32>()
            {
                numbers.push(u64::from(number));
            }
        }
        numbers.sort_unstable();
        Ok(numbers)
    }

    fn path(&self, number: u64, kind: &str) -> PathBuf {
        self.folder.join(format!("{}-{number}.{kind}", self.side))
    }
}
