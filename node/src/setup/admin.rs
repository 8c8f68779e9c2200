//! Chooses the administrators of a cluster that `quorate init-cluster` creates.
//!
//! A *principal* is the name of a client or of a token. Until the cluster has access rules, only
//! the principals in the setting `cluster.admin` have rights.

use std::collections::BTreeSet;

use quorate::access::{DefaultRules, EVERYONE};
use quorate::setup::Cluster;

use crate::exit::Failure;
use crate::setup::arguments::InitClusterArgs;
use crate::setup::cluster::services::Services;

/// Returns the value of `cluster.admin`: that of `--admin`, or else the first of `--clients`.
///
/// # Errors
///
/// A name is invalid, or no client of the cluster would be an administrator.
pub(super) fn chosen(
    InitClusterArgs { admin, clients, .. }: &InitClusterArgs,
) -> Result<String, Failure> {
    let Some(admin) = admin else { return Ok(clients.first().cloned().unwrap_or_default()) };
    // Build the rules only to check the names. `can_grant` affects just the text of denials.
    let can_grant = false;
    let rules = DefaultRules::new(names(admin), can_grant);
    let rules = rules.map_err(|error| Failure::usage(format!("--admin: {error}")))?;
    if !clients.iter().any(|client| rules.is_administrator(client)) {
        return Err(Failure::usage(format!("--admin {admin} must name one of --clients")));
    }
    Ok(admin.clone())
}

/// Returns a notice for the user that lists the principals without rights in the new cluster.
/// Returns `None` if all principals have rights.
///
/// `services` holds the shared `node.toml` and the tokens, if the cluster has such a directory.
pub(super) fn describe(
    cluster: &Cluster,
    arguments: &InitClusterArgs,
    services: Option<&Services>,
) -> Option<String> {
    let (setting, others) = services.map(Services::principals).unwrap_or_default();
    // `cluster.admin` in the shared `node.toml` takes precedence over the cluster's own value.
    let admin = if setting.is_empty() { &cluster.admin } else { &setting };
    if names(admin).any(|name| name == EVERYONE) {
        return None;
    }
    let lacks_rights = |other: &&str| names(admin).all(|name| name != *other);
    let others = arguments.clients.iter().chain(&others).map(String::as_str).filter(lacks_rights);
    let others = Vec::from_iter(BTreeSet::from_iter(others));
    // With `--from`, the cluster grows from an existing node. Its data may have access rules, and
    // it may have clients that this command does not know, so always print the notice.
    let is_grown = arguments.from.is_some();
    let mut text = match is_grown {
        true => format!("unless the data has access rules, only {admin} keeps its access"),
        false => format!("until the first access rule, only {admin} has rights"),
    };
    let verb = if is_grown { "lose theirs" } else { "have none" };
    match &others[..] {
        [] if !is_grown => return None,
        [] => text += &format!("; all other clients and tokens {verb}"),
        others => text += &format!("; these {verb}: {}", others.join(", ")),
    }
    Some(text + "; list them in --admin, or see docs/access.md\n")
}

/// Splits a value of `cluster.admin` into its names.
fn names(setting: &str) -> impl Iterator<Item = &str> {
    setting.split(',').map(str::trim)
}
