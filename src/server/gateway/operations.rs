//! Counts the operations of a transaction in JSON without building them, so that the gateway can reject an oversized
//! one cheaply. Fully parsed, each operation takes about a hundred times its size.

use serde::{Deserialize, Deserializer, de::IgnoredAny};

/// Returns the smallest `--max-txn-ops` that admits the transaction at the start of `json`, counting as
/// `mvcc::check_txn` does. Returns `None` if the JSON is malformed.
pub(super) fn txn_ops_needed(json: &[u8]) -> Option<usize> {
    limit_of(&mut serde_json::Deserializer::from_slice(json)).ok().map(|limit| limit as usize)
}

#[derive(Default, Deserialize)]
struct Transaction {
    compare: Option<Vec<IgnoredAny>>,
    success: Option<Vec<Operation>>,
    failure: Option<Vec<Operation>>,
}

#[derive(Deserialize)]
struct Operation {
    /// The operation limit that this operation's nested transaction needs, or 0 if it is not a transaction.
    #[serde(default, alias = "requestTxn", deserialize_with = "limit_of")]
    request_txn: u32,
}

fn limit_of<'de, D: Deserializer<'de>>(json: D) -> Result<u32, D::Error> {
    let Transaction { compare, success, failure } = Option::deserialize(json)?.unwrap_or_default();
    let compare = compare.unwrap_or_default();
    let success = success.unwrap_or_default();
    let failure = failure.unwrap_or_default();
    let longest = compare.len().max(success.len()).max(failure.len());
    let nested = success.iter().chain(&failure).map(|operation| operation.request_txn).max();
    Ok(longest as u32 + nested.unwrap_or(0))
}

#[cfg(test)]
mod tests {
    #[test]
    fn needed_limit_sums_the_longest_list_of_each_nesting_level() {
        let json = br#"{"compare": [{}, {}], "success": null, "failure": [{"requestTxn": {"success": [{}, {}, {"request_put": {}}]}}]}"#;
        assert_eq!((super::txn_ops_needed(json), super::txn_ops_needed(b"{")), (Some(5), None));
    }
}
