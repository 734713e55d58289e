//! Records which member proposed a write, and when. Neither the history nor the backend rows show that, so a client
//! that wants its writes traced puts a label into each request, which is then found in Raft's messages.

use std::collections::BTreeMap;

use kontiki::raft::{Body, Message, Payload};

use crate::history::Micros;

const LABEL_START: &str = "<traced ";
const LABEL_END: u8 = b'>';

/// Larger entries are not searched for a label.
const LABELED_ENTRY_BYTES_MAX: usize = 256;

/// Returns the label of the write with this `number` of `client`.
#[doc(hidden)]
pub fn label(client: u32, number: u64) -> String {
    format!("{LABEL_START}{client}.{number}{}", char::from(LABEL_END))
}

/// Returns the part of `bytes` that identifies their label, if they have one.
pub(super) fn label_in(bytes: &[u8]) -> Option<&[u8]> {
    if bytes.len() > LABELED_ENTRY_BYTES_MAX {
        return None;
    }
    let start = bytes.windows(LABEL_START.len()).position(|window| window == LABEL_START.as_bytes())?;
    bytes[start..].split(|byte| *byte == LABEL_END).next()
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Proposal {
    /// The node id of the member that proposed the write.
    pub by: u64,
    /// When that member last sent the write to a leader, or, as the leader, first sent it to a follower.
    pub last_at: Micros,
}

/// The proposals of the writes with labels, by label.
#[derive(Clone, Debug, Default)]
pub(super) struct Proposals(BTreeMap<Vec<u8>, Proposal>);

impl Proposals {
    pub fn get(&self, label: &[u8]) -> Option<&Proposal> {
        self.0.get(label)
    }

    /// Records the labeled writes in `message`, which is sent at the time `at`.
    pub fn note_message(&mut self, at: Micros, message: &Message) {
        let proposal = Proposal { by: message.from.0, last_at: at };
        match &message.body {
            Body::Propose { payloads } => {
                for label in payloads.iter().filter_map(label_of) {
                    let first = self.0.entry(label.to_vec()).or_insert(proposal);
                    // A member that is no longer the leader only passes a proposal on.
                    if first.by == proposal.by {
                        first.last_at = at;
                    }
                }
            }
            Body::Append { entries, .. } => {
                for label in entries.iter().filter_map(|entry| label_of(&entry.payload)) {
                    self.0.entry(label.to_vec()).or_insert(proposal);
                }
            }
            _ => {}
        }
    }
}

fn label_of(payload: &Payload) -> Option<&[u8]> {
    match payload {
        Payload::Command(command) => label_in(command),
        _ => None,
    }
}
