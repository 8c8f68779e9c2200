//! Matches certificates against revocations. Each is the id of a key, or names a client and a time.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use humantime_serde::re::humantime;
use quorate_replicator::support::key_file::{REVOKED_CLIENT, REVOKED_IF_CLIENT};

use crate::{CertificateInfo, Subject};

/// The end of the year 9999, after which neither a revocation nor a certificate can state a time.
const LAST_TIME: Duration = Duration::from_secs(253_402_300_799);

/// Returns a revocation of all certificates of the client `name` whose validity begins no later
/// than `until`, in whole seconds.
pub fn client_revocation(name: &str, until: SystemTime) -> String {
    let until = until.clamp(UNIX_EPOCH, UNIX_EPOCH + LAST_TIME);
    format!("{}{}", prefix(name), humantime::format_rfc3339_seconds(until))
}

/// Policies store this text.
fn prefix(name: &str) -> String {
    format!("{REVOKED_CLIENT}{name} up to ")
}

impl Subject {
    /// Returns the time up to which all keys of this client are revoked.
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

#[cfg(test)]
mod tests {
    use quorate_replicator::ClusterId;

    use super::*;

    #[test]
    fn revocation_up_to_the_last_date_can_be_repeated() {
        let ann = Subject::client(ClusterId::new([0; 16]), "ann").unwrap();
        let stored = format!("{}9999-12-31T23:59:59Z", prefix("ann"));
        let until = ann.revoked_until(&[stored.clone()].into()).unwrap();
        assert_eq!(client_revocation("ann", until + Duration::from_secs(1)), stored);
    }
}
