//! Watches of clients that share a watch of the cluster.
//!
//! A broadcast is a watch of the cluster. A client's watch joins one that is current, unless that has passed the
//! client's start revision. Then a new one is opened, and the two are merged once it has caught up.
//!
//! Invariant: a client's watch remembers what it has heard. So it hears of each revision once, whichever broadcasts it
//! was part of.

use std::{collections::BTreeMap, ops::RangeInclusive, sync::Arc};

use futures_util::future::AbortHandle;
use tokio::sync::{mpsc, oneshot};
use tonic::Status;

use crate::{
    sync::{Mutex, lock},
    wire::{
        etcdserverpb::{ResponseHeader, WatchResponse},
        mvccpb::{Event, event::EventType},
    },
};

/// A client's stream of watches.
pub(super) struct Client {
    /// Unique among the clients.
    number: u64,
    pub(super) out: mpsc::Sender<WatchResponse>,
    /// Ends the stream.
    end: Mutex<Option<oneshot::Sender<Status>>>,
}

impl Client {
    pub(super) fn new(
        number: u64,
        out: mpsc::Sender<WatchResponse>,
        end: oneshot::Sender<Status>,
    ) -> Arc<Self> {
        Arc::new(Self { number, out, end: Mutex::new(Some(end)) })
    }

    /// Ends the stream, because the client has fallen too far behind or its watches can't go on.
    fn cut(&self, status: Status) {
        if let Some(end) = lock(&self.end).take() {
            let _ = end.send(status);
        }
    }
}

/// A client's watch.
pub(super) struct Watcher {
    pub(super) client: Arc<Client>,
    /// Its id on the client's stream.
    pub(super) id: i64,
    /// The first revision that it has not heard of.
    pub(super) next: i64,
    pub(super) progress: bool,
    pub(super) prev_kv: bool,
    pub(super) without: Vec<EventType>,
}

/// What the cluster says to a broadcast. Each event comes with its revision.
pub(super) struct News {
    pub(super) header: ResponseHeader,
    pub(super) events: Vec<(i64, Event)>,
}

impl News {
    /// The first revision that is not among them. An answer about the past is sent with the present revision.
    fn next(&self) -> i64 {
        self.events.last().map_or(self.header.revision, |(revision, _)| *revision) + 1
    }
}

impl Watcher {
    /// What of the news is for this watch, if anything is.
    fn hear(&mut self, news: &News) -> Option<WatchResponse> {
        let new: Vec<_> = news.events.iter().filter(|(revision, _)| *revision >= self.next).collect();
        let wanted = |event: &Event| !self.without.iter().any(|kind| *kind as i32 == event.r#type);
        let mut events: Vec<Event> =
            new.iter().map(|(_, event)| event).filter(|e| wanted(e)).cloned().collect();
        let reports_progress = news.events.is_empty() && self.progress && news.next() >= self.next;
        self.next = self.next.max(news.next());
        if !self.prev_kv {
            events.iter_mut().for_each(|event| event.prev_kv = None);
        }
        (reports_progress || !events.is_empty()).then(|| self.answer(&news.header, events))
    }

    fn answer(&self, header: &ResponseHeader, events: Vec<Event>) -> WatchResponse {
        WatchResponse { header: Some(*header), watch_id: self.id, events, ..WatchResponse::default() }
    }

    /// Sends an answer. A client that does not read loses its stream, so that nobody waits for it.
    fn send(&self, answer: WatchResponse) {
        if self.client.out.try_send(answer).is_err() {
            self.client.cut(Status::cancelled("watch client is too slow to receive events"));
        }
    }
}

/// A watch of the cluster. Its task ends with it.
pub(super) struct Broadcast {
    id: u64,
    /// The first revision that it has not heard of.
    next: i64,
    /// Whether it has caught up with the cluster.
    live: bool,
    /// By their clients' numbers and their ids.
    watchers: BTreeMap<(u64, i64), Watcher>,
    pub(super) task: Option<AbortHandle>,
}

impl Drop for Broadcast {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

/// The broadcasts for one range and one kind of client.
#[derive(Default)]
pub(super) struct Broadcasts {
    all: Vec<Broadcast>,
}

impl Broadcasts {
    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// How many watches share another one's broadcast.
    pub(super) fn shared(&self) -> usize {
        self.all.iter().map(|broadcast| broadcast.watchers.len().saturating_sub(1)).sum()
    }

    /// Adds a watch while the cluster is at the revision `now`. Returns the broadcast that has to be started for it, if
    /// none will do; that gets the `id`.
    pub(super) fn add(&mut self, watcher: Watcher, now: i64, id: u64) -> Option<&mut Broadcast> {
        let name = (watcher.client.number, watcher.id);
        let fits = |broadcast: &&mut Broadcast| broadcast.live && broadcast.next <= watcher.next;
        if let Some(fits) = self.all.iter_mut().find(fits) {
            fits.watchers.insert(name, watcher);
            return None;
        }
        let (next, live) = (watcher.next, watcher.next > now);
        self.all.push(Broadcast { id, next, live, watchers: [(name, watcher)].into(), task: None });
        self.all.last_mut()
    }

    /// Takes out the watches of a client: those with one of `ids`.
    pub(super) fn remove(&mut self, client: &Client, ids: RangeInclusive<i64>) {
        let names = (client.number, *ids.start())..=(client.number, *ids.end());
        for broadcast in &mut self.all {
            broadcast.watchers.extract_if(names.clone(), |_, _| true).for_each(drop);
        }
        self.all.retain(|broadcast| !broadcast.watchers.is_empty());
    }

    /// Where a broadcast has to go on; None if it is over.
    pub(super) fn next(&self, id: u64) -> Option<i64> {
        Some(self.all.iter().find(|broadcast| broadcast.id == id)?.next)
    }

    /// Tells a broadcast's watches what is new. Returns how many copies were sent beside the first.
    pub(super) fn publish(&mut self, id: u64, news: &News) -> usize {
        let Some(at) = self.all.iter().position(|broadcast| broadcast.id == id) else { return 0 };
        let broadcast = &mut self.all[at];
        for watcher in broadcast.watchers.values_mut() {
            if let Some(answer) = watcher.hear(news) {
                watcher.send(answer);
            }
        }
        broadcast.next = broadcast.next.max(news.next());
        broadcast.live |= news.next() > news.header.revision;
        let (next, live, copies) =
            (broadcast.next, broadcast.live, broadcast.watchers.len().saturating_sub(1));
        // One that is no further will send all that these still wait for.
        let same = |other: &Broadcast| other.id != id && other.live && other.next <= next;
        if let Some(other) = self.all.iter().position(same).filter(|_| live) {
            let watchers = std::mem::take(&mut self.all[at].watchers);
            self.all[other].watchers.extend(watchers);
            self.all.remove(at);
        }
        copies
    }

    /// Ends a broadcast and its watches, with what the cluster says to that. A compaction ends only the watches that
    /// need a compacted revision; the broadcast goes on for the others.
    pub(super) fn end(&mut self, id: u64, last: &WatchResponse) {
        let Some(at) = self.all.iter().position(|broadcast| broadcast.id == id) else { return };
        let broadcast = &mut self.all[at];
        let ends =
            |_: &_, watcher: &mut Watcher| last.compact_revision == 0 || watcher.next < last.compact_revision;
        for (_, watcher) in broadcast.watchers.extract_if(.., ends) {
            watcher.send(WatchResponse { watch_id: watcher.id, ..last.clone() });
        }
        broadcast.next = broadcast.next.max(last.compact_revision);
        if broadcast.watchers.is_empty() {
            self.all.remove(at);
        }
    }

    /// Ends a broadcast, and the streams of all its clients.
    pub(super) fn cut(&mut self, id: u64, status: &Status) {
        let Some(at) = self.all.iter().position(|broadcast| broadcast.id == id) else { return };
        self.all[at].watchers.values().for_each(|watcher| watcher.client.cut(status.clone()));
        self.all.remove(at);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A client, and how to read what it was sent: for each answer the watch, and the revisions of its events.
    fn client() -> (Arc<Client>, impl FnMut() -> Vec<(i64, usize)>) {
        let (out, mut sent) = mpsc::channel::<WatchResponse>(8);
        let (end, _) = oneshot::channel();
        let read = move || {
            let answers = std::iter::from_fn(|| sent.try_recv().ok());
            answers.map(|answer| (answer.watch_id, answer.events.len())).collect()
        };
        (Client::new(1, out, end), read)
    }

    fn watcher(client: &Arc<Client>, id: i64, next: i64) -> Watcher {
        Watcher { client: client.clone(), id, next, progress: false, prev_kv: false, without: Vec::new() }
    }

    /// Events of some revisions, sent while the cluster is at the revision `now`.
    fn news(revisions: std::ops::RangeInclusive<i64>, now: i64) -> News {
        let header = ResponseHeader { revision: now, ..Default::default() };
        News { header, events: revisions.map(|revision| (revision, Event::default())).collect() }
    }

    #[test]
    fn watches_share_a_broadcast_that_has_not_passed_them() {
        let (client, mut sent) = client();
        let mut broadcasts = Broadcasts::default();
        let first = broadcasts.add(watcher(&client, 1, 5), 4, 1).expect("there was none").id;
        assert!(broadcasts.add(watcher(&client, 2, 7), 4, 2).is_none());
        assert_eq!((broadcasts.shared(), broadcasts.publish(first, &news(5..=8, 8))), (1, 1));
        assert_eq!(sent(), [(1, 4), (2, 2)]);
        // It has passed 6, so this one needs a watch of its own until that has caught up.
        let second = broadcasts.add(watcher(&client, 3, 6), 8, 3).expect("none will do").id;
        broadcasts.publish(second, &news(6..=8, 8));
        assert_eq!((sent(), broadcasts.next(second)), (vec![(3, 3)], None));
        broadcasts.publish(first, &news(9..=9, 9));
        assert_eq!(sent(), [(1, 1), (2, 1), (3, 1)]);
        broadcasts.remove(&client, 1..=1);
        assert_eq!(broadcasts.next(first), Some(10));
        broadcasts.remove(&client, 0..=9);
        assert!(broadcasts.is_empty());
    }

    #[test]
    fn nobody_waits_for_the_past_of_others_or_hears_twice() {
        let (client, mut sent) = client();
        let mut broadcasts = Broadcasts::default();
        let past = broadcasts.add(watcher(&client, 1, 2), 8, 1).expect("there was none").id;
        let present = broadcasts.add(watcher(&client, 2, 9), 8, 2).expect("none tells the present").id;
        broadcasts.publish(past, &news(2..=7, 10));
        assert_eq!((broadcasts.next(past), broadcasts.next(present)), (Some(8), Some(9)));
        broadcasts.publish(past, &news(8..=10, 10));
        assert_eq!((broadcasts.next(past), broadcasts.next(present)), (None, Some(9)));
        broadcasts.publish(present, &news(9..=11, 11));
        assert_eq!(sent(), [(1, 6), (1, 3), (1, 1), (2, 3)]);
    }

    #[test]
    fn a_compaction_ends_only_the_watches_that_need_what_is_gone() {
        let (client, mut sent) = client();
        let mut broadcasts = Broadcasts::default();
        let id = broadcasts.add(watcher(&client, 1, 5), 4, 1).expect("there was none").id;
        assert!(broadcasts.add(watcher(&client, 2, 9), 8, 2).is_none());
        broadcasts.end(id, &WatchResponse { canceled: true, compact_revision: 9, ..Default::default() });
        assert_eq!((sent(), broadcasts.next(id)), (vec![(1, 0)], Some(9)));
        broadcasts.publish(id, &news(9..=9, 9));
        assert_eq!(sent(), [(2, 1)]);
    }

    #[test]
    fn a_client_that_does_not_read_is_cut_off() {
        let (out, _unread) = mpsc::channel(8);
        let (end, mut ended) = oneshot::channel();
        let client = Client::new(1, out, end);
        let mut broadcasts = Broadcasts::default();
        let id = broadcasts.add(watcher(&client, 1, 1), 0, 1).expect("there was none").id;
        for revision in 1..=8 {
            broadcasts.publish(id, &news(revision..=revision, revision));
        }
        ended.try_recv().expect_err("eight fit");
        broadcasts.publish(id, &news(9..=9, 9));
        assert_eq!(ended.try_recv().map(|status| status.code()), Ok(tonic::Code::Cancelled));
    }
}
