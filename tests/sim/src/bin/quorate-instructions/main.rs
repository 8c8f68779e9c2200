//! `quorate-instructions`: small, deterministic workloads for `.ci/instructions`.
//!
//! Each workload runs host cores with the key-value store on one thread. Callgrind counts the
//! instructions inside [`counted`], and the program prints the number of operations to divide by.

mod cores;

use clap::{Parser, ValueEnum};
use quorate_driver_local::{Local, LocalConfig};
use quorate_driver_raft::{RaftConfig, RaftDriver};
use quorate_replicator::{Frame, FrameId, SessionId, ShardKey};
use quorate_shard::kv::Op;

use cores::Cores;

/// The allocator of `quorate`. Unlike that of the system, it is the same on every machine.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The number of keys in the store. The workloads overwrite them.
const KEYS: u64 = 1000;

/// The size of a value, and that in the workload `large`.
const VALUE_BYTES: usize = 64;
const LARGE_VALUE_BYTES: usize = 16 << 10;

/// Runs a workload, and prints its number of operations.
#[derive(Debug, Parser)]
struct Arguments {
    driver: Driver,
    workload: Workload,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Driver {
    /// One core.
    Local,
    /// Three cores.
    Raft,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Workload {
    /// A turn of each core without any input.
    Idle,
    /// A put that has a round to itself.
    Put,
    /// A put in a round of 1,000.
    Frame,
    /// A put of 16 KiB in a round of 16.
    Large,
}

fn main() {
    let Arguments { driver, workload } = Arguments::parse();
    let mut cores = match driver {
        Driver::Local => Cores::open(&Local, &LocalConfig::default(), 1),
        Driver::Raft => Cores::open(&RaftDriver, &RaftConfig::default(), 3),
    };
    let mut client = Client::open(&mut cores);
    cores.decide(client.puts(KEYS, VALUE_BYTES));
    cores.catch_up();
    let (rounds, frames, bytes) = match workload {
        Workload::Idle => (1000, 0, 0),
        Workload::Put => (1000, 1, VALUE_BYTES),
        Workload::Frame => (10, 1000, VALUE_BYTES),
        Workload::Large => (10, 16, LARGE_VALUE_BYTES),
    };
    counted(&mut cores, (0..rounds).map(|_| client.puts(frames, bytes)).collect());
    println!("{}", rounds * frames.max(1));
}

/// Decides the frames of each round. `.ci/instructions` finds this function by its name.
#[inline(never)]
fn counted(cores: &mut Cores, rounds: Vec<Vec<Frame>>) {
    for frames in rounds {
        cores.decide(frames);
    }
    cores.catch_up();
}

/// Numbers the frames of one session.
#[derive(Debug)]
struct Client {
    shard: ShardKey,
    session: SessionId,
    serial: u64,
}

impl Client {
    fn open(cores: &mut Cores) -> Self {
        let shard = ShardKey::new("org", "ns").expect("the shard key is valid");
        let session = SessionId::new([1; 16]);
        cores.decide(vec![Frame::open_session(session, shard.clone())]);
        Self { shard, session, serial: 1 }
    }

    /// Returns the next `count` puts of `bytes` each, which settle all earlier ones.
    fn puts(&mut self, count: u64, bytes: usize) -> Vec<Frame> {
        let (settled, value) = (self.serial, vec![7; bytes]);
        self.serial += count;
        let put = |serial| {
            let id = FrameId { session: self.session, serial };
            let key = format!("{:012}", serial % KEYS);
            let payload = Op::put(key.as_bytes(), &value).encode();
            Frame { settled, ..Frame::new(id, self.shard.clone(), payload) }
        };
        (settled..self.serial).map(put).collect()
    }
}
