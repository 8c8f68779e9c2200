//! Copies a running etcd into an unused key space. `docs/etcd.md` is the manual.
//!
//! A *pass* reads the source and the target in key order, and writes only what differs. The same
//! procedure thus copies the keys, resumes an interrupted import, and verifies the result. The
//! import stores no progress, so it cannot resume from a wrong place.

mod connection;
mod error;
mod origin;
mod source;
mod target;

use std::cmp::Ordering;
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use quorate::{Kv, ShardKey};
use quorate_services::etcd::protocol::KeyValue;
use tokio::time::{Instant, sleep, sleep_until};

pub use connection::SourceOptions;
pub use error::ImportError;
use source::SourceCluster;
use target::Target;

/// Minimum time for which `finish` checks that no client still writes to the source.
const QUIET_FOR: Duration = Duration::from_secs(2);

const RECONNECT_PAUSE: Duration = Duration::from_secs(1);

/// What an import is doing.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs, clippy::exhaustive_enums, reason = "only the command line uses it")]
pub enum Progress {
    Copying { done: u64, keys: u64 },
    Comparing { done: u64, keys: u64 },
    Following { revision: i64 },
}

/// A summary of a finished import.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Imported {
    /// The last revision of the source.
    pub revision: i64,
    /// The number of keys that were compared.
    pub keys: u64,
    /// The number of leases.
    pub leases: usize,
}

/// One run of an import. It takes over from all earlier ones.
#[derive(Debug)]
pub struct Importer<R> {
    source: SourceCluster,
    target: Target,
    report: R,
}

/// Removes an unfinished import, which leaves the key space unused.
///
/// # Errors
///
/// The key space is in use, or the cluster fails.
pub async fn abort(kv: Kv, shard: ShardKey, within: Duration) -> Result<(), ImportError> {
    Target::open(kv, shard, within)?.begin().await?.abort().await
}

impl<R: FnMut(Progress)> Importer<R> {
    /// Connects to the source, and closes the target key space to clients. `within` is the timeout
    /// of each request.
    ///
    /// # Errors
    ///
    /// The key space is in use or has the keys of another source, or either cluster fails.
    pub async fn begin(
        options: SourceOptions,
        kv: Kv,
        shard: ShardKey,
        within: Duration,
        report: R,
    ) -> Result<Self, ImportError> {
        let mut source = SourceCluster::connect(options, within).await?;
        let target = Target::open(kv, shard, within)?;
        if target.has_unfinished_import().await? {
            origin::check(&mut source, &target).await?;
        }
        Ok(Self { source, target: target.begin().await?, report })
    }

    /// Copies the keys, and then follows their changes. If the source fails, waits until it is
    /// back.
    ///
    /// # Errors
    ///
    /// The cluster fails, the source returns with other keys, or another run takes over.
    pub async fn follow(mut self) -> Result<Infallible, ImportError> {
        loop {
            match self.copy_and_follow().await {
                Err(ImportError::Compacted) => self.target.flush().await?,
                Err(ImportError::Source { problem }) => self.wait_for_source(problem).await?,
                ended => return ended,
            }
        }
    }

    async fn wait_for_source(&mut self, mut problem: String) -> Result<(), ImportError> {
        let mut logged = String::new();
        loop {
            if logged != problem {
                tracing::warn!("waits for the source, which cannot be read: {problem}");
                logged = problem;
            }
            self.target.flush().await?;
            sleep(RECONNECT_PAUSE).await;
            let connected = async {
                self.source.reconnect().await?;
                origin::check(&mut self.source, &self.target).await
            };
            match connected.await {
                Err(ImportError::Source { problem: next }) => problem = next,
                connected => return connected,
            }
        }
    }

    async fn copy_and_follow(&mut self) -> Result<Infallible, ImportError> {
        let mut revision = self.source.revision().await?;
        self.pass(revision, false).await?;
        let mut watch = self.source.watch(revision + 1).await?;
        loop {
            (self.report)(Progress::Following { revision });
            for (pair, _) in watch.next().await? {
                revision = pair.modified;
                self.target.push(if pair.version == 0 { removal(pair.key) } else { pair }).await?;
            }
            // Flush even without changes, to notice if another run has taken over.
            self.target.flush().await?;
        }
    }

    /// Copies what is missing, compares both sides, and opens the key space.
    ///
    /// # Errors
    ///
    /// The source still has writers, or either cluster fails. The key space then stays closed.
    pub async fn finish(mut self) -> Result<Imported, ImportError> {
        let (began, compared) = (Instant::now(), self.source.revision().await?);
        let known = self.source.lease_ids().await?;
        let (keys, has_written) = self.pass(compared, false).await?;
        if has_written {
            self.pass(compared, true).await?;
        }
        sleep_until(began + QUIET_FOR).await;
        // Leases still expire at the source, so copy the deletes since the comparison. Also copy
        // the events of the compared revision, for watches that start there.
        let (revision, live) = (self.source.revision().await?, self.source.lease_ids().await?);
        if let Some(&lease) = live.difference(&known).next() {
            return Err(ImportError::StillGranted { lease });
        }
        let mut watch = self.source.watch(compared).await?;
        while !watch.has_passed(revision, compared)? {
            for (pair, lease) in watch.next().await? {
                // A lease may also end after it was listed.
                let may_have_ended = pair.modified > revision || !live.contains(&lease);
                let is_expiry = pair.version == 0 && lease != 0 && may_have_ended;
                if pair.modified > compared && !is_expiry {
                    return Err(ImportError::StillWritten {
                        key: pair.key,
                        revision: pair.modified,
                    });
                } else if pair.modified <= revision {
                    self.target.push(pair).await?;
                }
            }
        }
        let leases = self.source.leases(live).await?;
        self.target.add_leases(&leases).await?;
        self.target.finish(revision).await?;
        Ok(Imported { revision, keys, leases: leases.len() })
    }

    /// Makes the target equal to the source at `revision`, or only checks that it
    /// `must_be_equal`. Returns the number of keys, and whether any differed.
    async fn pass(
        &mut self,
        revision: i64,
        must_be_equal: bool,
    ) -> Result<(u64, bool), ImportError> {
        let (mut theirs, mut ours) = (SourceCluster::keys(revision), Target::keys());
        let (mut done, mut has_written) = (0, false);
        loop {
            if self.source.fill(&mut theirs).await? {
                let keys = theirs.count;
                (self.report)(if must_be_equal {
                    Progress::Comparing { done, keys }
                } else {
                    Progress::Copying { done, keys }
                });
            }
            self.target.fill(&mut ours).await?;
            let order = match (theirs.pairs.front(), ours.pairs.front()) {
                (None, None) => return self.target.flush().await.map(|()| (done, has_written)),
                (Some(wanted), Some(found)) => wanted.key.cmp(&found.key),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
            };
            let wanted = theirs.pairs.pop_front_if(|_| order.is_le());
            let found = ours.pairs.pop_front_if(|_| order.is_ge());
            if let Some(found) = &found {
                origin::check_successor(found, wanted.as_ref(), revision)?;
            }
            done += u64::from(wanted.is_some());
            if wanted != found
                && let Some(change) = wanted.or_else(|| Some(removal(found?.key)))
            {
                if must_be_equal {
                    return Err(ImportError::Differs { key: change.key });
                }
                has_written = true;
                self.target.push(change).await?;
            }
        }
    }
}

fn removal(key: Bytes) -> KeyValue {
    KeyValue { key, ..KeyValue::default() }
}
