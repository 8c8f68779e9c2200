//! Forged snapshots: a wrong state, made as plausible as Byzantine validators can make it.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use quorate_driver_quorum::simulation;
use quorate_replicator::GroupId;
use quorate_storage::{
    Changes, CheckpointMode, CheckpointStore, CheckpointWrite, Disk, MemoryDisk, Pin,
};

use super::votes::Votes;

/// Larger than any checkpoint in the simulator.
const CACHE_BYTES: usize = 1 << 20;

impl Votes {
    /// Returns a forged checkpoint and the attestations of all Byzantine validators for it. The
    /// forgery has valid digests, but differs in a key, a session, or its position and log time.
    pub(crate) fn forge(&self, pin: &Pin, rng: &mut fastrand::Rng) -> (Pin, Bytes) {
        let all = |pairs: Result<Vec<(Bytes, Bytes)>, _>| -> Changes {
            let pairs = pairs.unwrap_or_default().into_iter();
            pairs.map(|(key, value)| (key, Some(value))).collect()
        };
        let mut machine_pairs = all(pin.read_machine(Bound::Unbounded, usize::MAX, usize::MAX));
        let mut host_pairs = all(pin.read_host(Bound::Unbounded, usize::MAX, usize::MAX));
        let mut meta = pin.meta().clone();
        match rng.u8(..3) {
            0 => change(&mut machine_pairs, rng),
            1 => change(&mut host_pairs, rng),
            _ => meta.position = flip(&meta.position, rng),
        }
        let mark = meta.mark.clone();
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
        let mode = CheckpointMode::Create;
        let forged = CheckpointStore::open(disk, GroupId::new(0), mode, CACHE_BYTES)
            .and_then(|store| {
                store.write(CheckpointWrite { meta, machine_pairs, host_pairs })?;
                store.pin()
            })
            .ok()
            .flatten()
            .expect("in-memory I/O cannot fail");
        let seal = forged.seal().expect("in-memory I/O cannot fail");
        let signers = self.byzantine_nodes().filter_map(|node| {
            let [validators, _] = simulation::validators_after(self.chain(), &mark)?;
            let key = self.keyring().of(node, &validators.get(node.number())?.key)?;
            Some((node.number(), key))
        });
        let signers: Vec<_> = signers.collect();
        let vouchers = simulation::vouchers(self.chain(), &mark, &seal, &signers);
        (forged, vouchers)
    }
}

/// Alters one value or removes one pair. Adds a pair if there are none.
fn change(pairs: &mut Changes, rng: &mut fastrand::Rng) {
    if pairs.is_empty() {
        return pairs.push((Bytes::from_static(b"made up"), Some(Bytes::from_static(b"made up"))));
    }
    let index = rng.usize(..pairs.len());
    match &mut pairs[index].1 {
        Some(value) if !value.is_empty() && rng.bool() => *value = flip(value, rng),
        _ => drop(pairs.remove(index)),
    }
}

fn flip(bytes: &Bytes, rng: &mut fastrand::Rng) -> Bytes {
    let mut bytes = bytes.to_vec();
    let bit = rng.usize(..bytes.len() * 8);
    bytes[bit / 8] ^= 1 << (bit % 8);
    bytes.into()
}
