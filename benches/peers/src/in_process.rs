//! The rows in which all nodes run in this process.

mod openraft_cluster;
mod openraft_store;

use std::path::Path;

use anyhow::{Context, Result};
use quorate_certificate::Scheme;
use quorate_replicator::Durability;
use tokio::runtime::Runtime;

use crate::bench::Bench;
use crate::common::clients::Call;
use crate::common::cluster::{Cluster, Kind, Spec};
use crate::common::contest::{self, Entrant, Sample, Schedule};
use crate::common::keys::BYTES;
use crate::common::machine::Machine;
use crate::common::median::median;
use crate::common::raw_writer::RawWriter;
use crate::report::cells::{figure, ratio, spread};
use crate::report::{Axes, Heading, Report};

const HEADING: Heading = Heading {
    title: "In one process",
    method: &[
        "Nodes and clients run in this program, with one allocator, one build profile, and a \
         tokio worker for each core. Each client waits for its answer before its next call. The \
         state machine is a counter, or the store for propose_all. CPU time includes the clients. \
         With durability=disk an answer follows the sync of the log; with durability=memory \
         nothing is written.",
        "Raft has three nodes. quorate encodes its messages and passes them through its memory \
         transport; it also checks sessions and hashes its history. openraft calls its peers \
         directly, keeps its log in a queue, and never encodes an entry.",
        "The raw writer is one thread that writes to a preallocated file and calls fdatasync, with \
         as many bytes as the node writes for each sync. Four validators sign their votes with \
         Ed25519, and are compared with three Raft nodes of quorate.",
    ],
    columns: &[
        "row",
        "system",
        "frames or reads/s",
        "ratio",
        "slowest to fastest turn",
        "CPU µs each",
        "frames/batch",
        "other cores",
    ],
};

const RATE: Axes = Axes { title: "Raft in memory: propose", x: "in flight", y: "frames/s" };
const CPU: Axes = Axes { title: "Raft in memory: CPU time", x: "in flight", y: "µs/frame" };

/// The system of a row, and its baseline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pair {
    RaftAndOpenraft,
    LocalAlone,
    LocalAndRawWriter,
    QuorumAndRaft,
    AllAndMany,
}

/// The rows, each with its number of calls in flight.
const ROWS: [(Pair, Call, usize, Durability); 13] = {
    use Call::{All, Many, One, Read};
    use Durability::{Disk, Memory};
    [
        (Pair::RaftAndOpenraft, One, 1, Memory),
        (Pair::RaftAndOpenraft, One, 64, Memory),
        (Pair::RaftAndOpenraft, One, 1024, Memory),
        (Pair::RaftAndOpenraft, Many(64), 16, Memory),
        (Pair::RaftAndOpenraft, Read, 1, Memory),
        (Pair::RaftAndOpenraft, Read, 1024, Memory),
        (Pair::LocalAlone, One, 1, Memory),
        (Pair::AllAndMany, All(100 << 10), 1, Memory),
        (Pair::LocalAndRawWriter, One, 1, Disk),
        (Pair::LocalAndRawWriter, One, 16, Disk),
        (Pair::QuorumAndRaft, One, 1024, Memory),
        (Pair::QuorumAndRaft, Many(1000), 4, Memory),
        (Pair::QuorumAndRaft, Many(1000), 4, Disk),
    ]
};

pub(crate) fn measure(bench: &mut Bench) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_time().build()?;
    let schedule = Schedule { turns: bench.arguments.turns.get(), time: bench.arguments.time };
    for (pair, call, in_flight, durability) in ROWS {
        let (driver, kind) = match pair {
            Pair::RaftAndOpenraft => ("raft", Kind::Raft),
            Pair::LocalAlone | Pair::LocalAndRawWriter | Pair::AllAndMany => ("local", Kind::Local),
            Pair::QuorumAndRaft => ("quorum", Kind::Quorum(Scheme::Ed25519)),
        };
        let id = format!(
            "in-process {driver} {call} in_flight={in_flight} durability={durability} bytes={BYTES}"
        );
        bench.row(&id, |bench, directory| {
            let mut clusters = Vec::new();
            let mut open = |name, kind, call| {
                let machine = if pair == Pair::AllAndMany { Machine::Kv } else { Machine::Counter };
                let spec = Spec { machine, ..Spec::new(kind, durability) };
                let cluster = runtime.block_on(Cluster::open(spec, directory));
                let entrant = runtime.block_on(cluster.entrant(name, 0, in_flight, call));
                clusters.push(cluster);
                entrant
            };
            let mut own = open("quorate", kind, call);
            let baseline = match pair {
                Pair::RaftAndOpenraft => Some(openraft_cluster::entrant(&runtime, in_flight, call)),
                Pair::LocalAlone => None,
                Pair::LocalAndRawWriter => Some(raw_writer(&runtime, &mut own, directory)?),
                Pair::QuorumAndRaft => Some(open("quorate raft", Kind::Raft, call)),
                Pair::AllAndMany => Some(open("propose_many", kind, Call::Many(1024))),
            };
            let entrants = [own].into_iter().chain(baseline).collect();
            let systems = contest::measure(&runtime, schedule, entrants);
            clusters.into_iter().for_each(|cluster| runtime.block_on(cluster.close()));
            let is_plotted = pair == Pair::RaftAndOpenraft && matches!(call, Call::One);
            report(&mut bench.report, &id, &systems, is_plotted.then_some(in_flight));
            Ok(())
        })?;
    }
    Ok(())
}

/// Returns a raw writer whose writes are as large as those of `node`.
fn raw_writer(runtime: &Runtime, node: &mut Entrant, directory: &Path) -> Result<Entrant> {
    let disk = node.disk.as_ref().expect("the node is durable");
    let before = disk.counted();
    runtime.block_on(node.load.run(100));
    let written = disk.counted().since(before);
    let bytes =
        written.bytes.checked_div(written.syncs).context("the node never synced its log")?;
    let load = Box::new(RawWriter::new(directory, bytes as usize));
    Ok(Entrant { name: "raw writer", per_round: 1, load, disk: None, decided: None })
}

/// Reports a row. `plotted_at` is its position in the plots, if it has one.
fn report(
    report: &mut Report,
    id: &str,
    systems: &[(&str, Vec<Sample>)],
    plotted_at: Option<usize>,
) {
    let rates: Vec<Vec<f64>> =
        systems.iter().map(|(_, samples)| samples.iter().map(|it| it.rate).collect()).collect();
    for (index, (name, samples)) in systems.iter().enumerate() {
        let of = |what: fn(&Sample) -> f64| median(samples.iter().map(what));
        let (rate, cpu_us) = (of(|it| it.rate), of(|it| it.cpu_ns) / 1e3);
        let cells = vec![
            id.into(),
            name.to_string(),
            figure(rate),
            ratio(&rates[index], rates.get(index + 1).map(Vec::as_slice)),
            spread(&rates[index]),
            figure(cpu_us),
            figure(of(|it| it.per_batch)),
            figure(of(|it| it.others)),
        ];
        report.line(&HEADING, cells);
        if let Some(x) = plotted_at {
            report.point(&HEADING, RATE, name, &x.to_string(), rate);
            report.point(&HEADING, CPU, name, &x.to_string(), cpu_us);
        }
    }
}
