//! The figures of the rows over the network, and their table and plots.

use std::time::Duration;

use hdrhistogram::Histogram;

use super::load::{Answers, Operation, Pace, Work};
use super::rows::{Row, Varies};
use crate::common::median::median;
use crate::common::meter::Metered;
use crate::report::cells::{figure, ratio, spread, whole};
use crate::report::{Axes, Heading, Report};

const HEADING: Heading = Heading {
    title: "Processes over the network",
    method: &[
        "Each row starts three new servers of each system on the loopback interface, with default \
         settings, and puts all keys. Both systems answer a put once a majority has synced it to \
         disk, and gets are linearizable. Unless a line says otherwise, quorate uses QUIC with \
         mutual TLS, and etcd uses gRPC without TLS. The other systems are idle during a turn. A \
         ratio is to the last system of its row.",
        "The rows \"sizes\" have 2,000 keys, or 200 with the largest values. In the rows \
         \"scale\", clusters of quorate with different numbers of keys, groups or nodes take \
         turns. The groups share 1,000 namespaces, and the leader of the first one forwards to \
         the others.",
        "One generator drives both systems. All clients call the leader, over at most 16 \
         connections, with one request in flight each. Keys are uniformly random. In a closed \
         loop, a client sends its next request when it has its answer. In an open loop, requests \
         are due at a fixed rate, 1,024 clients send them, and latency counts from the time at \
         which a request was due. A turn ends with its last answer.",
        "CPU time and resident memory are sums over the servers. Percentiles come from an \
         HDR histogram of each turn. The maximum and the errors cover all turns; a failed request \
         counts for neither rate nor latency.",
    ],
    columns: &[
        "row",
        "system",
        "answers/s",
        "ratio",
        "slowest to fastest turn",
        "p50 ms",
        "p99 ms",
        "p99.9 ms",
        "max ms",
        "server CPU µs each",
        "client CPU µs each",
        "server MiB",
        "other cores",
        "errors",
    ],
};

/// The percentiles of the plotted latency distributions.
const PERCENTILES: [f64; 7] = [10.0, 50.0, 75.0, 90.0, 99.0, 99.9, 100.0];

/// The turns of one system in one row.
pub(super) struct Measured {
    pub(super) name: String,
    pub(super) work: Work,
    pub(super) turns: Vec<Turn>,
}

/// The measurements of one system in one turn.
pub(super) struct Turn {
    latency_us: Histogram<u64>,
    errors: Vec<anyhow::Error>,
    /// The times of the generator and of the machine.
    metered: Metered,
    server_cpu: Duration,
    resident_bytes: u64,
}

impl Turn {
    pub(super) fn new(
        answers: Answers,
        metered: Metered,
        server_cpu: Duration,
        resident_bytes: u64,
    ) -> Self {
        let mut latency_us = Histogram::new(3).expect("the precision is valid");
        let mut errors = Vec::new();
        for answer in answers {
            match answer {
                Ok(latency) => latency_us += latency.as_micros() as u64,
                Err(error) => errors.push(error),
            }
        }
        Self { latency_us, errors, metered, server_cpu, resident_bytes }
    }

    fn rate(&self) -> f64 {
        self.latency_us.len() as f64 / self.metered.wall.as_secs_f64()
    }

    fn us_each(&self, cpu: Duration) -> f64 {
        cpu.as_secs_f64() * 1e6 / self.latency_us.len() as f64
    }

    fn other_cores(&self) -> f64 {
        Metered { process: self.metered.process + self.server_cpu, ..self.metered }.other_cores()
    }
}

impl Measured {
    pub(super) fn new(name: String, work: Work) -> Self {
        Self { name, work, turns: Vec::new() }
    }

    fn median(&self, what: impl Fn(&Turn) -> f64) -> f64 {
        median(self.turns.iter().map(what))
    }

    fn rates(&self) -> Vec<f64> {
        self.turns.iter().map(Turn::rate).collect()
    }

    fn latency_ms(&self, percentile: f64) -> f64 {
        self.median(|turn| turn.latency_us.value_at_percentile(percentile) as f64 / 1e3)
    }

    fn server_cpu_us(&self) -> f64 {
        self.median(|turn| turn.us_each(turn.server_cpu))
    }
}

/// Reports a row. The last system is the baseline of the others.
pub(super) fn report(report: &mut Report, row: &Row, systems: &[Measured]) {
    let id = &row.id;
    for (index, system) in systems.iter().enumerate() {
        let baseline = systems[index + 1..].last().map(Measured::rates);
        let max_us = system.turns.iter().map(|turn| turn.latency_us.max()).max().unwrap_or(0);
        let errors: Vec<_> = system.turns.iter().flat_map(|turn| &turn.errors).collect();
        let cells = vec![
            id.clone(),
            system.name.clone(),
            figure(system.median(Turn::rate)),
            ratio(&system.rates(), baseline.as_deref()),
            spread(&system.rates()),
            figure(system.latency_ms(50.0)),
            figure(system.latency_ms(99.0)),
            figure(system.latency_ms(99.9)),
            figure(max_us as f64 / 1e3),
            figure(system.server_cpu_us()),
            figure(system.median(|turn| turn.us_each(turn.metered.process))),
            figure(system.median(|turn| turn.resident_bytes as f64) / f64::from(1 << 20)),
            figure(system.median(Turn::other_cores)),
            errors.len().to_string(),
        ];
        report.line(&HEADING, cells);
        if let Some(first) = errors.first() {
            let (count, name) = (errors.len(), &system.name);
            report
                .problem(format!("{id}: {count} requests to {name} failed; the first: {first:#}"));
        }
    }
    match row.varies {
        Varies::Pace => systems.iter().for_each(|system| plot_pace(report, system)),
        Varies::Bytes => systems.iter().for_each(|system| plot_bytes(report, system)),
        Varies::Scale(quantity) => {
            let axes = Axes { title: "Puts: server CPU", x: quantity, y: "µs" };
            // The words of the row's name that tell it from the others with this quantity.
            let series = row
                .id
                .split(' ')
                .filter(|it| it.starts_with("clients=") || it.starts_with("leaders="));
            let series = series.collect::<Vec<_>>().join(" ");
            for system in systems.iter().rev() {
                report.point(&HEADING, axes, &series, &system.name, system.server_cpu_us());
            }
        }
    }
}

fn plot_bytes(report: &mut Report, system: &Measured) {
    let title = match system.work.operation {
        Operation::Put => "Puts by size",
        Operation::Get => "Gets by size",
    };
    let bytes = system.work.bytes as f64;
    let axes = Axes { title, x: "bytes of a value", y: "MB/s" };
    let megabytes = system.median(Turn::rate) * bytes / 1e6;
    report.point(&HEADING, axes, &system.name, &whole(bytes), megabytes);
}

fn plot_pace(report: &mut Report, system: &Measured) {
    let work = system.work;
    let mut point = |title, (x, at): (&'static str, &str), y, value| {
        report.point(&HEADING, Axes { title, x, y }, &system.name, at, value);
    };
    let title = |put, get| match work.operation {
        Operation::Put => put,
        Operation::Get => get,
    };
    let p99 = system.latency_ms(99.0);
    match work.pace {
        Pace::Closed { clients } => {
            let x = ("clients", &*whole(clients as f64));
            point(title("Puts", "Linearizable gets"), x, "answers/s", system.median(Turn::rate));
            point(title("Puts: p99", "Gets: p99"), x, "ms", p99);
            point(title("Puts: server CPU", "Gets: server CPU"), x, "µs", system.server_cpu_us());
        }
        Pace::Open { rate } => {
            let x = ("requests due per second", &*whole(rate.into()));
            point(title("Puts, open loop: p99", "Gets, open loop: p99"), x, "ms", p99);
        }
    }
    if let (Operation::Put, Pace::Open { rate: 5000 }) = (work.operation, work.pace) {
        for percentile in PERCENTILES {
            let x = ("percentile", &*percentile.to_string());
            point("5,000 puts/s, open loop: latency", x, "ms", system.latency_ms(percentile));
        }
    }
}
