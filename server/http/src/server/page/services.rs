//! The section of the page with the numbers that services have added to the node.

use maud::{Markup, html};
use quorate::status::Measurement;

use super::text;

/// Returns one row for each metric, with the sum of its series. `measurements` are sorted by name.
pub(super) fn services(measurements: &[Measurement]) -> Markup {
    html! {
        @if !measurements.is_empty() {
            section {
                h2 { "Services" }
                table {
                    tbody {
                        @for family in measurements.chunk_by(|a, b| a.name == b.name) {
                            tr {
                                th scope="row" { (family[0].help.trim_end_matches('.')) }
                                td.number { (text::count(family.iter().map(|it| it.value).sum())) }
                            }
                        }
                    }
                }
                p.note { "Totals count from the start of this node." }
            }
        }
    }
}
