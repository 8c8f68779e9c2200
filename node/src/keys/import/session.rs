//! The session of an import, which makes each line apply once, even across restarts.
//!
//! The cluster remembers the decision for each numbered write (*frame*) of a session, and so
//! detects repeats. If the cluster requires signed frames, a *signer* holds the session's key.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate::error::{ProposeError, ReadError};
use quorate::frame::{Moved, SessionId, Signer};
use quorate::limits::SESSION_IDLE_MS;
use quorate::plugin::Backend;
use quorate::{Consistency, Decision, ErrorKind, Frame, FrameId, GroupId, Rejection, ShardKey};
use tokio::time::Instant;

use super::chunk::{Chunk, ChunkResult, sign};
use super::operation;
use super::pass::Pass;
use super::retry::{ATTEMPT_TIMEOUT, BACKOFF};
use super::state::ImportState;
use super::window::WINDOW_FRAMES;
use crate::cli::ImportArgs;
use crate::exit::Failure;

/// How often the import renews its session in every group that it has used. A session expires after
/// [`SESSION_IDLE_MS`] without use, and a namespace may reappear anywhere in the file.
pub(super) const RENEW_INTERVAL: Duration = Duration::from_millis(SESSION_IDLE_MS / 5);

/// The error message for an expired import session.
///
/// The session is not reopened, because it could no longer detect duplicates.
const SESSION_GONE: &str = "\
cannot resume the import because its session has expired; the imported lines remain; use --anew \
to import the file from its first line";

/// The outcome of a line in an earlier run.
#[derive(Debug)]
pub(super) enum Earlier {
    Done,
    Refused(String),
}

/// A session that is opened in each group on first use.
#[derive(Debug)]
pub(super) struct Session<'a> {
    backend: &'a Arc<dyn Backend>,
    id: SessionId,
    /// Set if the cluster requires signed frames.
    signer: Option<Arc<Signer>>,
    state: Option<ImportState>,
    pass: Pass,
    /// For each group in use: the first shard seen, and the first unsettled serial.
    groups: HashMap<u32, (ShardKey, u64)>,
    /// Each namespace seen, addressed to its group. `None` if the cluster has only one group.
    namespaces: Option<HashSet<ShardKey>>,
    /// The groups that earlier runs have used.
    earlier_groups: Vec<GroupId>,
    /// The first lines that none of those groups has answered.
    unanswered: HashSet<u64>,
    /// When the session was last renewed in all groups.
    renewed: Instant,
    /// How long a request may stay unanswered before the import fails.
    within: Duration,
}

impl<'a> Session<'a> {
    /// Returns the session for the file with this digest, and whether an earlier run began it.
    ///
    /// `state_dir` stores the progress between runs. With `None`, the import cannot resume.
    /// `within` is how long a request may stay unanswered.
    pub(super) fn begin(
        backend: &'a Arc<dyn Backend>,
        state_dir: Option<&Path>,
        digest: &blake3::Hash,
        options: &ImportArgs,
        within: Duration,
    ) -> Result<(Self, bool), Failure> {
        let mut signer = backend.signer().map_err(Failure::service)?;
        // Resuming needs the session's signing key. If a custom driver does not expose that key,
        // store no progress.
        let state_dir = state_dir.filter(|_| signer.as_ref().is_none_or(|it| it.key().is_some()));
        let (state, resumed) = match state_dir {
            None => (None, false),
            Some(directory) => {
                let unusable = |error| unusable_state(directory, &error);
                let (file, anew) = (&options.file, options.anew);
                let begun = ImportState::begin(directory, digest, file, anew, signer.as_ref());
                let (state, resumed) = begun.map_err(unusable)?;
                // Sign with the stored key, which for a resumed import is that of the earlier run.
                signer = signer.map(|model| state.signer(&model)).transpose().map_err(unusable)?;
                (Some(state), resumed)
            }
        };
        let signer = signer.map(Arc::new);
        // A signed session gets its id from the signer. Any other id is stored, or else random.
        let id = match (&state, &signer) {
            (_, Some(signer)) => signer.session(),
            (Some(state), None) => state.session(),
            (None, None) => SessionId::random().map_err(Failure::service)?,
        };
        let (groups, renewed) = (HashMap::new(), Instant::now());
        // Only with several groups must the session track the group of each namespace.
        let namespaces = (backend.status().groups.len() > 1).then(HashSet::new);
        let earlier_groups = state.iter().flat_map(ImportState::groups);
        let session = Self {
            earlier_groups: earlier_groups.copied().map(GroupId::new).collect(),
            unanswered: HashSet::new(),
            pass: state.as_ref().map(ImportState::pass).cloned().unwrap_or_default(),
            backend,
            id,
            signer,
            state,
            groups,
            namespaces,
            renewed,
            within,
        };
        Ok((session, resumed))
    }

    /// Returns `shard`, addressed to the group that had it when this run first saw it.
    ///
    /// A run never changes that group, because the lines in flight would lose their order.
    pub(super) async fn addressed(&mut self, shard: &ShardKey) -> Result<ShardKey, Failure> {
        let Some(namespaces) = &mut self.namespaces else { return Ok(shard.clone()) };
        if let Some(known) = namespaces.get(shard) {
            return Ok(known.clone());
        }
        let reached = self.backend.read_barrier(shard, Consistency::Linearizable, self.within);
        let group = reached.await.map_err(Failure::service)?.group;
        // A frame goes to its namespace's home group by default. Name the group only if the
        // namespace has moved.
        let is_home = group == self.backend.group(shard);
        let addressed = if is_home { shard.clone() } else { shard.in_group(group) };
        namespaces.insert(addressed.clone());
        if !is_home && let Some(state) = &mut self.state {
            state.moved().map_err(state_failure)?;
        }
        Ok(addressed)
    }

    /// Returns what an earlier run achieved for a line, if its namespace may have moved since.
    ///
    /// The present group of `shard` would not recognise a line that another group has applied.
    pub(super) async fn outcome_before_move(
        &mut self,
        shard: &ShardKey,
        serial: u64,
    ) -> Result<Option<Earlier>, Failure> {
        if !self.state.as_ref().is_some_and(ImportState::has_moved) {
            return Ok(None);
        }
        let shards: Vec<_> = self.earlier_groups.iter().map(|it| shard.in_group(*it)).collect();
        for shard in &shards {
            // A frame settles the earlier lines of all groups.
            if serial < self.first_serial(shard, serial).await? {
                return Ok(Some(Earlier::Done));
            }
        }
        // No run got further than one window beyond the settled lines.
        if self.unanswered.len() >= WINDOW_FRAMES {
            return Ok(None);
        }
        for shard in &shards {
            let refusal = match self.decision(shard, serial).await? {
                None => None,
                Some(Decision::Accept(commit)) => operation::refusal(&commit.reply),
                Some(Decision::Reject(why)) if Moved::from_rejection(&why).is_none() => {
                    Some(why.to_string())
                }
                Some(_) => continue,
            };
            return Ok(Some(refusal.map_or(Earlier::Done, Earlier::Refused)));
        }
        self.unanswered.insert(serial);
        Ok(None)
    }

    pub(super) const fn pass(&self) -> &Pass {
        &self.pass
    }

    /// Stores the next pass, before its frames settle the refusals of this one.
    pub(super) fn begin_pass(&mut self, pass: Pass) -> Result<(), Failure> {
        if let Some(state) = &mut self.state {
            state.begin_pass(pass.clone()).map_err(state_failure)?;
        }
        self.pass = pass;
        Ok(())
    }

    /// Returns the id of the frame for a line in this pass.
    pub(super) fn frame_id(&self, line: u64) -> FrameId {
        FrameId { session: self.id, serial: self.pass.serial(line) }
    }

    /// Returns whether an earlier run has proposed a line in this pass, and it was decided.
    pub(super) async fn is_decided(&self, shard: &ShardKey, line: u64) -> Result<bool, Failure> {
        let decision = self.decision(shard, self.pass.serial(line)).await?;
        Ok(matches!(decision, Some(Decision::Accept(_) | Decision::Reject(_))))
    }

    /// Returns a task that proposes the chunk until each of its frames is answered.
    pub(super) fn propose(
        &self,
        chunk: Chunk,
    ) -> impl Future<Output = Result<ChunkResult, Failure>> + use<> {
        chunk.propose(Arc::clone(self.backend), self.signer.clone(), self.within)
    }

    /// Returns whether any run of this import has recorded a refused line.
    pub(super) fn has_refused(&self) -> bool {
        self.state.as_ref().is_some_and(ImportState::has_refused)
    }

    /// Records for later runs that a line was refused.
    pub(super) fn record_refusal(&mut self) -> Result<(), Failure> {
        self.state.as_mut().map_or(Ok(()), ImportState::refused).map_err(state_failure)
    }

    /// Returns the first serial to propose in the group of `shard`. Opens the session on the first
    /// use of a group.
    pub(super) async fn first_serial(
        &mut self,
        shard: &ShardKey,
        serial: u64,
    ) -> Result<u64, Failure> {
        let group = self.backend.group(shard).number();
        if let Some((_, first)) = self.groups.get(&group) {
            return Ok(*first);
        }
        let first = if self.state.as_ref().is_some_and(|state| state.is_open_in(group)) {
            self.first_unsettled(shard).await?
        } else {
            self.open(shard).await?;
            if let Some(state) = &mut self.state {
                state.opened(group).map_err(state_failure)?;
            }
            serial
        };
        self.groups.insert(group, (shard.clone(), first));
        Ok(first)
    }

    /// Asks the group how far the earlier run got: the smallest serial that is not settled.
    async fn first_unsettled(&self, shard: &ShardKey) -> Result<u64, Failure> {
        // No line has this number, so it counts as settled only if the session has ended.
        let mut unsettled = FrameId::CLOSE - 1;
        if self.is_settled(shard, unsettled).await? {
            return Err(Failure::service(SESSION_GONE));
        }
        let mut settled = 0;
        // Search exponentially first: line numbers are small compared to the range of serials.
        let mut probe = 1;
        while probe < unsettled && self.is_settled(shard, probe).await? {
            settled = probe;
            probe = probe.saturating_mul(2);
        }
        unsettled = unsettled.min(probe);
        while unsettled - settled > 1 {
            let middle = settled + (unsettled - settled) / 2;
            if self.is_settled(shard, middle).await? {
                settled = middle;
            } else {
                unsettled = middle;
            }
        }
        Ok(unsettled)
    }

    async fn is_settled(&self, shard: &ShardKey, serial: u64) -> Result<bool, Failure> {
        Ok(self.decision(shard, serial).await?.is_none())
    }

    /// Returns the decision on a line in the group of `shard`, or `None` if the line is settled.
    async fn decision(&self, shard: &ShardKey, serial: u64) -> Result<Option<Decision>, Failure> {
        let id = FrameId { session: self.id, serial };
        let deadline = Instant::now() + self.within;
        let mut backoff = BACKOFF;
        loop {
            match self.backend.decision(shard, id, self.within.min(ATTEMPT_TIMEOUT)).await {
                Ok(decision) => return Ok(Some(decision)),
                Err(ReadError::Forgotten) => return Ok(None),
                // An election is in progress, or a node is restarting.
                Err(error)
                    if error.kind() == ErrorKind::Unavailable && Instant::now() < deadline => {}
                Err(error) => return Err(Failure::service(error)),
            }
            tokio::time::sleep(backoff.pause()).await;
        }
    }

    /// Reopens the session in every group in use, before it expires.
    pub(super) async fn renew_if_due(&mut self) -> Result<(), Failure> {
        if self.renewed.elapsed() <= RENEW_INTERVAL {
            return Ok(());
        }
        for (shard, _) in self.groups.values() {
            self.open(shard).await?;
        }
        self.renewed = Instant::now();
        Ok(())
    }

    /// Opens the session in the group that holds the namespace `shard`. Retries temporary failures
    /// until `self.within` has passed.
    async fn open(&self, shard: &ShardKey) -> Result<(), Failure> {
        let deadline = Instant::now() + self.within;
        let mut backoff = BACKOFF;
        loop {
            let open = match &self.signer {
                Some(signer) => signer.open_session(shard, &self.backend.status()),
                None => Ok(Frame::open_session(self.id, shard.clone())),
            };
            let open = open.map_err(Failure::service)?;
            let problem = match self.backend.propose(open, self.within.min(ATTEMPT_TIMEOUT)).await {
                Ok(Decision::Accept(_)) => return Ok(()),
                // A signed frame that opens a session has an expiry time, computed from the group's
                // clock in the last status. In an idle group that reading can be so old that the
                // frame has already expired. The rejection updates the clock, so retry.
                Ok(Decision::Reject(rejection @ Rejection::Expired)) => rejection.to_string(),
                Ok(Decision::Reject(rejection)) => return Err(Failure::service(rejection)),
                // Under the Byzantine driver, a client believes a decision only with a proof. When
                // an import resumes, the nodes may no longer have the proof that its session was
                // opened, so no decision arrives. Trust a node that reports the session as open.
                // That is safe, because the decision on each imported line has its own proof.
                Ok(Decision::Timeout | Decision::Undecided) if self.is_open(shard).await => {
                    return Ok(());
                }
                Ok(Decision::Timeout | Decision::Undecided) => "no decision in time".to_string(),
                Err(error) if error.kind() == ErrorKind::Unavailable => error.to_string(),
                Err(ProposeError::SessionEnded) => return Err(Failure::service(SESSION_GONE)),
                Err(error) => return Err(Failure::service(error)),
            };
            if Instant::now() > deadline {
                return Err(Failure::service(format!(
                    "the session could not be opened: {problem}"
                )));
            }
            tokio::time::sleep(backoff.pause()).await;
        }
    }

    /// Returns whether a node reports the session as open.
    async fn is_open(&self, shard: &ShardKey) -> bool {
        let id = FrameId { session: self.id, serial: FrameId::OPEN };
        let decision = self.backend.decision(shard, id, self.within.min(ATTEMPT_TIMEOUT)).await;
        matches!(decision, Ok(Decision::Accept(_)))
    }

    /// Removes the stored progress and closes the session, once every line is answered.
    pub(super) async fn finish(&mut self) -> Result<(), Failure> {
        if let Some(state) = self.state.take() {
            state.finish().map_err(state_failure)?;
        }
        for (shard, _) in self.groups.values() {
            let mut close = Frame::close_session(self.id, shard.clone());
            sign(self.signer.as_deref(), std::slice::from_mut(&mut close))?;
            if let Err(error) = self.backend.propose(close, self.within.min(ATTEMPT_TIMEOUT)).await
            {
                // The unused session expires eventually.
                tracing::warn!(%error, "the session of the import was not closed");
            }
        }
        Ok(())
    }
}

/// Reports an I/O error on the import's state file.
fn state_failure(error: std::io::Error) -> Failure {
    Failure::data(format!("cannot save the progress of the import: {error}"))
}

fn unusable_state(directory: &Path, error: &std::io::Error) -> Failure {
    Failure::data(format!(
        "cannot save the progress of the import in {}: {error}; choose a directory with --state",
        directory.display()
    ))
}
