//! Decides which clients have rights while the cluster has no access rule.

#![cfg_attr(not(feature = "quic"), allow(dead_code, reason = "only servers have principals"))]

use std::sync::atomic::{AtomicBool, Ordering};

use quorate_replicator::{Health, Status};
use quorate_shard::Shards;
use quorate_shard::access::{DefaultRules, EVERYONE, ROOT};

/// The setting `cluster.admin` of a running node.
#[derive(Debug, Default)]
pub(crate) struct Administrators {
    /// `None` if every client has all rights.
    pub(crate) rules: Option<DefaultRules>,
    /// Whether the node stores the rules as the cluster's first ones.
    pub(crate) must_store: bool,
    is_unset: bool,
    has_clients: AtomicBool,
}

impl Administrators {
    /// What a valid setting looks like.
    pub(crate) const FORM: &str = "must be `*`, or names with commas between them; a name has at most 64 letters, digits and \
         . _ - @";

    pub(crate) fn are_valid(setting: &str) -> bool {
        setting.is_empty() || DefaultRules::new(names(setting), false).is_ok()
    }

    /// Combines the valid `setting` with `of_secret`: the line `admin:` of the node's secret, which
    /// is empty if the secret has no such line.
    pub(crate) fn new(setting: &str, of_secret: Option<&str>, can_grant: bool) -> Self {
        let chosen = if setting.is_empty() { of_secret.unwrap_or_default() } else { setting };
        if chosen.is_empty() || names(chosen).any(|name| name == EVERYONE) {
            return Self { is_unset: chosen.is_empty(), ..Self::default() };
        }
        let rules = DefaultRules::new(names(chosen), can_grant).expect("the names were checked");
        // A node that joins with only such a secret knows no administrator, and would be open.
        let must_store = can_grant && of_secret == Some("");
        let rules = if must_store { rules } else { rules.with_monitoring() };
        Self { rules: Some(rules), must_store, ..Self::default() }
    }

    /// Records that the node serves `principal`, or with `None` any client of the cluster.
    pub(crate) fn note_client(&self, principal: Option<&str>) {
        if principal != Some(ROOT) {
            self.has_clients.store(true, Ordering::Relaxed);
        }
    }

    /// Describes the danger if every client has all rights, and no setting says so.
    pub(crate) fn problem(&self, status: &Status, shards: Option<&Shards>) -> Option<String> {
        let has_rules = |shards: &Shards| shards.policies().iter().any(|it| it.is_enforced());
        // A node that is not ready may have yet to replay its rules.
        let is_open = self.is_unset
            && self.has_clients.load(Ordering::Relaxed)
            && status.health == Health::Ready
            && !shards.is_some_and(has_rules);
        is_open.then(|| "every client certificate and token has all rights".into())
    }
}

fn names(setting: &str) -> impl Iterator<Item = &str> {
    setting.split(',').map(str::trim)
}

#[cfg(test)]
mod tests {
    use quorate_shard::access::Right;

    use super::*;

    #[test]
    fn setting_overrides_the_secret_and_is_stored_if_the_secret_names_no_administrator() {
        // The setting and the secret; the administrators, monitoring, and whether rules are stored.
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
