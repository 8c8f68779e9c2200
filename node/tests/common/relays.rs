//! A relay between each two nodes, so that a test can disturb their datagrams.
//!
//! ```text
//! n1 --> 127.0.0.1:a (n2 for n1) ==faults of 1>2==> n2
//!    <--                        <==faults of 2>1==
//! ```
//!
//! Each node's peer table points to relays. Faults depend on a datagram's sender and receiver,
//! whichever side dialled.

#[path = "../../../transports/quic/tests/network/cluster/relay.rs"]
mod relay;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::runtime::{Builder, Runtime};

pub(crate) use self::relay::NetworkFaults;
use self::relay::{Fates, Relay};

/// The relays of a cluster, and their thread.
pub(crate) struct Relays {
    /// The relay that `from` dials to reach `to`.
    relays: BTreeMap<(u64, u64), Relay>,
    pub(crate) fates: Arc<Fates>,
    _runtime: Runtime,
}

impl Relays {
    /// Opens fault-free links from each of `from` to each of `nodes`, which are numbered from 1.
    pub(crate) fn new(seed: u64, from: impl Iterator<Item = u64>, nodes: &[SocketAddr]) -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let (mut relays, fates) = (BTreeMap::new(), Arc::default());
        for from in from {
            for (to, address) in (1..).zip(nodes).filter(|(to, _)| *to != from) {
                let relay = Relay::udp(*address, seed << 16 | from << 8 | to, Arc::clone(&fates));
                relays.insert((from, to), runtime.block_on(relay));
            }
        }
        Self { relays, fates, _runtime: runtime }
    }

    /// Returns the address that `from` dials to reach `to`.
    pub(crate) fn door(&self, from: u64, to: u64) -> SocketAddr {
        self.relays[&(from, to)].at
    }

    /// Sets the faults of the given links, and heals all other links.
    pub(crate) fn set(&self, faults: impl IntoIterator<Item = ((u64, u64), NetworkFaults)>) {
        let faults = BTreeMap::from_iter(faults);
        let of = |link| faults.get(&link).copied().unwrap_or_default();
        for (&(from, to), relay) in &self.relays {
            relay.set_faults(of((from, to)), of((to, from)));
        }
    }
}
