//! How members are connected to the store of the continuous backup, and what its oracles are told of them.

use std::{path::Path, sync::Arc};

use kontiki::storage::Disk as _;

use super::{DATA, Slot, World};
use crate::{
    base::units::Address,
    cluster::{
        backend::{Archiving, SimBackend},
        bucket::Bucket,
    },
    drivers::host::Host,
};

impl<H: Host> World<H> {
    /// Whoever starts from now on backs up to `bucket`.
    pub(crate) fn back_up_to(&self, bucket: Bucket<H>) {
        self.lock().bucket = Some(bucket);
    }

    pub(crate) fn bucket(&self) -> Option<Bucket<H>> {
        self.lock().bucket.clone()
    }

    /// Gives the tables of a member that starts now their part in the backup.
    pub(super) fn archiving(
        bucket: Option<Bucket<H>>,
        address: Address,
        slot: &Slot<H>,
        backend: SimBackend,
    ) -> SimBackend {
        let Some(bucket) = bucket else { return backend };
        let lose = move |bucket: &Bucket<H>, index: Option<u64>| {
            let mut notes = bucket.notes();
            let index = index.unwrap_or(notes.truth.applied());
            notes.lost.entry(address).and_modify(|lost| *lost = index.max(*lost)).or_insert(index);
        };
        // A segment's name ends in the first index that it can hold.
        let segments = slot.disk.fork().list(&Path::new(DATA).join("member/wal")).unwrap_or_default();
        let first =
            |name: &String| u64::from_str_radix(name.strip_suffix(".wal")?.split_once('-')?.1, 16).ok();
        lose(&bucket, segments.iter().find_map(first).or(Some(0)).filter(|_| !slot.excused));
        let (archive, replaced) = (bucket.archive(address), bucket.clone());
        backend.archiving(Archiving {
            archive,
            took: Arc::new(move |tables, batch, index| bucket.took(tables, batch, index)),
            replaced: Arc::new(move || lose(&replaced, None)),
        })
    }
}
