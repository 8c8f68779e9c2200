//! Logs the evidence that an engine has found against other members.

use std::collections::BTreeSet;

use quorate_driver_api::Inspector;
use quorate_replicator::{GroupId, NodeId};

/// Maximum number of warnings during a node's run, in case an engine accuses arbitrary ids.
const WARNINGS_MAX: usize = 256;

/// Warns once about each accused member, so that a Byzantine node cannot flood the log.
#[derive(Debug, Default)]
pub(crate) struct EvidenceLog {
    /// The members already warned about. Evidence that the driver cannot decode counts as `None`.
    accused: BTreeSet<Option<NodeId>>,
}

impl EvidenceLog {
    pub(crate) fn report(
        &mut self,
        group: usize,
        inspector: Option<&dyn Inspector>,
        evidence: &[u8],
    ) {
        let group = GroupId::new(u32::try_from(group).expect("a group index fits in u32"));
        let described = inspector.and_then(|inspector| inspector.describe_evidence(evidence));
        if let Some(warning) = self.warning(described) {
            tracing::warn!("{group}: {warning}");
        }
    }

    fn warning(&mut self, described: Option<(NodeId, String)>) -> Option<String> {
        let node = described.as_ref().map(|(node, _)| *node);
        if self.accused.len() >= WARNINGS_MAX || !self.accused.insert(node) {
            return None;
        }
        Some(match described {
            Some((node, misbehaviour)) => format!(
                "{node} broke the protocol: it {misbehaviour}; remove the node, or change its key \
                 if the key was stolen"
            ),
            None => "a member broke the protocol; check the status of the peers".into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn against(node: u64) -> Option<(NodeId, String)> {
        Some((NodeId::new(node), "voted twice".into()))
    }

    #[test]
    fn each_member_is_reported_once() {
        let mut log = EvidenceLog::default();
        for (described, start) in [(against(2), "n2 "), (against(3), "n3 "), (None, "a member ")] {
            assert!(log.warning(described.clone()).unwrap().starts_with(start));
            assert_eq!(log.warning(described), None);
        }
    }

    #[test]
    fn number_of_warnings_is_bounded() {
        let mut log = EvidenceLog::default();
        assert_eq!((1..1000).filter_map(|node| log.warning(against(node))).count(), WARNINGS_MAX);
    }
}
