//! Checks an election's `Observe` stream against the replayed key-value history. The stream must send the current
//! leader, then each of that leader's values, then the next leader. It may skip changes that were compacted before the
//! serving member read them.

use bytes::Bytes;
use kontiki::wire::v3electionpb::LeaderResponse;

use crate::{
    check::{
        Exemption,
        kv::{
            claims::Timeline,
            types::{Kv, Span, show_kv},
        },
    },
    history::Micros,
};

/// Returns the first violation in the `responses` of an `Observe` stream for the election `name`, opened at `start`.
/// Only revisions up to `timeline.sound_until` are checked. `compacted` is the newest revision that any member had
/// compacted to when the stream closed.
pub fn wrong(
    timeline: &Timeline,
    name: &[u8],
    start: Micros,
    responses: &[LeaderResponse],
    compacted: i64,
) -> Option<String> {
    let model = &timeline.model;
    let first_key = Bytes::from([name, b"/"].concat());
    let range_end = Bytes::from([name, b"0"].concat());
    let candidates = Span::new(&first_key, &range_end);

    let mut previous: Option<Kv> = None;
    for response in responses {
        let Some(header) = &response.header else { return Some(describe_incomplete(response)) };
        let Some(kv) = response.kv.as_ref().and_then(Kv::from_raw) else {
            return Some(describe_incomplete(response));
        };
        let now = header.revision;
        if now > timeline.sound_until {
            return None;
        }

        let oldest = model.scan(&candidates, now).map(|other| other.create_revision).min();
        let leads = candidates.contains(&kv.key)
            && model.get(&kv.key, now) == Some(&kv)
            && oldest == Some(kv.create_revision);
        let follows = match &previous {
            None => leads && now >= timeline.seen.floor(start),
            Some(last) => {
                let next =
                    model.versions(&last.key).iter().find(|next| next.mod_revision > last.mod_revision);
                let skips = compacted > last.mod_revision && now >= last.mod_revision;
                match next.filter(|next| next.mod_revision <= now) {
                    Some(next) if *next == kv => true,
                    Some(next) if next.is_deletion() => leads,
                    _ => leads && Exemption::CompactedLeader.applies(skips),
                }
            }
        };

        crate::judged!("api/observe");
        if !follows {
            let after = previous.map_or("first".to_owned(), |last| format!("after {}", show_kv(&last)));
            return Some(format!("{} at revision {now} can't come {after}", show_kv(&kv)));
        }
        previous = Some(kv);
    }
    None
}

fn describe_incomplete(response: &LeaderResponse) -> String {
    format!("a response lacks its header or its key: {response:?}")
}
