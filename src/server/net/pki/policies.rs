//! Validates the certificate policies of a chain (RFC 5280, section 6.1), as one of the checks in `chain`.
//!
//! etcd requires no particular policy. So a chain fails only if one of its certificates requires an explicit policy,
//! and no policy is valid all the way from the root to the leaf. Deciding that needs only the lowest level of the RFC's
//! policy tree.

use std::collections::{BTreeMap, BTreeSet};

use super::{certificate::Certificate, extensions::Extensions};

const ANY_POLICY: &[u8] = b"\x55\x1d\x20\x00";

type Policies<'a> = BTreeSet<&'a [u8]>;

/// Returns whether `chain` satisfies the policy constraints of its certificates. `chain` starts with the leaf; the
/// policies of its last, trusted certificate are ignored.
pub(super) fn are_valid(chain: &[&Certificate]) -> bool {
    let [leaf, intermediates @ .., _] = chain else { return true };
    // How many more certificates may follow until each of these rules applies.
    let mut until_explicit = chain.len();
    let mut until_no_mapping = chain.len();
    let mut until_no_any = chain.len();
    // The policies that the next certificate may assert. `None` after a certificate that has no policies.
    let mut expected = Some(Policies::from([ANY_POLICY]));
    for certificate in intermediates.iter().rev() {
        let extensions = &certificate.extensions;
        let is_self_issued = certificate.issuer == certificate.subject;
        expected = policies_valid_after(expected, extensions, until_no_any > 0 || is_self_issued);
        if let Some(valid) = &mut expected {
            let mappings = &extensions.policy_mappings;
            if until_no_mapping == 0 {
                for (from, _) in mappings {
                    valid.remove(from.as_slice());
                }
            } else if mappings.iter().any(|(from, to)| from == ANY_POLICY || to == ANY_POLICY) {
                return false;
            } else {
                *valid = apply_mappings(valid, extensions);
            }
        }
        for (remaining, limit) in [
            (&mut until_explicit, extensions.require_explicit_policy),
            (&mut until_no_mapping, extensions.inhibit_policy_mapping),
            (&mut until_no_any, extensions.inhibit_any_policy),
        ] {
            if !is_self_issued {
                *remaining = remaining.saturating_sub(1);
            }
            if let Some(limit) = limit {
                *remaining = limit.min(*remaining);
            }
        }
    }

    let is_required = until_explicit <= 1 || leaf.extensions.require_explicit_policy == Some(0);
    if !is_required {
        return true;
    }
    policies_valid_after(expected, &leaf.extensions, until_no_any > 0).is_some_and(|valid| !valid.is_empty())
}

/// Returns the policies that remain valid after a certificate with these `extensions`, given the set `expected` from
/// the certificates above it. `any_counts` says whether the certificate's `anyPolicy` is honoured. `None` means that
/// this or an earlier certificate has no policies.
fn policies_valid_after<'a>(
    expected: Option<Policies<'a>>,
    extensions: &'a Extensions,
    any_counts: bool,
) -> Option<Policies<'a>> {
    let expected = expected?;
    if extensions.policies.is_empty() {
        return None;
    }
    let named = extensions.policies.iter().map(Vec::as_slice).filter(|policy| *policy != ANY_POLICY);
    let mut valid: Policies<'a> =
        named.filter(|policy| expected.contains(policy) || expected.contains(ANY_POLICY)).collect();
    if any_counts && extensions.policies.contains(ANY_POLICY) {
        valid.extend(expected);
    }
    Some(valid)
}

/// Applies a certificate's policy mappings to the `valid` policies, and returns the policies expected of the next
/// certificate down the chain. Mapping a policy that only `anyPolicy` covers adds nothing, because `anyPolicy` stays
/// valid.
fn apply_mappings<'a>(valid: &Policies<'a>, extensions: &'a Extensions) -> Policies<'a> {
    let mut targets = BTreeMap::<&[u8], Vec<&[u8]>>::new();
    for (from, to) in &extensions.policy_mappings {
        targets.entry(from).or_default().push(to);
    }
    let mut expected = Policies::new();
    for &policy in valid {
        match targets.remove(policy) {
            Some(equivalents) => expected.extend(equivalents),
            None => {
                expected.insert(policy);
            }
        }
    }
    expected
}
