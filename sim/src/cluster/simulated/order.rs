//! Appends Raft messages and member starts to the run's history, with timestamps that preserve their order.
//!
//! A member can send, be killed, restart and send again within one microsecond. The oracles order a start after all
//! messages with the same timestamp, so a message that follows a start is recorded a microsecond later.

use crate::history::{Boot, History, MessageFact, Micros};

pub(super) fn push_message(history: &mut History, message: MessageFact) {
    let mut at = message.at;
    if let Some(boot) = history.boots.last() {
        at = at.max(boot.at.after(Micros(1)));
    }
    history.messages.push(MessageFact { at, ..message });
}

pub(super) fn push_boot(history: &mut History, boot: Boot) {
    let mut at = boot.at;
    if let Some(message) = history.messages.last() {
        at = at.max(message.at);
    }
    history.boots.push(Boot { at, ..boot });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Fact;

    #[test]
    fn messages_and_starts_of_one_microsecond_keep_their_order() {
        let mut history = History::default();
        for at in [7, 7, 7, 20].map(Micros) {
            let fact = Fact::AppendAccepted { matched: 1 };
            push_message(&mut history, MessageFact { at, from: 1, to: 2, term: 1, fact });
            push_boot(&mut history, Boot::new(at, 1, 0));
        }
        let pairs = history.messages.iter().zip(&history.boots);
        let times: Vec<_> = pairs.map(|(message, boot)| (message.at.0, boot.at.0)).collect();
        assert_eq!(times, [(7, 7), (8, 8), (9, 9), (20, 20)]);
    }
}
