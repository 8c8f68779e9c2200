//! The section of the page with plots and latencies.

use std::time::Duration;

use maud::{Markup, html};
use quorate::Metrics;
use quorate::status::Histogram;

use super::history::Recorded;
use super::plot::{Plot, Scale, Series, TimeAxis};
use super::samples::{Interval, KEPT, Samples};
use super::text;
use super::timeline::Kind;

type Selector = fn(&Metrics) -> &Histogram;

/// The rows of the latency table: name, explanation, and source.
const LATENCIES: [(&str, &str, Selector); 8] = [
    ("write", "from proposal to answer", |it| &it.proposals),
    ("inbox", "waiting for a round", |it| &it.stages.inbox),
    ("batch", "waiting for the next batch", |it| &it.stages.batch),
    ("commit", "replication and flush, as the proposer", |it| &it.stages.commit),
    ("forward", "through the proposer and back", |it| &it.stages.forward),
    ("apply", "in the state machine", |it| &it.stages.apply),
    ("read", "confirming that the state is fresh", |it| &it.reads),
    ("flush", "one block of the log", |it| &it.log_flushes),
];

pub(super) fn plots(recorded: &Recorded, uptime: Duration) -> Markup {
    let elections = recorded.timeline.newest_first().filter(|event| event.kind == Kind::Election);
    // A young node's few samples would crowd into a corner of the whole period.
    let minutes = uptime.as_secs() / 60 + 1;
    let axis = TimeAxis {
        end: uptime,
        length: Duration::from_secs(60 * minutes).min(KEPT),
        elections: elections.map(|event| event.at).collect(),
    };
    let samples = &recorded.samples;
    let plots = [
        Plot {
            title: "Throughput",
            series: vec![
                series(samples, "frames", |step| Some(step.per_second(|it| it.frames))),
                series(samples, "batches", |step| Some(step.per_second(|it| it.batches))),
            ],
            format: |rate| format!("{}/s", text::rounded(rate)),
            scale: Scale::Linear { top_min: 2.0 },
            if_empty: "no samples yet",
        },
        latency(samples, "Write latency", |it| &it.proposals, "no client wrote through this node"),
        latency(samples, "Log flush", |it| &it.log_flushes, "nothing was flushed"),
        Plot {
            title: "Largest lag",
            series: vec![series(samples, "batches", |step| Some(step.last.lag as f64))],
            format: text::rounded,
            scale: Scale::Linear { top_min: 10.0 },
            if_empty: "no samples yet",
        },
    ];
    html! {
        section {
            h2 { "Last minutes" }
            .plots { @for plot in &plots { (plot.render(&axis)) } }
            @if axis.elections.iter().any(|at| *at + axis.length >= uptime) {
                p.note { "A dashed vertical line marks an election." }
            }
        }
    }
}

fn series(
    samples: &Samples,
    name: &'static str,
    value: impl Fn(Interval<'_>) -> Option<f64>,
) -> Series {
    Series { name, points: samples.steps().map(|step| (step.last.at, value(step))).collect() }
}

fn latency(samples: &Samples, title: &'static str, of: Selector, if_empty: &'static str) -> Plot {
    let quantile = |name, share| series(samples, name, |step| step.quantile(of, share));
    let series = vec![quantile("median", 0.5), quantile("p99", 0.99)];
    Plot { title, series, format: text::latency, scale: Scale::Logarithmic, if_empty }
}

pub(super) fn latencies(last_minute: Option<Interval<'_>>) -> Markup {
    let quantile = |of, share| {
        let seconds = last_minute.and_then(|minute| minute.quantile(of, share));
        seconds.map_or_else(|| "–".into(), text::latency)
    };
    html! {
        section {
            h2 { "Latency in the last minute" }
            table {
                thead { tr { th { "Stage" } th.number { "Median" } th.number { "p99" } } }
                tbody {
                    @for (name, explanation, of) in LATENCIES {
                        tr {
                            th scope="row" { (name) " " span.note { (explanation) } }
                            td.number { (quantile(of, 0.5)) }
                            td.number { (quantile(of, 0.99)) }
                        }
                    }
                }
            }
        }
    }
}
