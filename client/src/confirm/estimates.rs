//! Merges the few answers that differ between honest nodes, because they describe the node itself.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_replicator::{LogTime, NodeId};
use quorate_shard::kv::Changes;
use quorate_shard::state::{TypeStatus, wire};
use quorate_shard::{GROUP_QUERY, envelope};
use serde::de::DeserializeOwned;

use super::reads::Merge;
use super::validators::Validators;

/// Returns the way to merge the answers to a query.
pub(crate) fn merge_of_query(query: &[u8]) -> Merge<Bytes> {
    match envelope::open_op(query) {
        Ok((GROUP_QUERY, _)) => merge_clocks,
        Ok((wire::TYPES, _)) => merge_types,
        _ => |_, _| None,
    }
}

/// Merges `Compacted` answers, which differ because nodes retain different amounts of history. It
/// takes the lowest `oldest`, so that the caller skips no change that some node still has.
pub(crate) fn merge_compacted(
    validators: &Validators,
    answers: &BTreeMap<NodeId, Changes>,
) -> Option<Changes> {
    let starts = answers.iter().filter_map(|(node, answer)| match answer {
        Changes::Compacted { oldest } => Some((*oldest, *node)),
        _ => None,
    });
    let (oldest, _) = starts.clone().min()?;
    validators.include_honest(starts.map(|it| it.1)).then_some(Changes::Compacted { oldest })
}

/// Merges the clock readings of a quorum. The resulting log time and protocol version each lie
/// between the values of honest nodes.
fn merge_clocks(validators: &Validators, answers: &BTreeMap<NodeId, Bytes>) -> Option<Bytes> {
    let all = Vec::from_iter(bodies::<(LogTime, u8)>(answers));
    validators.is_quorum(all.iter().map(|it| it.1)).then_some(())?;
    let log_time = validators.highest_honest(all.iter().map(|(it, node)| (it.0, *node)))?;
    let protocol = validators.highest_honest(all.iter().map(|(it, node)| (it.1, *node)))?;
    let mut answer = Vec::new();
    envelope::begin_answer(&mut answer);
    envelope::write_body(&mut answer, &(log_time, protocol));
    Some(answer.into())
}

/// Merges the lists of replicated types. Their sizes come from each node's last checkpoint, and so
/// are not confirmed.
fn merge_types(validators: &Validators, answers: &BTreeMap<NodeId, Bytes>) -> Option<Bytes> {
    let all = Vec::from_iter(bodies::<Bytes>(answers).filter_map(|(encoded, node)| {
        let mut types: Vec<TypeStatus> = wire::decode_request(&encoded).ok()?;
        types.iter_mut().for_each(|status| status.stored_bytes = 0);
        Some((types, node))
    }));
    let agreeing = |types| all.iter().filter(move |it| &it.0 == types).map(|it| it.1);
    let (_, node) = all.iter().find(|(types, _)| validators.include_honest(agreeing(types)))?;
    answers.get(node).cloned()
}

fn bodies<T: DeserializeOwned>(
    answers: &BTreeMap<NodeId, Bytes>,
) -> impl Iterator<Item = (T, NodeId)> {
    answers.iter().filter_map(|(node, answer)| {
        Some((envelope::decode_body(envelope::open_answer(answer).ok()?.ok()?).ok()?, *node))
    })
}
