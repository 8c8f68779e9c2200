//! Shows and switches the versions of the types that the groups use.

use std::time::Duration;

use quorate_replicator::{BackendExt as _, Error, ErrorKind, ShardKey};
use quorate_shard::Kv;
use quorate_shard::kv::ReadOptions;
use quorate_shard::state::{TypeStatus, wire};
use serde::Serialize;

/// The replicated types of a cluster, for its operator.
#[derive(Clone, Debug)]
pub struct Types {
    pub(crate) kv: Kv,
    within: Duration,
}

impl Types {
    /// Creates a handle that uses the session and the rights of `kv`.
    pub fn new(kv: Kv) -> Self {
        Self { kv, within: ReadOptions::default().within }
    }

    /// Sets the timeout of each request. The default is ten seconds.
    #[must_use]
    pub fn within(self, within: Duration) -> Self {
        Self { within, ..self }
    }

    /// Returns the status of each type in each group, as the node that answers sees it.
    ///
    /// # Errors
    ///
    /// A group is unavailable, or the right to read all namespaces is missing.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    pub async fn list(&self) -> Result<Vec<TypeStatus>, Error> {
        let mut all = Vec::new();
        for shard in self.kv.session().backend().shard_of_each_active_group() {
            all.extend(self.kv.types(&shard, self.read_options()).await?);
        }
        all.sort_by_key(|status| status.group);
        Ok(all)
    }

    /// Makes all groups use a type as the node that answers has it, without waiting for the other
    /// members. **A member whose program lacks that version or one of its commands stops**, until
    /// it is upgraded.
    ///
    /// Nodes switch by themselves once all members are ready. Call this if a member stays away, or
    /// under driver `quorum` with access rules, where nodes cannot write.
    ///
    /// # Errors
    ///
    /// The node has no such type, or the `admin` right on all namespaces is missing. After any
    /// error, some groups may have switched; call again.
    ///
    /// # Cancel safety
    ///
    /// Some groups may have switched.
    pub async fn activate(&self, name: &str) -> Result<(), Error> {
        for shard in self.kv.session().backend().shard_of_each_active_group() {
            let types = self.kv.types(&shard, self.read_options()).await?;
            let status = named(&types, name)?;
            if !status.is_defined() {
                self.write(&shard, wire::DEFINE, &wire::definition_of(status)).await?;
            }
        }
        Ok(())
    }

    /// Lets the effects of a restored or recovered cluster run. Returns whether they were held.
    ///
    /// Effects that the original cluster has run since the backup run again, with the same ids.
    ///
    /// # Errors
    ///
    /// The `admin` right on all namespaces is missing. After any error, some groups may have
    /// released theirs; call again.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, some groups may already have released their effects.
    pub async fn release_effects(&self) -> Result<bool, Error> {
        let mut were_held = false;
        for shard in self.kv.session().backend().shard_of_each_active_group() {
            were_held |=
                self.kv.call::<bool>(&shard, wire::RELEASE_EFFECTS, &(), self.within).await?.answer;
        }
        Ok(were_held)
    }

    pub(crate) fn read_options(&self) -> ReadOptions {
        ReadOptions::default().within(self.within)
    }

    /// Proposes an announcement or an activation.
    pub(crate) async fn write(
        &self,
        shard: &ShardKey,
        kind: u16,
        body: &impl Serialize,
    ) -> Result<(), Error> {
        Ok(self.kv.call::<()>(shard, kind, body, self.within).await.map(drop)?)
    }
}

/// Returns the status of the type `name` among those of one group.
pub(crate) fn named<'a>(types: &'a [TypeStatus], name: &str) -> Result<&'a TypeStatus, Error> {
    types.iter().find(|status| status.name == name).ok_or_else(|| {
        let known: Vec<_> = types.iter().map(|status| &status.name).collect();
        Error::new(
            ErrorKind::Invalid,
            format!("the node has no type `{name}`; its types: {known:?}"),
        )
    })
}
