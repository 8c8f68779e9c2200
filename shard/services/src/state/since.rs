//! Holds a command in its caller until the group has the version that has introduced it. A node
//! with an older program could misread the command, and so cannot hold it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use quorate_replicator::{Error, ErrorKind, ShardKey};
use quorate_shard::Kv;
use quorate_shard::kv::ReadOptions;
use quorate_shard::state::Replicated;
use tokio::time::Instant;

use crate::state::retries::{Retries, retry_read};
use crate::state::untyped::not_active_error;

/// The newest version of a type that a handle, or one of its clones, has seen active.
#[derive(Clone, Debug, Default)]
pub(crate) struct ActiveVersion(Arc<AtomicU32>);

impl ActiveVersion {
    pub(crate) fn has_reached(&self, version: u32) -> bool {
        version <= self.0.load(Relaxed).max(1)
    }

    /// Waits until the group of `namespace` has reached `version`. Returns the rest of `within`.
    pub(crate) async fn wait<T: Replicated>(
        &self,
        version: u32,
        (kv, namespace): (&Kv, &ShardKey),
        within: Duration,
    ) -> Result<Duration, Error> {
        if version > T::VERSION {
            let problem =
                format!("`since` of `{}` returns {version}; raise `VERSION` to that", T::NAME);
            return Err(Error::new(ErrorKind::Invalid, problem));
        }
        let (began, mut retries, mut left) = (Instant::now(), Retries::new(within), within);
        loop {
            // A version never falls, so an old answer is safe.
            let options = ReadOptions::local().within(left);
            let types = retry_read(options, |it| kv.types(namespace, it)).await?;
            let active =
                types.iter().find(|it| it.name == T::NAME).and_then(|it| it.active_version);
            self.0.fetch_max(active.unwrap_or(1), Relaxed);
            if self.has_reached(version) {
                return Ok(within.saturating_sub(began.elapsed()));
            }
            left = retries.pause().await.ok_or_else(|| {
                not_active_error(&format!("the command needs version {version} of `{}`", T::NAME))
            })?;
        }
    }
}
