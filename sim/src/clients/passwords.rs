//! The passwords of the simulated users. All clients of a run share them.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
};

use crate::base::lock::lock;

/// The name of etcd's root user, who has all permissions.
pub const ROOT: &str = "root";

/// How many of a user's most recent passwords a login tries. A password change without a response may not have taken
/// effect.
const PASSWORDS_TRIED_MAX: u32 = 3;

/// Generates the users' passwords, and counts how many have been issued for each user. Clones share the counts, so that
/// any client can log in after another has changed a password.
#[derive(Clone, Debug, Default)]
pub struct Passwords(Arc<Mutex<BTreeMap<String, u32>>>);

impl Passwords {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, u32>> {
        lock(&self.0)
    }

    /// Returns the password of `user` with the sequence number `number`.
    fn password(user: &str, number: u32) -> String {
        format!("{user}'s {number}")
    }

    /// Returns the initial password of `user`.
    pub fn first(user: &str) -> String {
        Self::password(user, 0)
    }

    /// Issues a new password for `user`. Root always keeps its initial password, so that the operator can still log in.
    pub fn next(&self, user: &str) -> String {
        if user == ROOT {
            return Self::first(user);
        }
        let mut counts = self.lock();
        let count = counts.entry(user.to_owned()).or_insert(0);
        *count += 1;
        Self::password(user, *count)
    }

    /// Returns the passwords that `user` may currently have: the most recent ones, newest first, and then the initial
    /// one.
    pub(super) fn possible_passwords(&self, user: &str) -> Vec<String> {
        let newest = self.lock().get(user).copied().unwrap_or(0);
        let oldest = (newest + 1).saturating_sub(PASSWORDS_TRIED_MAX);
        let mut numbers: Vec<u32> = (oldest..=newest).rev().collect();
        if oldest > 0 {
            numbers.push(0);
        }
        numbers.into_iter().map(|number| Self::password(user, number)).collect()
    }
}
