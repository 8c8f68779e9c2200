//! Tracks the group of a value whose commands are streamed. The group can change, because a
//! namespace can move while it has no value.

use quorate_replicator::{Cursor, Error, ErrorKind, GroupId, Scope};
use quorate_shard::kv::ReadOptions;

use crate::state::retries::retry_read;
use crate::state::untyped::Untyped;

pub(crate) struct Place {
    value: Untyped,
    group: GroupId,
}

impl Place {
    /// Finds the group of a value for a stream after `from`, unless the cluster has only one.
    pub(crate) async fn find(value: &Untyped, from: &Cursor) -> Result<Option<Self>, Error> {
        let backend = value.kv.session().backend();
        if backend.status().groups.len() <= 1 {
            return Ok(None);
        }
        let (group, home) = (group_of(value).await?, backend.group(&value.namespace));
        let is_elsewhere = from.position(group).is_none() && from.positions().next().is_some();
        if is_elsewhere && group != home {
            return Err(moved(value, group));
        }
        Ok(Some(Self { value: value.clone(), group }))
    }

    pub(crate) fn scope(&self) -> Scope {
        Scope::Shard(self.value.namespace.in_group(self.group))
    }

    /// Returns the error for the reader, if the namespace has left the group.
    pub(crate) async fn departure(&self) -> Option<Error> {
        let group = group_of(&self.value).await.ok().filter(|group| *group != self.group)?;
        Some(moved(&self.value, group))
    }
}

async fn group_of(Untyped { kv, namespace, options, .. }: &Untyped) -> Result<GroupId, Error> {
    let backend = kv.session().backend();
    let barrier = |it: ReadOptions| backend.read_barrier(namespace, it.consistency, it.within);
    Ok(retry_read(*options, barrier).await?.group)
}

fn moved(Untyped { namespace, .. }: &Untyped, group: GroupId) -> Error {
    let advice = "read the value with a cursor, and start a stream at that cursor";
    Error::new(ErrorKind::Conflict, format!("{namespace} has moved to {group}; {advice}"))
}
