//! Measures the file of a checkpoint store, which holds key-value *pairs*.
//!
//! The *reserve* is free disk space that writes must leave, so that a snapshot can still be
//! received.

use std::io;
use std::sync::atomic::Ordering::Relaxed;

use super::space::{CheckpointSpace, Measured};
use super::tables::{HOST, MACHINE, growth_of};
use super::{CheckpointError, CheckpointStore, SortedChanges};
use crate::OpenMode;

impl CheckpointStore {
    /// Returns the last known size of the file. It does not use the disk.
    pub fn space(&self) -> CheckpointSpace {
        let Measured { file_bytes, tree_bytes, unwritten_bytes, .. } = *self.measured.lock();
        let is_disk_full = self.first_error.is_disk_full.load(Relaxed);
        let unwritten_bytes = if is_disk_full { unwritten_bytes } else { 0 };
        let is_pinned = self.pins.any();
        CheckpointSpace { file_bytes, tree_bytes, is_pinned, is_disk_full, unwritten_bytes }
    }

    /// Like [`space`](Self::space), but first measures a file that is being written. A new file
    /// that a write is building counts, too.
    pub fn measure(&self) -> CheckpointSpace {
        if !self.writer.is_locked() {
            return self.space();
        }
        self.measure_file();
        let mut space = self.space();
        space.file_bytes += self.allocated_bytes(&self.paths.new).unwrap_or(0);
        space
    }

    /// Counts the pages of the newest checkpoint, unless they are known. This reads all of them.
    ///
    /// # Errors
    ///
    /// [`CheckpointError::Faulted`] if the file cannot be read.
    pub fn count_pages(&self) -> Result<(), CheckpointError> {
        if self.measured.lock().is_stale
            && let Some(pin) = self.pin()?
        {
            let tree_bytes = pin.tree_bytes()?;
            let measured = &mut *self.measured.lock();
            (measured.tree_bytes, measured.grown_bytes, measured.is_stale) = (tree_bytes, 0, false);
        }
        Ok(())
    }

    /// Records the size of a file that was just checked, or `is_written`. A check reads only the
    /// pages in use, whereas a write in several commits also leaves some that are free.
    pub(super) fn measure_new_file(&self, is_written: bool) {
        let sums = self.current.lock().database.as_ref().map(|it| it.sums());
        let Some(sums) = sums else { return };
        self.measure_file();
        let measured = &mut *self.measured.lock();
        (measured.tree_bytes, measured.grown_bytes) = (sums.touched_bytes(), 0);
        measured.is_stale = is_written;
    }

    pub(super) fn measure_after_write(&self) {
        self.measure_file();
        self.measured.lock().is_stale = true;
    }

    /// Records the growth of a write that has hit a full disk. The last figure stays if the file
    /// cannot be read now.
    pub(super) fn measure_unwritten(&self, [(_, machine), (_, host)]: &SortedChanges<'_>) {
        let Some(database) = self.current.lock().database.clone() else { return };
        if let Ok(bytes) = growth_of(&database, [(MACHINE, machine), (HOST, host)]) {
            self.measured.lock().unwritten_bytes = bytes;
        }
    }

    /// Sets whether a write that enlarges the file must leave enough free space for a snapshot a
    /// third the size of the state. Writes that only shrink the state are exempt. By default, no
    /// reserve is required.
    pub fn require_reserve(&self, is_required: bool) {
        self.needs_reserve.store(is_required, Relaxed);
    }

    /// Fails with a disk-full error if writing `changes` would leave too little space to receive a
    /// snapshot later. That space is the *reserve*, and is kept only after `require_reserve(true)`.
    pub(super) fn check_reserve(&self, changes: &SortedChanges<'_>) -> Result<(), CheckpointError> {
        // There is nothing to check if no reserve is required, or the free space is unknown.
        let Some(free) = self.needs_reserve.load(Relaxed).then(|| self.free_bytes()).flatten()
        else {
            return Ok(());
        };
        // The *growth* is the number of bytes that the write adds to the stored key-value pairs.
        // Computing it reads each changed pair, so try a cheap upper bound first.
        let pairs = changes.iter().flat_map(|(_, changes)| changes);
        let sizes = pairs.map(|(key, value)| key.len() + value.as_ref().map_or(0, |it| it.len()));
        let growth_max = sizes.sum::<usize>() as u64;
        if self.space().reserve_bytes(growth_max) <= free {
            return Ok(());
        }
        // `measure_unwritten` stores the exact growth in `unwritten_bytes`. If there is no file to
        // measure against yet, the upper bound remains the estimate.
        self.measured.lock().unwritten_bytes = growth_max;
        self.measure_unwritten(changes);
        let growth = self.measured.lock().unwritten_bytes;
        // A write that deletes pairs of the state machine and grows nothing may use the reserve.
        // Otherwise a user could never free space.
        let [(_, machine), _] = changes;
        let frees = growth == 0 && machine.iter().any(|(_, value)| value.is_none());
        if !frees && self.space().reserve_bytes(growth) > free {
            let full = redb::Error::Io(io::ErrorKind::StorageFull.into());
            return Err(self.first_error.fault("write a checkpoint", full));
        }
        Ok(())
    }

    /// Adds `bytes` to the running total of how much the pairs have grown. It is negative if they
    /// shrank.
    pub(super) fn record_growth(&self, bytes: i64) {
        self.measured.lock().grown_bytes += bytes;
    }

    /// Estimates the size of the tree, without counting its pages.
    pub(super) fn estimated_tree_bytes(&self) -> u64 {
        let Measured { tree_bytes, grown_bytes, .. } = *self.measured.lock();
        tree_bytes.saturating_add_signed(grown_bytes)
    }

    fn measure_file(&self) {
        // The last size stays if the file cannot be opened now.
        if let Ok(bytes) = self.allocated_bytes(&self.paths.file) {
            self.measured.lock().file_bytes = bytes;
        }
    }

    fn allocated_bytes(&self, path: &str) -> io::Result<u64> {
        self.disk.open(path, OpenMode::Read)?.allocated_bytes()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use quorate_replicator::GroupId;

    use super::*;
    use crate::{CheckpointMeta, CheckpointMode, CheckpointWrite, Keep, SimDisk};

    fn open(disk: &SimDisk) -> CheckpointStore {
        let (disk, mode) = (Arc::new(disk.clone()), CheckpointMode::Create);
        CheckpointStore::open(disk, GroupId::new(0), mode, 1 << 20).unwrap()
    }

    /// Writes these keys, and counts the pages.
    fn write(store: &CheckpointStore, keys: impl Iterator<Item = u64>, value_bytes: usize) {
        try_write(store, keys, value_bytes).unwrap();
        store.count_pages().unwrap();
    }

    /// Deletes the keys if `value_bytes` is 0.
    fn try_write(
        store: &CheckpointStore,
        keys: impl Iterator<Item = u64>,
        value_bytes: usize,
    ) -> Result<(), CheckpointError> {
        let value = (value_bytes > 0).then(|| Bytes::from(vec![7; value_bytes]));
        let pair = |key: u64| (Bytes::copy_from_slice(&key.to_be_bytes()), value.clone());
        let index = store.latest().map_or(1, |it| it.index + 1);
        let meta = CheckpointMeta {
            index,
            position: Bytes::new(),
            own: Bytes::new(),
            mark: Bytes::new(),
            state: [0; 32],
            log_watermark: 0,
        };
        let (machine_pairs, host_pairs) = (keys.map(pair).collect(), Vec::new());
        store.write(CheckpointWrite { meta, machine_pairs, host_pairs })
    }

    #[test]
    fn write_that_does_not_fit_names_the_room_that_lets_it_through() {
        let cases = [0, 1000].into_iter().flat_map(|old| [(old, 0), (old, 500), (old, 1000)]);
        for ((old_keys, first), rewrites) in cases.flat_map(|it| [(it, false), (it, true)]) {
            let case = format!("{old_keys} keys, then from {first}, rewrites: {rewrites}");
            let (disk, keys) = (SimDisk::new(1), first..first + 1000);
            let store = open(&disk);
            store.allow_rewrites(rewrites);
            if old_keys > 0 {
                write(&store, 0..old_keys, 100);
            }
            disk.set_capacity(Some(disk.used() + (2 << 20)));
            let failed = try_write(&store, keys.clone(), 9000);
            assert!(matches!(failed, Err(CheckpointError::NoRoom { .. })), "{case}");

            let (space, replaced) = (store.space(), old_keys.saturating_sub(first));
            assert_eq!(space.unwritten_bytes, 1000 * 9008 - replaced * 108, "{case}");
            disk.set_capacity(Some(space.peak_bytes(space.unwritten_bytes)));
            write(&store, keys, 9000);
            assert_eq!(store.space().unwritten_bytes, 0, "{case}");
        }
    }

    #[test]
    fn closing_touches_no_file_and_loses_nothing() {
        let disk = SimDisk::new(1);
        for index in 1..=2 {
            let store = open(&disk);
            write(&store, 0..100, 100);
            let ops = disk.ops();
            drop(store);
            assert_eq!(disk.ops(), ops);
            assert_eq!(open(&disk.fork(Keep::None)).latest().unwrap().index, index);
        }
    }

    #[test]
    fn required_reserve_refuses_a_write_that_would_take_it() {
        for rewrites in [false, true] {
            let disk = SimDisk::new(1);
            disk.set_volume(4 << 20);
            let store = open(&disk);
            store.allow_rewrites(rewrites);
            write(&store, 0..1000, 1000);
            store.require_reserve(true);
            let (used, failed) = (disk.used(), try_write(&store, 1000..2000, 1000));
            assert!(matches!(failed, Err(CheckpointError::NoRoom { .. })) && disk.used() == used);
            write(&store, 0..500, 1000);
            store.require_reserve(false);
            write(&store, 1000..2000, 1000);
        }
    }

    #[test]
    fn required_reserve_refuses_an_overwrite_but_no_delete() {
        let disk = SimDisk::new(1);
        let store = open(&disk);
        write(&store, 0..1000, 1000);
        disk.set_volume(disk.used() + store.space().tree_bytes);
        store.require_reserve(true);
        assert!(matches!(try_write(&store, 0..100, 1000), Err(CheckpointError::NoRoom { .. })));
        write(&store, 0..100, 0);
    }

    /// An import leaves full pages, which later keys split.
    #[test]
    fn file_stays_within_the_estimate_whatever_the_values_and_their_order() {
        for (value_bytes, every) in [100, 1000, 1400, 2100, 3000, 4200, 9000]
            .into_iter()
            .flat_map(|bytes| [1, 4, 16].map(|every| (bytes, every)))
        {
            let (disk, count) = (SimDisk::new(1), 1_000_000 / value_bytes as u64);
            let imported = Vec::from_iter((0..count).map(|key| 2 * key));
            let between = Vec::from_iter((0..count).step_by(every).map(|key| 2 * key + 1));
            let all = [&imported[..], &between].concat();
            let steps = [(&imported, count), (&all, between.len() as u64), (&all, 0), (&all, 0)];
            for (step, (keys, added)) in steps.into_iter().enumerate() {
                let store = open(&disk);
                let peak = store.space().peak_bytes(added * (value_bytes as u64 + 8));
                write(&store, keys.iter().copied(), value_bytes);
                let file = store.space().file_bytes;
                let case = format!("{value_bytes} bytes, every {every}, step {step}");
                assert!(file <= peak, "{case}: {file} bytes, not {peak}");
                assert!(added > 0 || peak <= file + file / 3, "{case}: {file} bytes, not {peak}");
            }
        }
    }

    #[test]
    fn installed_snapshot_counts_as_after_a_restart() {
        let disk = SimDisk::new(1);
        let store = open(&disk);
        write(&store, 0..1, 1);
        let mut stage = store.stage().unwrap();
        for key in 0..20_u8 {
            let pair = (Bytes::from(vec![key]), Some(Bytes::from(vec![7; 1000])));
            stage.put(vec![pair], Vec::new()).unwrap();
        }
        let (meta, summary) = (store.latest().unwrap(), stage.summary());
        store.install(stage.finish(CheckpointMeta { index: 9, ..meta }, summary).unwrap()).unwrap();
        store.count_pages().unwrap();
        let installed = store.space().tree_bytes;
        drop(store);
        let restarted = open(&disk).space().tree_bytes;
        assert!(installed <= restarted, "{installed} bytes, not {restarted}");
    }

    #[test]
    fn scrub_whose_pin_is_revoked_finds_no_damage() {
        let store = open(&SimDisk::new(1));
        write(&store, 0..1000, 1000);
        let mut scan = store.scan().unwrap().unwrap();
        for value_bytes in [900, 800, 700] {
            write(&store, 0..1000, value_bytes);
            store.revoke_older_pins();
        }
        assert!(matches!(scan.step(), Err(CheckpointError::Revoked)));
        assert!(store.damage().is_none());
    }

    #[test]
    fn file_stops_growing_when_its_older_pins_are_revoked() {
        let store = open(&SimDisk::new(1));
        write(&store, 0..1000, 1000);
        let old = store.pin().unwrap().unwrap();
        write(&store, 0..1000, 1000);
        let (space, newest) = (store.space(), store.pin().unwrap().unwrap());
        assert!(space.is_pinned && space.pinned_peak_bytes(0) > space.peak_bytes(0));

        store.revoke_older_pins();
        write(&store, 0..1000, 1000);
        assert!(store.space().file_bytes <= space.peak_bytes(0));
        assert!(matches!(old.seal(), Err(CheckpointError::Revoked)));
        newest.seal().unwrap();
        drop(newest);
        assert!(!store.space().is_pinned);
    }
}
