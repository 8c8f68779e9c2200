//! `quorate import`: imports each line of a file exactly once, even across kills and restarts.
//!
//! ```text
//! file --> lines --> chunk --> propose_many --> answers --> summary
//!            |         |            |
//!            |         |            +-- up to WINDOW_FRAMES and WINDOW_BYTES unsettled
//!            |         +-- shares no key with another chunk in flight
//!            +-- bad lines are reported and skipped; the line number is the serial
//! ```
//!
//! 1. A frame's serial is its line number, and the session is stored under the file's digest. A
//!    line that is proposed again is therefore the same frame, and gets the same answer.
//! 2. A frame settles all serials below the oldest unanswered line. A resumed import asks the group
//!    for the first unsettled serial, and continues from that line.
//! 3. Lines with the same key are decided in file order: the contract preserves the order within a
//!    chunk, and chunks in flight share no key.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs::File;
use std::io::{BufReader, Seek};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate::limits::{FRAME_BYTES_MAX, SESSION_IDLE_MS, SESSION_UNSETTLED_MAX};
use quorate::{
    Commit, Decision, Durability, Frame, FrameId, ProposeError, ReadError, Rejection, Replicator,
    SessionId, ShardKey, Signer,
};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::cli::{ImportArgs, Output};
use crate::exit::{Exit, Failure};
use crate::import_state::ImportState;
use crate::ndjson::{BadLine, Line, Lines};
use crate::operation;
use crate::output::print_done;
use crate::progress::Progress;
use crate::summary::Summary;
use crate::target::{Target, TargetSpec};
use crate::within::Within;

/// Maximum number of frames in flight or unsettled.
const WINDOW_FRAMES: usize = SESSION_UNSETTLED_MAX;

/// Maximum frames per chunk: a quarter of the window, so that log writes overlap with answers.
const CHUNK_FRAMES: usize = WINDOW_FRAMES / 4;

/// Maximum payload bytes per chunk. One frame of the largest size always fits.
const CHUNK_BYTES: usize = FRAME_BYTES_MAX;

/// Maximum payload bytes in flight or unsettled. A slow link must carry this much within
/// [`ATTEMPT_TIMEOUT`], or every attempt would time out.
const WINDOW_BYTES: usize = 16 << 20;

/// How long one attempt may take.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// First retry delay after a transient error; doubles up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(10);

/// Maximum retry delay.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// How often the import renews its session in every group that it has used. A session expires after
/// [`SESSION_IDLE_MS`] without use, and a namespace may reappear anywhere in the file.
const RENEW_INTERVAL: Duration = Duration::from_millis(SESSION_IDLE_MS / 5);

/// Maximum number of bad lines to print. Further ones are only counted.
const BAD_SHOWN_MAX: usize = 100;

/// The error message for an expired import session.
///
/// The session is not reopened, because it could no longer detect duplicates.
const SESSION_GONE: &str = "\
cannot resume the import because its session has expired; the imported lines remain; use --anew \
to import the file from its first line";

/// Resuming needs an input that can be read again.
const NOT_A_FILE: &str = "\
only a regular file can be imported, because resuming reads it again; save the lines to a file \
first";

pub(crate) async fn run(
    spec: TargetSpec,
    arguments: &ImportArgs,
    within: Within,
    output: Output,
) -> Result<Exit, Failure> {
    // Check first, so that an unreadable file does not leave an empty data directory behind.
    check(&arguments.file)?;
    let state_dir = match &arguments.state {
        Some(state) => state.clone(),
        None => spec.import_state()?,
    };
    let target = spec.open().await?;
    // A local in-memory node loses its data when this process exits.
    let forgets =
        matches!(&target, Target::Node(node) if node.status().durability == Durability::Memory);
    let state_dir = (!forgets).then_some(&*state_dir);
    let imported = import(&target.replicator(), state_dir, arguments, within.time()).await;
    let result = imported.map(|summary| {
        print_done(output, || summary.json(), || summary.to_string());
        if summary.is_clean() { Exit::Done } else { Exit::Problems }
    });
    target.close(result).await
}

/// Checks that the input is a readable regular file.
fn check(file: &Path) -> Result<(), Failure> {
    let problem =
        |problem: &dyn std::fmt::Display| Failure::usage(format!("{}: {problem}", file.display()));
    if file.as_os_str() == "-" {
        return Err(problem(&NOT_A_FILE));
    }
    let metadata = File::open(file).and_then(|file| file.metadata());
    let metadata = metadata.map_err(|error| problem(&error))?;
    match (metadata.is_dir(), metadata.is_file()) {
        (true, _) => Err(problem(&std::io::Error::from(std::io::ErrorKind::IsADirectory))),
        (false, false) => Err(problem(&NOT_A_FILE)),
        (false, true) => Ok(()),
    }
}

/// Imports a file. Problems with single lines go into the summary; an error aborts the import.
async fn import(
    replicator: &Arc<dyn Replicator>,
    state_dir: Option<&Path>,
    options: &ImportArgs,
    within: Duration,
) -> Result<Summary, Failure> {
    let named =
        |error: std::io::Error| Failure::usage(format!("{}: {error}", options.file.display()));
    let mut file = File::open(&options.file).map_err(named)?;
    let bytes_total = file.metadata().map_err(named)?.len();
    let mut hasher = blake3::Hasher::new();
    hasher.update_reader(&file).map_err(named)?;
    file.rewind().map_err(named)?;
    let digest = hasher.finalize();

    let status = replicator.status();
    let signer = replicator.signer().map_err(Failure::service)?.map(Arc::new);
    // A signed import cannot resume, because its signing key is not stored.
    let state_dir = state_dir.filter(|_| signer.is_none());
    let (state, resumed) = match state_dir {
        None => (None, false),
        Some(directory) => {
            let (state, resumed) =
                ImportState::begin(directory, &digest, &options.file, options.anew)
                    .map_err(|error| unusable_state(directory, &error))?;
            (Some(state), resumed)
        }
    };
    let session = match (&state, &signer) {
        (_, Some(signer)) => signer.session(),
        (Some(state), None) => state.session(),
        (None, None) => SessionId::random().map_err(Failure::service)?,
    };
    let mut import = Import {
        replicator,
        file: &options.file,
        lines: Lines::new(BufReader::with_capacity(1 << 20, file)),
        held: None,
        within,
        session,
        signer,
        state,
        groups: HashMap::new(),
        renewed: Instant::now(),
        window: Window::default(),
        rate_limit: options.rate.map(RateLimit::new),
        progress: Progress::new(bytes_total, options.report_every),
        summary: Summary::new(&options.file, &digest, resumed, &status),
    };
    if resumed {
        import.progress.log("resuming the unfinished import of this file");
    }
    if import.state.as_ref().is_some_and(ImportState::has_refused) {
        import.summary.refused_before = true;
        import.progress.log(
            "an earlier run reported refused lines; use --anew to propose all lines and see the \
             refusals again",
        );
    }
    let begun = Instant::now();
    import.run().await?;
    import.finish().await?;
    import.progress.finish();
    import.summary.elapsed = begun.elapsed();
    Ok(import.summary)
}

#[derive(Debug)]
struct Import<'a> {
    replicator: &'a Arc<dyn Replicator>,
    file: &'a Path,
    lines: Lines<BufReader<File>>,
    /// A line that has been read and must wait for a later chunk.
    held: Option<(u64, Line)>,
    session: SessionId,
    /// Set if the cluster requires signed frames.
    signer: Option<Arc<Signer>>,
    state: Option<ImportState>,
    /// For each group in use: the first shard seen, and the first unsettled serial.
    groups: HashMap<u32, (ShardKey, u64)>,
    /// When the session was last renewed in all groups.
    renewed: Instant,
    /// How long a request may stay unanswered before the import gives up.
    within: Duration,
    window: Window,
    rate_limit: Option<RateLimit>,
    progress: Progress,
    summary: Summary,
}

impl Import<'_> {
    /// Proposes all lines and collects their answers.
    async fn run(&mut self) -> Result<(), Failure> {
        let mut in_flight = JoinSet::new();
        loop {
            if self.renewed.elapsed() > RENEW_INTERVAL {
                self.renew().await?;
            }
            let mut wait = None;
            // Fill the window as far as the rate limit allows.
            while let Some(capacity) = self.window.capacity() {
                let capacity = match &self.rate_limit {
                    None => capacity,
                    Some(rate_limit) => match rate_limit.allowed() {
                        Ok(allowed) => capacity.min(allowed),
                        Err(pause) => {
                            wait = Some(pause);
                            break;
                        }
                    },
                };
                let Some(chunk) = self.next_chunk(capacity).await? else { break };
                if let Some(rate_limit) = &mut self.rate_limit {
                    rate_limit.sent += chunk.frames.len() as u64;
                }
                self.window.sent(&chunk);
                in_flight.spawn(chunk.propose(
                    Arc::clone(self.replicator),
                    self.signer.clone(),
                    self.within,
                ));
            }
            let answered = match (wait, in_flight.is_empty()) {
                (None, true) => return Ok(()),
                (None, false) => in_flight.join_next().await,
                // Wait for the rate limit, and collect answers meanwhile.
                (Some(pause), true) => {
                    tokio::time::sleep(pause).await;
                    continue;
                }
                (Some(pause), false) => tokio::select! {
                    () = tokio::time::sleep(pause) => continue,
                    answered = in_flight.join_next() => answered,
                },
            };
            let answered = answered.expect("a chunk is in flight").map_err(Failure::service)??;
            self.take(answered)?;
        }
    }

    /// Returns the next chunk of at most `capacity` frames. Returns `None` at the end of the file,
    /// or while the next line must wait for a chunk in flight.
    async fn next_chunk(&mut self, capacity: usize) -> Result<Option<Chunk>, Failure> {
        let mut chunk = Chunk::default();
        while chunk.frames.len() < capacity {
            let Some((number, line)) = self.next_line()? else { break };
            // Validate before skipping, so that a resumed import reports all bad lines again.
            let payload = match operation::encode(&line) {
                Ok(payload) => payload,
                Err(reason) => {
                    self.bad(BadLine { line: number, column: None, reason });
                    continue;
                }
            };
            if number < self.first_serial(&line.shard, number).await? {
                self.summary.already += 1;
                continue;
            }
            let key = (line.shard.clone(), line.key.clone());
            let full = !chunk.frames.is_empty() && chunk.bytes + payload.len() > CHUNK_BYTES;
            if full || self.window.keys.contains(&key) {
                self.held = Some((number, line));
                break;
            }
            chunk.bytes += payload.len();
            self.summary.bytes += payload.len() as u64;
            let id = FrameId { session: self.session, serial: number };
            chunk.frames.push(Frame::new(id, line.shard, payload));
            chunk.keys.insert(key);
        }
        let Some(first) = chunk.frames.first() else { return Ok(None) };
        let settled = self.window.oldest().unwrap_or(first.id.serial);
        chunk.frames.iter_mut().for_each(|frame| frame.settled = settled);
        Ok(Some(chunk))
    }

    /// Returns the next valid line, and reports the bad lines before it.
    fn next_line(&mut self) -> Result<Option<(u64, Line)>, Failure> {
        if let Some(held) = self.held.take() {
            return Ok(Some(held));
        }
        loop {
            let next = self
                .lines
                .next()
                .map_err(|error| Failure::usage(format!("{}: {error}", self.file.display())))?;
            match next {
                None => return Ok(None),
                Some((number, Ok(line))) => return Ok(Some((number, line))),
                Some((_, Err(bad))) => self.bad(bad),
            }
        }
    }

    fn bad(&mut self, bad: BadLine) {
        self.summary.bad_lines += 1;
        self.show(bad);
    }

    /// Prints a bad line, unless too many have been printed already.
    fn show(&mut self, bad: BadLine) {
        if self.summary.problems.len() < BAD_SHOWN_MAX {
            self.progress.log(&format!("{}:{bad}", self.file.display()));
            self.summary.problems.push(bad);
        } else if self.summary.problems_hidden == 0 {
            self.progress.log("further bad lines are counted but not shown");
            self.summary.problems_hidden = 1;
        } else {
            self.summary.problems_hidden += 1;
        }
    }

    /// Returns the first serial to propose in the group of `shard`. Opens the session on the first
    /// use of a group.
    async fn first_serial(&mut self, shard: &ShardKey, serial: u64) -> Result<u64, Failure> {
        let group = self.replicator.group(shard).number();
        if let Some((_, first)) = self.groups.get(&group) {
            return Ok(*first);
        }
        let first = if self.state.as_ref().is_some_and(|state| state.is_open_in(group)) {
            self.first_unsettled(shard).await?
        } else {
            self.open_session(shard).await?;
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
        let id = FrameId { session: self.session, serial };
        let deadline = Instant::now() + self.within;
        let mut pause = PAUSE_MIN;
        loop {
            match self.replicator.decision(shard, id, self.within.min(ATTEMPT_TIMEOUT)).await {
                Ok(_) => return Ok(false),
                Err(ReadError::Forgotten) => return Ok(true),
                // An election is in progress, or a node is restarting.
                Err(
                    ReadError::Timeout
                    | ReadError::Overloaded { .. }
                    | ReadError::Unreachable { .. },
                ) if Instant::now() < deadline => {}
                Err(error) => return Err(Failure::service(error)),
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    /// Reopens the session in every group in use, so that it does not expire.
    async fn renew(&mut self) -> Result<(), Failure> {
        for (shard, _) in self.groups.values() {
            self.open_session(shard).await?;
        }
        self.renewed = Instant::now();
        Ok(())
    }

    async fn open_session(&self, shard: &ShardKey) -> Result<(), Failure> {
        let deadline = Instant::now() + self.within;
        let mut pause = PAUSE_MIN;
        loop {
            let open = match &self.signer {
                Some(signer) => signer.open_session(shard, &self.replicator.status()),
                None => Ok(Frame::open_session(self.session, shard.clone())),
            };
            let open = open.map_err(Failure::service)?;
            let problem =
                match self.replicator.propose(open, self.within.min(ATTEMPT_TIMEOUT)).await {
                    Ok(Decision::Accept(_)) => return Ok(()),
                    // The log time that an idle group last reported was stale.
                    Ok(Decision::Reject(rejection @ Rejection::Expired)) => rejection.to_string(),
                    Ok(Decision::Reject(rejection)) => return Err(Failure::service(rejection)),
                    // Nodes may no longer have the proof of an old opening. An unproven answer is
                    // enough here, because every line gets its own proof.
                    Ok(Decision::Timeout | Decision::Undecided) if self.is_open(shard).await => {
                        return Ok(());
                    }
                    Ok(Decision::Timeout | Decision::Undecided) => {
                        "no decision in time".to_string()
                    }
                    Err(error) if is_transient(&error) => error.to_string(),
                    Err(ProposeError::SessionEnded) => return Err(Failure::service(SESSION_GONE)),
                    Err(error) => return Err(Failure::service(error)),
                };
            if Instant::now() > deadline {
                return Err(Failure::service(format!(
                    "the session could not be opened: {problem}"
                )));
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    /// Returns whether a node reports the session as open.
    async fn is_open(&self, shard: &ShardKey) -> bool {
        let id = FrameId { session: self.session, serial: FrameId::OPEN };
        let decision = self.replicator.decision(shard, id, self.within.min(ATTEMPT_TIMEOUT)).await;
        matches!(decision, Ok(Decision::Accept(_)))
    }

    fn take(&mut self, answered: ChunkResult) -> Result<(), Failure> {
        self.window.answered(&answered);
        self.summary.timeouts += answered.timeouts;
        for (serial, outcome) in answered.outcomes {
            self.summary.frames += 1;
            let took = u64::try_from(outcome.took.as_micros()).unwrap_or(u64::MAX);
            self.summary.latency_us.saturating_record(took);
            let reason = match outcome.answer {
                Answer::Accepted(commit) => match operation::refusal(&commit.reply) {
                    None => {
                        self.summary.accepted += 1;
                        continue;
                    }
                    Some(reason) => reason,
                },
                Answer::Rejected(reason) => reason,
            };
            self.summary.rejected += 1;
            self.show(BadLine { line: serial, column: None, reason });
        }
        // Record refusals before a later frame settles them.
        if self.summary.rejected > 0
            && let Some(state) = &mut self.state
        {
            state.refused().map_err(state_failure)?;
        }
        self.progress.update(self.summary.frames, self.lines.bytes());
        Ok(())
    }

    /// Removes the stored progress and closes the session, once every line is answered.
    async fn finish(&mut self) -> Result<(), Failure> {
        if let Some(state) = self.state.take() {
            state.finish().map_err(state_failure)?;
        }
        for (shard, _) in self.groups.values() {
            let mut close = Frame::close_session(self.session, shard.clone());
            sign(self.signer.as_deref(), std::slice::from_mut(&mut close))?;
            if let Err(error) =
                self.replicator.propose(close, self.within.min(ATTEMPT_TIMEOUT)).await
            {
                // The unused session expires eventually.
                tracing::warn!(%error, "the session of the import was not closed");
            }
        }
        Ok(())
    }
}

/// Frames that are in flight, or answered and not yet settled.
#[derive(Debug, Default)]
struct Window {
    /// By the first serial. Chunks are sent in the order of serials.
    chunks: BTreeMap<u64, InFlightChunk>,
    frames: usize,
    bytes: usize,
    keys: HashSet<(ShardKey, String)>,
}

/// A chunk in the window.
#[derive(Debug)]
struct InFlightChunk {
    frames: usize,
    bytes: usize,
    is_answered: bool,
}

impl Window {
    /// Returns the maximum frames of the next chunk. Returns `None` until a full chunk fits,
    /// because many small chunks are inefficient.
    fn capacity(&self) -> Option<usize> {
        let has_capacity =
            self.frames + CHUNK_FRAMES <= WINDOW_FRAMES && self.bytes + CHUNK_BYTES <= WINDOW_BYTES;
        has_capacity.then_some(CHUNK_FRAMES)
    }

    /// The oldest serial that waits for its answer.
    fn oldest(&self) -> Option<u64> {
        self.chunks.first_key_value().map(|(serial, _)| *serial)
    }

    fn sent(&mut self, chunk: &Chunk) {
        let first = chunk.frames.first().expect("no chunk is empty").id.serial;
        let (frames, bytes) = (chunk.frames.len(), chunk.bytes);
        self.chunks.insert(first, InFlightChunk { frames, bytes, is_answered: false });
        self.frames += frames;
        self.bytes += bytes;
        self.keys.extend(chunk.keys.iter().cloned());
    }

    fn answered(&mut self, answered: &ChunkResult) {
        let (first, _) = answered.outcomes.first().expect("no chunk is empty");
        self.chunks.get_mut(first).expect("the chunk is in the window").is_answered = true;
        for key in &answered.keys {
            self.keys.remove(key);
        }
        while let Some(oldest) = self.chunks.first_entry()
            && oldest.get().is_answered
        {
            let settled = oldest.remove();
            self.frames -= settled.frames;
            self.bytes -= settled.bytes;
        }
    }
}

/// Signs the frames of one call, if the cluster requires signatures.
fn sign(signer: Option<&Signer>, frames: &mut [Frame]) -> Result<(), Failure> {
    signer.map_or(Ok(()), |signer| signer.sign(frames)).map_err(Failure::service)
}

/// Frames that are proposed together, in the order of their serials.
#[derive(Debug, Default)]
struct Chunk {
    frames: Vec<Frame>,
    /// Total size of the payloads.
    bytes: usize,
    keys: HashSet<(ShardKey, String)>,
}

#[derive(Debug)]
struct ChunkResult {
    outcomes: Vec<(u64, Outcome)>,
    keys: HashSet<(ShardKey, String)>,
    timeouts: u64,
}

#[derive(Debug)]
struct Outcome {
    answer: Answer,
    /// From the first attempt to the answer.
    took: Duration,
}

#[derive(Debug)]
enum Answer {
    Accepted(Commit),
    Rejected(String),
}

impl Chunk {
    /// Proposes until every frame is answered. Retries are safe: they keep the ids and the order.
    async fn propose(
        self,
        replicator: Arc<dyn Replicator>,
        signer: Option<Arc<Signer>>,
        within: Duration,
    ) -> Result<ChunkResult, Failure> {
        let begun = Instant::now();
        let Self { frames, keys, .. } = self;
        let mut outcomes: Vec<Option<Outcome>> = frames.iter().map(|_| None).collect();
        let mut timeouts = 0;
        let mut pause = PAUSE_MIN;
        let mut retry_until = begun + within;
        // Maximum frames per call. Drops to one after an invalid call, to find the bad frame.
        let mut frames_per_call = frames.len();
        loop {
            let open: Vec<usize> = (0..frames.len())
                .filter(|at| outcomes[*at].is_none())
                .take(frames_per_call)
                .collect();
            if open.is_empty() {
                break;
            }
            let mut offered: Vec<_> = open.iter().map(|at| frames[*at].clone()).collect();
            sign(signer.as_deref(), &mut offered)?;
            let mut answered = |at: usize, answer| {
                outcomes[at] = Some(Outcome { answer, took: begun.elapsed() });
                retry_until = Instant::now() + within;
            };
            let waiting_for =
                match replicator.propose_many(offered, within.min(ATTEMPT_TIMEOUT)).await {
                    Ok(decisions) => {
                        let before = timeouts;
                        for (at, decision) in open.into_iter().zip(decisions) {
                            match decision {
                                Decision::Accept(commit) => answered(at, Answer::Accepted(commit)),
                                Decision::Reject(why) => {
                                    answered(at, Answer::Rejected(why.to_string()))
                                }
                                Decision::Timeout | Decision::Undecided => timeouts += 1,
                            }
                        }
                        if timeouts == before {
                            pause = PAUSE_MIN;
                            continue;
                        }
                        "no decision in time".to_string()
                    }
                    Err(error @ (ProposeError::TooLarge { .. } | ProposeError::Invalid { .. })) => {
                        if open.len() == 1 {
                            answered(open[0], Answer::Rejected(error.to_string()));
                        }
                        frames_per_call = 1;
                        continue;
                    }
                    Err(error) if is_transient(&error) => error.to_string(),
                    Err(error) => {
                        return Err(Failure::service(format!(
                            "{error}; run the same command again to resume"
                        )));
                    }
                };
            if Instant::now() > retry_until {
                // A verifying client never accepts a decision whose proof has been trimmed.
                return Err(Failure::service(format!(
                    "no frame was answered for {} s: {waiting_for}; run the same command again to \
                     resume. If the cluster answers other clients, its logs may no longer hold \
                     the proofs of earlier lines; then start over with --anew",
                    within.as_secs_f64()
                )));
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
        let outcomes = frames.iter().zip(outcomes).map(|(frame, outcome)| {
            (frame.id.serial, outcome.expect("the loop ends when all are answered"))
        });
        Ok(ChunkResult { outcomes: outcomes.collect(), keys, timeouts })
    }
}

/// Returns whether a retry may succeed.
fn is_transient(error: &ProposeError) -> bool {
    matches!(
        error,
        ProposeError::Overloaded { .. }
            | ProposeError::NotLeader { .. }
            | ProposeError::Unreachable { .. }
    )
}

/// Limits the average number of frames per second since the start.
#[derive(Debug)]
struct RateLimit {
    rate: f64,
    begun: Instant,
    sent: u64,
}

impl RateLimit {
    fn new(rate: u64) -> Self {
        Self { rate: rate as f64, begun: Instant::now(), sent: 0 }
    }

    /// How many frames may be sent now, or how long until the next one may.
    fn allowed(&self) -> Result<usize, Duration> {
        let due = (self.begun.elapsed().as_secs_f64() * self.rate) as u64 + 1;
        if due > self.sent {
            return Ok(usize::try_from(due - self.sent).unwrap_or(usize::MAX));
        }
        let next = Duration::from_secs_f64(self.sent as f64 / self.rate);
        Err(next.saturating_sub(self.begun.elapsed()).max(Duration::from_millis(1)))
    }
}

/// Reports an I/O error on the import's state file.
fn state_failure(error: std::io::Error) -> Failure {
    Failure::data(format!("cannot save the progress of the import: {error}"))
}

fn unusable_state(directory: &Path, error: &std::io::Error) -> Failure {
    Failure::data(format!(
        "cannot keep the progress of the import in {}: {error}; --state selects another directory",
        directory.display()
    ))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use quorate::kv::Op;

    use super::*;
    use crate::scripted::Scripted;

    const WITHIN: Duration = Duration::from_secs(60);
    const LINES: u64 = 3000;

    /// Writes lines that repeat keys, so that their order matters, plus bad and blank lines.
    fn write_file(directory: &Path) -> ImportArgs {
        let file = directory.join("lines.ndjson");
        let mut out = File::create(&file).unwrap();
        for number in 1..=LINES {
            match number % 100 {
                7 => writeln!(out).unwrap(),
                13 => writeln!(out, "{{\"org\":\"o\"}}").unwrap(),
                19 => writeln!(
                    out,
                    "{{\"org\":\"o\",\"ns\":\"n\",\"op\":\"del\",\"key\":\"k{}\"}}",
                    number % 700
                )
                .unwrap(),
                _ => writeln!(
                    out,
                    "{{\"org\":\"o\",\"ns\":\"n\",\"op\":\"put\",\"key\":\"k{}\",\"text\":\"{number}\"}}",
                    number % 700
                )
                .unwrap(),
            }
        }
        ImportArgs { file, rate: None, report_every: Some(u64::MAX), state: None, anew: false }
    }

    /// Returns the serials of each key, in the order of `frames`.
    fn by_key(frames: &[Frame]) -> BTreeMap<Vec<u8>, Vec<u64>> {
        let mut by_key: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for frame in frames {
            let key = match Op::decode(&frame.payload).unwrap() {
                Op::Put { key, .. } | Op::Delete { key, .. } => key.to_vec(),
                op => panic!("unexpected operation {op:?}"),
            };
            by_key.entry(key).or_default().push(frame.id.serial);
        }
        by_key
    }

    fn check_applied(node: &Scripted, seed: u64) {
        let applied = node.applied();
        assert_eq!(applied.len() as u64, LINES - 2 * LINES / 100, "seed {seed}: each line once");
        for (key, serials) in by_key(&applied) {
            assert!(
                serials.is_sorted_by(|a, b| a < b),
                "seed {seed}: key {key:?} in the order {serials:?}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn every_line_is_applied_once_and_in_the_order_of_its_key() {
        for seed in 1..=20 {
            let directory = tempfile::tempdir().unwrap();
            let arguments = write_file(directory.path());
            let node = Scripted::new(seed * 7919);
            let replicator: Arc<dyn Replicator> = Arc::clone(&node) as _;
            let summary =
                import(&replicator, Some(directory.path()), &arguments, WITHIN).await.unwrap();
            assert_eq!(summary.bad_lines, LINES / 100, "seed {seed}");
            assert_eq!(summary.accepted, LINES - 2 * LINES / 100, "seed {seed}");
            check_applied(&node, seed);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn stopped_import_resumes_without_duplicates() {
        for seed in 1..=20 {
            let directory = tempfile::tempdir().unwrap();
            let arguments = write_file(directory.path());
            let node = Scripted::new(seed * 104_729);
            let replicator: Arc<dyn Replicator> = Arc::clone(&node) as _;
            for stop_after in [0, 1, seed * 37, 256, 1024] {
                node.stop_after(Some(stop_after));
                let stopped = import(&replicator, Some(directory.path()), &arguments, WITHIN).await;
                assert_eq!(stopped.unwrap_err().exit, Exit::Service, "seed {seed}");
            }
            node.stop_after(None);
            let summary =
                import(&replicator, Some(directory.path()), &arguments, WITHIN).await.unwrap();
            assert!(summary.already > 0, "seed {seed}: nothing was settled before");
            assert_eq!(summary.bad_lines, LINES / 100, "seed {seed}");
            check_applied(&node, seed);
        }
    }

    /// A client with a genesis demands a proof that its session was opened.
    #[tokio::test(start_paused = true)]
    async fn an_import_outlives_the_proof_that_its_session_was_opened() {
        let directory = tempfile::tempdir().unwrap();
        let mut arguments = write_file(directory.path());
        let takes = 3 * RENEW_INTERVAL.as_secs();
        arguments.rate = Some(LINES / takes);
        let node = Scripted::new(11);
        node.forget_openings();
        let replicator: Arc<dyn Replicator> = Arc::clone(&node) as _;
        import(&replicator, Some(directory.path()), &arguments, WITHIN).await.unwrap();
        check_applied(&node, 11);
    }

    #[tokio::test(start_paused = true)]
    async fn resumed_import_reports_earlier_refusals() {
        let directory = tempfile::tempdir().unwrap();
        let arguments = write_file(directory.path());
        let node = Scripted::new(3);
        let replicator: Arc<dyn Replicator> = Arc::clone(&node) as _;
        node.refuse(1);
        node.stop_after(Some(2000));
        import(&replicator, Some(directory.path()), &arguments, WITHIN).await.unwrap_err();
        node.stop_after(None);
        let summary =
            import(&replicator, Some(directory.path()), &arguments, WITHIN).await.unwrap();
        assert!(summary.already > 0 && summary.rejected == 0, "its refusal is settled");
        assert!(summary.refused_before && !summary.is_clean());
    }

    #[test]
    fn large_frames_hit_the_byte_limit_of_the_window() {
        let mut window = Window::default();
        let mut serial = 0;
        while window.capacity().is_some() {
            serial += 1;
            let id = FrameId { session: SessionId::new([1; 16]), serial };
            let frame = Frame::new(id, ShardKey::new("o", "n").unwrap(), "");
            let chunk = Chunk { frames: vec![frame], bytes: CHUNK_BYTES, ..Chunk::default() };
            window.sent(&chunk);
        }
        assert_eq!(window.bytes, WINDOW_BYTES);
    }

    #[tokio::test(start_paused = true)]
    async fn expired_session_is_reported_and_not_reopened() {
        let directory = tempfile::tempdir().unwrap();
        let mut arguments = write_file(directory.path());
        let node = Scripted::new(5);
        let replicator: Arc<dyn Replicator> = Arc::clone(&node) as _;
        node.stop_after(Some(500));
        import(&replicator, Some(directory.path()), &arguments, WITHIN).await.unwrap_err();
        node.stop_after(None);
        node.end_sessions();
        let failure =
            import(&replicator, Some(directory.path()), &arguments, WITHIN).await.unwrap_err();
        assert!(failure.message.contains("--anew"), "{}", failure.message);
        assert_eq!(node.applied().len(), 500);
        arguments.anew = true;
        let summary =
            import(&replicator, Some(directory.path()), &arguments, WITHIN).await.unwrap();
        assert_eq!(summary.already, 0);
    }
}
