//! The rows over the network, and the clusters that take turns in each.

use super::load::{Operation, Pace, Work};
use crate::common::cluster::NODES;
use crate::common::keys::BYTES;
use crate::report::cells::whole;

/// The numbers of clients in a closed loop.
const CLIENTS: [usize; 5] = [1, 16, 64, 256, 1024];

/// The requests per second in an open loop.
const RATES: [u32; 3] = [1000, 5000, 20_000];

/// The bytes of a value, with the clients and the keys of its rows.
const SIZES: [(usize, usize, u64); 5] = [
    (BYTES, 64, 2000),
    (1 << 10, 64, 2000),
    (4 << 10, 64, 2000),
    (16 << 10, 64, 2000),
    (256 << 10, 16, 200),
];

/// The namespaces of the row that compares numbers of groups. They spread over all groups.
const NAMESPACES: u64 = 1000;

#[derive(Debug)]
pub(super) struct Row {
    pub(super) id: String,
    pub(super) varies: Varies,
    /// The last setup is the baseline of the others.
    pub(super) setups: Vec<Setup>,
}

/// What the plot of a row has on its horizontal axis.
#[derive(Clone, Copy, Debug)]
pub(super) enum Varies {
    Pace,
    Bytes,
    /// The named quantity, which differs between the setups of the row.
    Scale(&'static str),
}

/// A cluster and its load.
#[derive(Clone, Debug)]
pub(super) struct Setup {
    pub(super) name: String,
    pub(super) system: System,
    pub(super) work: Work,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum System {
    Quorate(Cluster),
    Etcd { has_tls: bool },
}

/// The shape of a cluster of quorate.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cluster {
    pub(super) transport: &'static str,
    pub(super) nodes: u64,
    pub(super) groups: u64,
    pub(super) namespaces: u64,
    pub(super) are_leaders_together: bool,
}

const USUAL: Cluster = Cluster {
    transport: "quic",
    nodes: NODES,
    groups: 1,
    namespaces: 1,
    are_leaders_together: false,
};

/// Returns all rows. `keys` is the number of keys wherever a row does not choose its own.
pub(super) fn all(keys: u64) -> Vec<Row> {
    paces(keys).chain(sizes()).chain(scales(keys)).collect()
}

fn paces(keys: u64) -> impl Iterator<Item = Row> {
    let closed = CLIENTS.map(|clients| Pace::Closed { clients }).to_vec();
    let open = RATES.map(|rate| Pace::Open { rate }).to_vec();
    let systems = [("quorate", System::Quorate(USUAL)), ("etcd", System::Etcd { has_tls: false })];
    let mut rows = Vec::new();
    for paces in [closed, open] {
        for operation in [Operation::Put, Operation::Get] {
            for &pace in &paces {
                let work = Work { operation, pace, keys, bytes: BYTES };
                let id = format!("network {operation} {pace} durability=disk bytes={BYTES}");
                rows.push(Row { id, varies: Varies::Pace, setups: setups(&systems, work) });
            }
        }
    }
    rows.into_iter()
}

fn sizes() -> impl Iterator<Item = Row> {
    let systems = [
        ("quorate", System::Quorate(USUAL)),
        ("quorate, TCP", System::Quorate(Cluster { transport: "tcp", ..USUAL })),
        ("etcd, TLS", System::Etcd { has_tls: true }),
        ("etcd", System::Etcd { has_tls: false }),
    ];
    [Operation::Put, Operation::Get].into_iter().flat_map(move |operation| {
        SIZES.map(|(bytes, clients, keys)| {
            let work = Work { operation, pace: Pace::Closed { clients }, keys, bytes };
            let id = format!("sizes {operation} {} bytes={bytes}", work.pace);
            Row { id, varies: Varies::Bytes, setups: setups(&systems, work) }
        })
    })
}

fn scales(keys: u64) -> Vec<Row> {
    let work = |clients| Work {
        operation: Operation::Put,
        pace: Pace::Closed { clients },
        keys,
        bytes: BYTES,
    };
    let row = |quantity, counts: [u64; 3], vary: &dyn Fn(u64) -> (Cluster, Work)| {
        let setup = |count: u64| {
            let (cluster, work) = vary(count);
            Setup { name: whole(count as f64), system: System::Quorate(cluster), work }
        };
        let (Cluster { are_leaders_together, .. }, Work { pace, .. }) = vary(1);
        let leaders = if are_leaders_together { " leaders=together" } else { "" };
        let id = format!("scale {quantity} put {pace} bytes={BYTES}{leaders}");
        Row { id, varies: Varies::Scale(quantity), setups: counts.map(setup).into() }
    };
    let mut rows = vec![
        row("keys", [100 * keys, 10 * keys, keys], &|keys| (USUAL, Work { keys, ..work(64) })),
        row("nodes", [7, 5, 3], &|nodes| (Cluster { nodes, ..USUAL }, work(64))),
    ];
    for (clients, are_leaders_together) in [(64, false), (64, true), (1024, false), (1024, true)] {
        let spread = Cluster { namespaces: NAMESPACES, are_leaders_together, ..USUAL };
        rows.push(row("groups", [100, 10, 1], &|groups| {
            (Cluster { groups, ..spread }, work(clients))
        }));
    }
    rows
}

fn setups(systems: &[(&str, System)], work: Work) -> Vec<Setup> {
    systems.iter().map(|&(name, system)| Setup { name: name.into(), system, work }).collect()
}
