//! Compares sealing a million pairs with reading them, and with hashing as many bytes.

use std::hint::black_box;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use quorate_replicator::GroupId;
use quorate_storage::{
    CheckpointMeta, CheckpointMode, CheckpointStore, CheckpointWrite, Pin, RealDisk,
};

const PAIRS: u64 = 1_000_000;
const VALUE_BYTES: usize = 100;
const CACHE_BYTES: usize = 16 << 20;

fn checkpoint(dir: &std::path::Path) -> Pin {
    let disk = Arc::new(RealDisk::new(dir));
    let (group, mode) = (GroupId::new(0), CheckpointMode::Create);
    let store = CheckpointStore::open(disk, group, mode, CACHE_BYTES).expect("the disk works");
    let empty = Bytes::new;
    let (position, own, mark) = (empty(), empty(), empty());
    let meta = CheckpointMeta { index: 1, position, own, mark, state: [1; 32], log_watermark: 0 };
    let value = Bytes::from(vec![7; VALUE_BYTES]);
    let pair = |number: u64| (Bytes::from(number.to_be_bytes().to_vec()), Some(value.clone()));
    let machine_pairs = (0..PAIRS).map(pair).collect();
    let write = CheckpointWrite { meta, machine_pairs, host_pairs: Vec::new() };
    store.write(write).expect("the disk works");
    store.pin().expect("the disk works").expect("there is one")
}

fn seals(criterion: &mut Criterion) {
    let dir = tempfile::tempdir().expect("the disk works");
    let pin = checkpoint(dir.path());
    let mut group = criterion.benchmark_group("checkpoint");
    group.throughput(Throughput::Elements(PAIRS));
    let id = format!("pairs={PAIRS} bytes={VALUE_BYTES}");
    group.bench_function(format!("seal/{id}"), |bencher| {
        bencher.iter(|| pin.seal().expect("it is whole"));
    });
    group.bench_function(format!("read/{id}"), |bencher| {
        bencher.iter(|| {
            let (mut last, mut count) = (None::<Bytes>, 0);
            loop {
                let from = last.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
                let page = pin.read_machine(from, 4096, 1 << 20).expect("it is whole");
                let Some((key, _)) = page.last() else { break };
                last = Some(key.clone());
                count += page.len() as u64;
            }
            assert_eq!(count, PAIRS);
        });
    });
    let bytes = vec![7; PAIRS as usize * (VALUE_BYTES + 8 + 16)];
    group.bench_function(format!("hash/{id}"), |bencher| {
        bencher.iter(|| black_box(blake3::hash(&bytes)));
    });
}

criterion_group! {
    name = benches;
    config = Criterion::default()
        .sample_size(10)
        .warm_up_time(Duration::from_millis(300))
        .measurement_time(Duration::from_secs(3));
    targets = seals
}
criterion_main!(benches);
