//! The sections of the page that list nodes and groups.

use std::collections::BTreeSet;

use maud::{Markup, html};
use quorate::status::GroupStatus;
use quorate::{Health, NodeId};

use super::links::Links;
use super::text;
use crate::server::observation::{Observation, apply_lag};

/// The number of groups that the page lists. A node may have thousands.
const GROUPS_LISTED: usize = 16;

/// The number of different notes that the page shows for one node.
const NOTES_LISTED: usize = 3;

pub(super) fn nodes(observed: &Observation, links: Option<Links<'_>>) -> Markup {
    let mut nodes: BTreeSet<_> = observed.members().into_iter().collect();
    nodes.insert(observed.status.node);
    html! {
        section {
            h2 { "Nodes, as " (observed.status.node) " sees them" }
            ul.nodes { @for member in nodes { (node(observed, member, links)) } }
        }
    }
}

fn node(observed: &Observation, node: NodeId, links: Option<Links<'_>>) -> Markup {
    let Observation { status, network, .. } = observed;
    let is_local = node == status.node;
    let (class, state) = match is_local {
        true if status.health == Health::Ready => ("good", "ready"),
        true => ("bad", "not ready"),
        false if observed.is_alive(node) => ("good", "responds"),
        false => ("bad", "silent"),
    };
    let link = network.iter().flat_map(|network| &network.peers).find(|link| link.node == node);
    let url = links.zip(link).and_then(|(links, link)| links.url(&link.address));
    let views = status.groups.iter().flat_map(|group| &group.peers);
    let notes = views.filter(|peer| peer.node == node && !peer.note.is_empty());
    let notes: BTreeSet<_> = notes.map(|peer| &peer.note).collect();
    html! {
        li.local[is_local] {
            h3 {
                @if let Some(url) = url { a href=(url) { (node) } } @else { (node) }
                " " span.role { (role(observed, node)) }
                " " span.badge.(class) { (state) }
            }
            dl {
                @if let Some(link) = link {
                    dt { "address" } dd { (link.address) }
                    @if let Some(round_trip) = link.round_trip {
                        dt { "round trip" } dd { (text::latency(round_trip.as_secs_f64())) }
                    }
                }
                @if is_local && let Some(network) = network {
                    dt { "listens on" } dd { (network.listens_on) }
                    dt { "clients" } dd { (network.clients.len()) }
                }
                dt { "lag" }
                @match observed.lag_of(node) {
                    Some(lag) => dd { (text::counted(lag, "batch", "batches")) },
                    None => dd.note { "unknown" },
                }
            }
            @for note in notes.into_iter().take(NOTES_LISTED) { p.note { (note) } }
        }
    }
}

/// Describes the role of a member over all groups.
fn role(observed: &Observation, node: NodeId) -> String {
    let groups = &observed.status.groups;
    let led = groups.iter().filter(|group| group.leader == Some(node)).count();
    let votes = groups.iter().any(|group| group.members.contains(&node));
    match led {
        _ if !votes && groups.iter().any(|it| it.learners.contains(&node)) => "learner".into(),
        _ if !votes => "not a voter".into(),
        _ if observed.proposers_rotate() => "validator".into(),
        0 if groups.iter().all(|group| group.leader.is_none()) => "voter".into(),
        0 => "follower".into(),
        _ if led == groups.len() => "leader".into(),
        _ => format!("leads {led} of {}", groups.len()),
    }
}

pub(super) fn groups(observed: &Observation) -> Markup {
    let mut groups: Vec<&GroupStatus> = observed.status.groups.iter().collect();
    groups.sort_by_key(|group| group.reason.is_none() && group.leader.is_some());
    let (leader, term) =
        if observed.proposers_rotate() { ("Proposer", "Height") } else { ("Leader", "Term") };
    let columns = [leader, term, "Applied", "Unapplied", "Pending", "Sessions", "State"];
    let cells = |group: &GroupStatus| {
        let state = observed.state_limits.get(group.group.number() as usize);
        [
            group.leader.map_or_else(|| "none".into(), |leader| leader.to_string()),
            text::count(group.term),
            text::count(group.applied),
            text::count(apply_lag(group)),
            text::count(group.in_flight),
            text::count(group.sessions),
            state.map_or_else(String::new, |state| {
                format!("{} of {}", text::bytes(state.bytes), text::bytes(state.bytes_max))
            }),
        ]
    };
    html! {
        section {
            h2 { "Groups" }
            table.wide {
                thead { tr { th { "Group" } @for column in columns { th.number { (column) } } } }
                tbody {
                    @for group in groups.iter().take(GROUPS_LISTED) {
                        tr {
                            th scope="row" { (group.group) " " span.note { (group.role) } }
                            @for (column, cell) in columns.iter().zip(cells(group)) {
                                td.number data-label=(column) { (cell) }
                            }
                        }
                    }
                }
            }
            @if groups.len() > GROUPS_LISTED {
                p.note { (GROUPS_LISTED) " of " (groups.len()) " groups, troubled ones first." }
            }
        }
    }
}
