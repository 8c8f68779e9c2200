//! Adds a validator to all groups, with the approval of each operator.

use std::sync::Arc;
use std::time::Duration;

use quorate_certificate::{ChangeProposal, FaultModel, ValidatorChange};
use quorate_replicator::{MemberChange, NodeId};
use tokio::task::JoinSet;

use super::ledger::Program;
use super::{Cluster, PATIENCE};
use crate::lockstep::{genesis, key};
use crate::violation::{Checked, violation};

/// How long operators wait before they repeat their approvals.
const APPROVAL_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn add_validator(cluster: &mut Cluster<'_>, new: NodeId) -> Checked {
    cluster.record("further validators");
    let (chain, address) =
        (genesis(&cluster.hosts.founders, FaultModel::Byzantine).key_chain(), format!("{new}:1"));
    let add = ValidatorChange::add(&chain, new.number(), 1, &key(new)).expect("the key can sign");
    let change = ChangeProposal::new(vec![add], vec![(new.number(), address.clone())]);
    let change = change.expect("the change is small").encode();
    let approval = MemberChange::Approve { change, new: vec![(new, address)] };
    let approvers = cluster.ids.clone();
    cluster.ids.push(new);
    cluster.start(new, Program::Usual).await?;
    let (end, mut calls) = (cluster.hosts.elapsed() + PATIENCE, JoinSet::new());
    while let Some(odd) = cluster.group_with_other_members() {
        if cluster.hosts.elapsed() >= end {
            return violation(format!("a group never gets the validator {new}: {odd:?}"));
        }
        if calls.is_empty() {
            for id in &approvers {
                let (node, change) = (Arc::clone(&cluster.running[id].backend), approval.clone());
                calls.spawn(
                    async move { node.admin().change_members(change, APPROVAL_TIMEOUT).await },
                );
            }
        }
        cluster.run_for(100).await?;
        while calls.try_join_next().is_some() {}
    }
    Ok(())
}
