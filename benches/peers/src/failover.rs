//! The benchmarks that take the leader away, and measure how long writes pause.

mod cluster;
mod writer;

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use tokio::runtime::Runtime;

use crate::bench::Bench;
use crate::common::median::{median, range};
use crate::interrupt;
use crate::report::cells::figure;
use crate::report::{Axes, Heading};
use cluster::{Api, Cluster, Kind, Loss};
use writer::Writer;

const HEADING: Heading = Heading {
    title: "Failover",
    method: &[
        "All systems have their default timeouts. A killed leader gets SIGKILL, and a silent one \
         SIGSTOP, so that its port refuses nothing. The pause lasts from the signal to the answer \
         to the first put that began after it. The leader then restarts.",
        "One client writes. A busy one waits a millisecond between two puts, and an idle one has \
         not written for two seconds. The native client knows all nodes, and is connected to the \
         leader. The etcd API is called on a survivor, and a call is repeated after 50 ms.",
    ],
    columns: &["row", "system", "median ms", "longest ms", "median as a share of etcd's"],
};

const AXES: Axes =
    Axes { title: "Puts across the last kill", x: "ms after the kill", y: "puts so far" };

/// The plot has a point for each of these steps, of which the first few precede the kill.
const PLOT_STEP_MS: i32 = 100;
const PLOT_STEPS: std::ops::RangeInclusive<i32> = -1..=14;

/// After this time without a write, a group of quorate sleeps.
const IDLE_TIME: Duration = Duration::from_secs(2);

/// How long a busy client writes before the loss.
const BUSY_TIME: Duration = Duration::from_millis(200);

struct Measured {
    name: String,
    cluster: Cluster,
    pauses_ms: Vec<f64>,
}

pub(crate) fn measure(bench: &mut Bench) -> Result<()> {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    for loss in [Loss::Killed, Loss::Silent] {
        for (load, is_busy) in [("busy", true), ("idle", false)] {
            let id = format!("failover leader={loss} load={load}");
            bench.row(&id, |bench, directory| {
                measure_row(bench, &runtime, (&id, loss, is_busy), directory)
            })?;
        }
    }
    Ok(())
}

fn measure_row(
    bench: &mut Bench,
    runtime: &Runtime,
    (id, loss, is_busy): (&str, Loss, bool),
    directory: &Path,
) -> Result<()> {
    let mut systems = start(bench, directory)?;
    for turns_left in (0..bench.arguments.kills.get()).rev() {
        let prepared = systems.iter_mut().map(|it| it.cluster.connect(runtime));
        let prepared: Vec<_> = prepared.collect::<Result<_>>()?;
        // The nodes of all systems use this time to settle after their restart, too.
        std::thread::sleep(IDLE_TIME);
        for (system, (leader, connection)) in systems.iter_mut().zip(prepared) {
            interrupt::check()?;
            let mut writer = Writer::new(runtime, connection, system.cluster.api());
            if is_busy {
                writer.start();
                std::thread::sleep(BUSY_TIME);
            }
            let lost_at = system.cluster.lose(leader, loss)?;
            writer.start();
            system.pauses_ms.push(writer.pause_after(lost_at)?.as_secs_f64() * 1000.0);
            for step in PLOT_STEPS.filter(|_| turns_left == 0 && is_busy && loss == Loss::Killed) {
                let ms = step * PLOT_STEP_MS;
                let puts = writer.puts_until(lost_at, ms) as f64;
                bench.report.point(&HEADING, AXES, &system.name, &ms.to_string(), puts);
            }
            drop(writer);
            system.cluster.restart(leader)?;
        }
    }
    let median_of = |system: &Measured| median(system.pauses_ms.iter().copied());
    let etcd = systems.iter().find(|it| it.name == "etcd").map_or(f64::NAN, median_of);
    for system in &systems {
        let (median, (_, longest)) = (median_of(system), range(system.pauses_ms.iter().copied()));
        let figures = [median, longest, median / etcd].map(figure);
        bench
            .report
            .line(&HEADING, [id.into(), system.name.clone()].into_iter().chain(figures).collect());
    }
    Ok(())
}

fn start(bench: &mut Bench, directory: &Path) -> Result<Vec<Measured>> {
    let quorate = |driver, transport, api| Kind::Quorate { driver, transport, api };
    let kinds = [
        ("QUIC, native", quorate("raft", "quic", Api::Native)),
        ("QUIC, etcd API", quorate("raft", "quic", Api::Etcd)),
        ("TCP, native", quorate("raft", "tcp", Api::Native)),
        ("TCP, etcd API", quorate("raft", "tcp", Api::Etcd)),
        ("quorum, QUIC, etcd API", quorate("quorum", "quic", Api::Etcd)),
    ];
    let mut programs = vec![(String::new(), bench.programs.quorate()?)];
    let compared = bench.programs.compared.iter().map(|it| &it.path);
    programs.extend(compared.map(|path| (format!(" ({})", path.display()), path.clone())));
    let of_quorate = programs.iter().flat_map(|(suffix, program)| {
        kinds.map(|(name, kind)| (format!("{name}{suffix}"), program.clone(), kind))
    });
    let etcd = bench.programs.etcd.iter().map(|it| ("etcd".into(), it.path.clone(), Kind::Etcd));
    let start = |(number, (name, program, kind)): (usize, (String, std::path::PathBuf, Kind))| {
        let cluster = Cluster::start(&program, &directory.join(number.to_string()), kind)?;
        Ok(Measured { name, cluster, pauses_ms: Vec::new() })
    };
    of_quorate.chain(etcd).enumerate().map(start).collect()
}
