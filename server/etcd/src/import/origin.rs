//! Checks that the keys of an unfinished import have come from its present source.
//!
//! The check compares keys and not cluster ids, because two etcd clusters with the same settings
//! have the same id.

use quorate_services::etcd::protocol::KeyValue;

use super::ImportError;
use super::source::SourceCluster;
use super::target::Target;

/// The check passes once the source has confirmed this many more keys than it has compacted.
const LEAD: i64 = 32;

/// Fails if the source's history contradicts a copied key, or confirms less than half of them.
pub(super) async fn check(source: &mut SourceCluster, target: &Target) -> Result<(), ImportError> {
    let (mut copy, mut lead, mut unknown) = (Target::keys(), 0, None);
    while lead < LEAD {
        target.fill(&mut copy).await?;
        let Some(copied) = copy.pairs.pop_front() else { break };
        let (revision, present) = source.get(&copied.key, 0).await?;
        check_successor(&copied, present.as_ref(), revision)?;
        match source.get(&copied.key, copied.modified).await {
            Ok((_, then)) if then.as_ref() == Some(&copied) => lead += 1,
            Ok(_) => return Err(ImportError::OtherSource { key: copied.key }),
            // A later version proves nothing: one application creates its keys alike in any etcd.
            Err(ImportError::Compacted) if present.as_ref() == Some(&copied) => lead += 1,
            Err(ImportError::Compacted) => (unknown, lead) = (Some(copied.key), lead - 1),
            Err(error) => return Err(error),
        }
    }
    unknown.filter(|_| lead < 0).map_or(Ok(()), |key| Err(ImportError::OtherSource { key }))
}

/// Fails unless a source that once had `copied` can have `present` in its place at `revision`.
pub(super) fn check_successor(
    copied: &KeyValue,
    present: Option<&KeyValue>,
    revision: i64,
) -> Result<(), ImportError> {
    let can_follow = |it: &KeyValue| match it.created == copied.created {
        true => it == copied || it.modified > copied.modified && it.version > copied.version,
        false => it.created > copied.modified,
    };
    match copied.modified <= revision && present.is_none_or(can_follow) {
        true => Ok(()),
        false => Err(ImportError::OtherSource { key: copied.key.clone() }),
    }
}
