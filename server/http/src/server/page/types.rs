//! The section of the page that lists the replicated types.

use std::collections::{BTreeMap, BTreeSet};

use maud::{Markup, html};
use quorate::state::TypeStatus;

use super::text;

const COLUMNS: [&str; 5] = ["Active version", "This program", "Waits for", "Values", "Stored"];

/// Returns one row for each type, over all groups. A program without types has no such section.
pub(super) fn types(statuses: &[TypeStatus]) -> Markup {
    let mut by_name = BTreeMap::<_, Vec<_>>::new();
    for status in statuses {
        by_name.entry(&status.name).or_default().push(status);
    }
    html! {
        @if !by_name.is_empty() {
            section {
                h2 { "Types" }
                table.wide {
                    thead { tr { th { "Type" } @for column in COLUMNS { th.number { (column) } } } }
                    tbody {
                        @for (name, groups) in &by_name {
                            tr {
                                th scope="row" { (name) }
                                @for (column, cell) in COLUMNS.iter().zip(cells(groups)) {
                                    td.number data-label=(column) { (cell) }
                                }
                            }
                        }
                    }
                }
                p.note { "Sizes are those of this node's last checkpoints." }
            }
        }
    }
}

fn cells(groups: &[&TypeStatus]) -> [String; COLUMNS.len()] {
    let groups = || groups.iter();
    [
        distinct(groups().filter_map(|group| group.active_version)),
        distinct(groups().map(|group| group.program_version)),
        distinct(groups().flat_map(|group| &group.waits_for)),
        text::count(groups().map(|group| group.values).sum()),
        text::bytes(groups().map(|group| group.stored_bytes).sum()),
    ]
}

fn distinct<T: Ord + ToString>(items: impl Iterator<Item = T>) -> String {
    let texts: Vec<_> = items.collect::<BTreeSet<_>>().iter().map(T::to_string).collect();
    if texts.is_empty() { "none".into() } else { texts.join(", ") }
}
