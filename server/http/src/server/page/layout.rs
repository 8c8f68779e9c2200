//! The document around the sections of the page, and its simple sections.

use std::time::{Duration, SystemTime};

use maud::{DOCTYPE, Markup, PreEscaped, html};
use quorate::state::TypeStatus;
use quorate::status::Measurement;

use super::attention::{self, Severity};
use super::history::Recorded;
use super::links::Links;
use super::namespaces::{INSPECTED_MAX, Namespace};
use super::timeline::Kind;
use super::verdict::Verdict;
use super::{cluster, performance, services, text, types};
use crate::server::observation::Observation;

pub(super) const STYLE: &str = include_str!("style.css");

/// How often the browser loads the page again.
const REFRESH_SECONDS: u32 = 5;

/// The number of events that are shown while the page refreshes.
const EVENTS_LIVE: usize = 10;

/// The content of one response.
#[derive(Debug)]
pub(super) struct Page<'a> {
    pub(super) observed: &'a Observation,
    pub(super) recorded: &'a Recorded,
    pub(super) largest: &'a [Namespace],
    pub(super) types: &'a [TypeStatus],
    pub(super) services: &'a [Measurement],
    pub(super) links: Option<Links<'a>>,
    /// The start of a link to another route of this node.
    pub(super) base: &'a str,
    pub(super) uptime: Duration,
    pub(super) now: SystemTime,
    pub(super) is_paused: bool,
}

impl Page<'_> {
    pub(super) fn render(&self) -> Markup {
        let status = &self.observed.status;
        let Verdict { class, state, summary } = Verdict::of(self.observed);
        html! {
            (DOCTYPE)
            html lang="en" {
                head {
                    meta charset="utf-8";
                    meta name="viewport" content="width=device-width, initial-scale=1";
                    @if !self.is_paused { meta http-equiv="refresh" content=(REFRESH_SECONDS); }
                    title { (state) " · " (status.node) " · quorate" }
                    // Without an icon, browsers request one with every refresh.
                    link rel="icon" href="data:,";
                    style { (PreEscaped(STYLE)) }
                }
                body {
                    header {
                        h1 { "quorate " (status.node) " " span.badge.(class) { (state) } }
                        (self.about())
                    }
                    main {
                        p.verdict.(class) { (summary) }
                        (self.attention())
                        (cluster::nodes(self.observed, self.links))
                        (performance::plots(self.recorded, self.uptime))
                        .columns {
                            (self.events())
                            (performance::latencies(self.recorded.samples.last_minute()))
                        }
                        (cluster::groups(self.observed))
                        (types::types(self.types))
                        (services::services(self.services))
                        (self.namespaces())
                    }
                    footer.note {
                        a href={ (self.base) "metrics" } { "Metrics" } " · "
                        a href={ (self.base) "readyz" } { "Readiness" } " · "
                        a href={ (self.base) "healthz" } { "Liveness" }
                    }
                }
            }
        }
    }

    fn about(&self) -> Markup {
        let status = &self.observed.status;
        html! {
            p.note {
                "driver " (status.driver) " · durability " (status.durability)
                @if let Some(timeline) = status.timeline() { " · timeline " (timeline) }
                " · version " (status.version) " · " span.nowrap { "up for " (text::period(self.uptime)) }
            }
            p.note.refresh {
                (time_of_day(self.now)) " UTC · "
                @if self.is_paused {
                    a href="?" { "resume refreshing" }
                } @else {
                    a href="?paused" { "pause refreshing" }
                }
            }
        }
    }

    fn attention(&self) -> Markup {
        let Recorded { samples, timeline } = self.recorded;
        let found =
            attention::findings(self.observed, samples.last_minute(), timeline, self.uptime);
        html! {
            section {
                h2 { "Attention" }
                ul.findings {
                    @if found.is_empty() { li.good { strong { "Nothing needs attention." } } }
                    @for finding in &found {
                        @let class = match finding.severity {
                            Severity::Critical => "bad",
                            Severity::Warning => "warning",
                            Severity::Notice => "notice",
                        };
                        li.(class) {
                            strong { (finding.problem) }
                            p {
                                @for (position, part) in finding.advice.split('`').enumerate() {
                                    @if position % 2 == 0 { (part) } @else { code { (part) } }
                                }
                            }
                        }
                    }
                }
            }
        }
    }

    fn events(&self) -> Markup {
        let items = self.recorded.timeline.newest_first().map(|event| {
            let ago = self.uptime.saturating_sub(event.at);
            let at = self.now.checked_sub(ago).unwrap_or(self.now);
            let class = match event.kind {
                Kind::Trouble => "bad",
                Kind::Recovery => "good",
                Kind::Election => "notice",
                Kind::Notice => "plain",
            };
            html! {
                li.(class) {
                    time datetime=(humantime::format_rfc3339_seconds(at)) { (time_of_day(at)) }
                    span { (event.text) " " span.note { (text::period(ago)) " ago" } }
                }
            }
        });
        let items: Vec<_> = items.collect();
        let shown = if self.is_paused { items.len() } else { items.len().min(EVENTS_LIVE) };
        html! {
            section {
                h2 { "Elections and events" }
                ol.events { @for item in &items[..shown] { (item) } }
                @if shown < items.len() {
                    p.note { a href="?paused" { "Pause, and show " (items.len() - shown) " more" } }
                }
            }
        }
    }

    fn namespaces(&self) -> Markup {
        let Some(total) = self.observed.namespaces else { return html! {} };
        html! {
            section {
                h2 { "Largest namespaces" }
                @if !self.largest.is_empty() {
                    table {
                        thead {
                            tr { th { "Namespace" } th.number { "Size" } th.number { "Revision" } }
                        }
                        tbody {
                            @for namespace in self.largest {
                                tr {
                                    th scope="row" { bdi { (namespace.name) } }
                                    td.number { (text::bytes(namespace.bytes)) }
                                    td.number { (text::count(namespace.revision)) }
                                }
                            }
                        }
                    }
                }
                p.note {
                    (text::counted(total as u64, "namespace", "namespaces")) " in all."
                    @if total > INSPECTED_MAX {
                        " Only the first " (text::count(INSPECTED_MAX as u64))
                        " by name are compared."
                    }
                }
            }
        }
    }
}

/// Formats a time as `HH:MM:SS` in UTC.
fn time_of_day(time: SystemTime) -> String {
    let seconds = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
    format!("{:02}:{:02}:{:02}", seconds / 3600 % 24, seconds / 60 % 60, seconds % 60)
}
