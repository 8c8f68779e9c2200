//! Decides which clients have rights while the cluster has no access rule.
//!
//! The *administrators* are the clients named in the setting `cluster.admin`, or in the secret that
//! the nodes share. A *principal* is the name by which the access rules know a client.

#![cfg_attr(not(feature = "quic"), allow(dead_code, reason = "only servers have principals"))]

use std::sync::atomic::{AtomicBool, Ordering};

use quorate_replicator::{Health, Status};
use quorate_shard::Shards;
use quorate_shard::access::{DefaultRules, EVERYONE, ROOT};

/// The setting `cluster.admin` of a running node.
#[derive(Debug, Default)]
pub(crate) struct Administrators {
    /// The default rules, which apply until the cluster has access rules. `None` if every client
    /// has all rights.
    pub(crate) rules: Option<DefaultRules>,
    /// Whether the node must write `rules` to the replicated policy, so that all nodes enforce
    /// them.
    pub(crate) must_store: bool,
    /// Whether neither the setting nor the secret has a value. An explicit `*` counts as set.
    is_unset: bool,
    /// Whether the node has begun to serve clients other than the embedding program.
    has_clients: AtomicBool,
}

impl Administrators {
    /// The error message for an invalid setting.
    pub(crate) const FORM: &str = "must be `*`, or names with commas between them; a name has at most 64 letters, digits and \
         . _ - @";

    /// Returns whether `setting` is a valid value of `cluster.admin`. An empty text means unset.
    pub(crate) fn are_valid(setting: &str) -> bool {
        setting.is_empty() || DefaultRules::new(names(setting), false).is_ok()
    }

    /// Chooses the administrators from `setting`, the validated `cluster.admin`, or else from the
    /// cluster's secret.
    ///
    /// `of_secret` is the secret's `admin:` line. It is empty if the secret lacks that line, and
    /// `None` if the node has no secret. `can_grant` is whether the node can change the policy.
    pub(crate) fn new(setting: &str, of_secret: Option<&str>, can_grant: bool) -> Self {
        let chosen = if setting.is_empty() { of_secret.unwrap_or_default() } else { setting };
        // With no names, or with `*`, every client has all rights, so no rules are needed.
        if chosen.is_empty() || names(chosen).any(|name| name == EVERYONE) {
            return Self { is_unset: chosen.is_empty(), ..Self::default() };
        }
        let rules = DefaultRules::new(names(chosen), can_grant).expect("the names were checked");
        // If the secret names no administrator, a node that joins with only the secret would give
        // every client all rights. Storing the rules in the cluster prevents that.
        let must_store = can_grant && of_secret == Some("");
        // Rules that are not stored also let every client read the status of the nodes.
        let rules = if must_store { rules } else { rules.with_monitoring() };
        Self { rules: Some(rules), must_store, ..Self::default() }
    }

    /// Records that the node serves the client `principal`. `None` means that it has begun to serve
    /// all clients of the cluster.
    pub(crate) fn note_client(&self, principal: Option<&str>) {
        // `ROOT` is the program that embeds the node, which does not count as a client.
        if principal != Some(ROOT) {
            self.has_clients.store(true, Ordering::Relaxed);
        }
    }

    /// Returns the message of the problem `access_open`, if the node serves clients with neither
    /// access rules nor `cluster.admin`.
    pub(crate) fn problem(&self, status: &Status, shards: Option<&Shards>) -> Option<String> {
        let has_rules = |shards: &Shards| shards.policies().iter().any(|it| it.is_enforced());
        // Wait until the node is ready: before that, its log may hold rules that it has not
        // replayed.
        let is_open = self.is_unset
            && self.has_clients.load(Ordering::Relaxed)
            && status.health == Health::Ready
            && !shards.is_some_and(has_rules);
        is_open.then(|| "every client certificate and token has all rights".into())
    }
}

/// Splits a value of `cluster.admin` into its names.
fn names(setting: &str) -> impl Iterator<Item = &str> {
    setting.split(',').map(str::trim)
}

#[cfg(test)]
mod tests {
    use quorate_shard::access::Right;

    use super::*;

    #[test]
    fn setting_overrides_the_secret_and_is_stored_if_the_secret_names_no_administrator() {
        // Columns: setting, secret, and the expected (administrators, monitoring, `must_store`).
        for (setting, of_secret, expected) in [
            ("", None, None),
            ("", Some(""), None),
            ("*", Some("ada"), None),
            ("ada, bob", None, Some(("ada bob", true, false))),
            ("", Some("ada"), Some(("ada", true, false))),
            ("bob", Some("ada"), Some(("bob", true, false))),
            ("ada", Some(""), Some(("ada", false, true))),
        ] {
            let Administrators { rules, must_store, .. } =
                Administrators::new(setting, of_secret, true);
            let found = rules.map(|rules| {
                let all = ["ada", "bob", "eve"].into_iter();
                let names = Vec::from_iter(all.filter(|name| rules.is_administrator(name)));
                (names.join(" "), rules.policy().allows_any("eve", Right::Read), must_store)
            });
            let expected =
                expected.map(|(names, monitors, stores)| (names.into(), monitors, stores));
            assert_eq!(found, expected, "{setting:?}, {of_secret:?}");
        }
        assert!(!["ada,", "ada bob", ROOT].into_iter().any(Administrators::are_valid));
    }
}
