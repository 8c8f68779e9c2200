//! Matches certificates against revocations. Each is the id of a key, or names a client and a time.

use std::collections::BTreeSet;
use std::time::SystemTime;

use humantime_serde::re::humantime;
use quorate_replicator::key_file::{REVOKED_CLIENT, REVOKED_IF_CLIENT};

use crate::{CertificateInfo, Subject};

/// Returns a revocation of all certificates of the client `name` whose validity begins no later
/// than `until`, in whole seconds.
pub fn client_revocation(name: &str, until: SystemTime) -> String {
    format!("{}{}", prefix(name), humantime::format_rfc3339_seconds(until))
}

/// Policies store this text.
fn prefix(name: &str) -> String {
    format!("{REVOKED_CLIENT}{name} up to ")
}

impl Subject {
    /// Returns the time up to which all keys of this client are revoked.
    #[doc(hidden)]
    pub fn revoked_until(&self, revocations: &BTreeSet<String>) -> Option<SystemTime> {
        let Self::Client { name, .. } = self else { return None };
        let prefix = prefix(name);
        let times = revocations.range(prefix.clone()..).map_while(|it| it.strip_prefix(&prefix));
        times.filter_map(|time| humantime::parse_rfc3339(time).ok()).max()
    }
}

impl CertificateInfo {
    /// Returns whether one of `revocations` covers this certificate.
    pub fn is_revoked(&self, revocations: &BTreeSet<String>) -> bool {
        let until = self.subject.as_ref().and_then(|subject| subject.revoked_until(revocations));
        let is_key_revoked = match self.subject {
            Some(Subject::Node { .. }) => revocations.contains(&self.key_id),
            _ => is_revoked_for_clients(&self.key_id, revocations),
        };
        is_key_revoked || Some(self.not_before) <= until
    }
}

/// Returns whether a key that only clients rely on is revoked. Unlike for the key of a node,
/// revocations that are limited to clients count too.
pub(crate) fn is_revoked_for_clients(key_id: &str, revocations: &BTreeSet<String>) -> bool {
    revocations.contains(key_id) || revocations.contains(&format!("{REVOKED_IF_CLIENT}{key_id}"))
}
