//! The access rules that a node enforces while the replicated policy has no rule.
//!
//! The *policy* is the set of access rules that a group stores in its log. A *principal* is the
//! name under which the rules know a client.

use std::sync::Arc;

use quorate_replicator::support::frozen_text::DEFAULT_RULES;

use super::policy::Policy;
use super::policy_error::PolicyError;
use super::principal::{EVERYONE, ROOT};
use super::right::Right;
use crate::envelope::denial::Denial;

/// The rights of clients in a group whose policy has no rule.
///
/// These rules come from the node's settings, and are not replicated. The node checks them before
/// it proposes or reads, so they never affect the replies of the state machine.
#[derive(Clone, Debug)]
pub struct DefaultRules {
    policy: Arc<Policy>,
    /// Whether a denial advises running `quorate access grant`, or else changing the nodes'
    /// settings.
    can_grant: bool,
}

impl DefaultRules {
    /// Gives `administrators` all rights, and other principals none.
    ///
    /// `can_grant` only selects the advice in a denial: to run `quorate access grant` if it is
    /// true, or else to change the nodes' settings. It is false where that command alone would not
    /// help, as in a Byzantine cluster, whose rules also need signing keys.
    ///
    /// # Errors
    ///
    /// A name is invalid.
    pub fn new<'a>(
        administrators: impl IntoIterator<Item = &'a str>,
        can_grant: bool,
    ) -> Result<Self, PolicyError> {
        let mut policy = Policy::default();
        for name in administrators {
            policy.grant(name, "*".parse()?, &[Right::Admin])?;
        }
        Ok(Self { policy: Arc::new(policy), can_grant })
    }

    /// Also lets every principal monitor the nodes.
    #[must_use]
    pub fn with_monitoring(mut self) -> Self {
        let policy = Arc::make_mut(&mut self.policy);
        // The right to read this reserved namespace stands for the right to read a node's status.
        let status = "quorate/status".parse();
        let granted = status.and_then(|status| policy.grant(EVERYONE, status, &[Right::Read]));
        granted.expect("the rule is valid");
        self
    }

    /// Returns the rules.
    pub const fn policy(&self) -> &Arc<Policy> {
        &self.policy
    }

    /// Returns whether `principal` has all rights. The built-in principal `ROOT` always has them.
    pub fn is_administrator(&self, principal: &str) -> bool {
        principal == ROOT || self.policy.allows_all(principal, Right::Admin)
    }

    /// Runs `check` on the rules. If it denies, adds advice on how `principal` can get the right.
    ///
    /// # Errors
    ///
    /// `check` fails.
    pub fn check(
        &self,
        principal: &str,
        check: impl FnOnce(&Policy) -> Result<(), Denial>,
    ) -> Result<(), Denial> {
        check(&self.policy).map_err(|mut denial| {
            // `DEFAULT_RULES` says that only the names in the setting `cluster.admin` have rights.
            // "That setting" in the advice below refers to it.
            denial.message += DEFAULT_RULES;
            denial.message += &match self.can_grant {
                true => format!(
                    "an administrator can grant that right, as in `quorate access grant \
                     {principal} 'ORG/*' read,write,watch`"
                ),
                false => format!("add {principal} to that setting on each node, and restart it"),
            };
            denial
        })
    }
}
