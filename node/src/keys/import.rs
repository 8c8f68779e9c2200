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
//!    A row of CSV counts as its first line, and an element of a JSON array as one line.
//! 2. A frame settles all serials below the oldest unanswered line. A resumed import asks the group
//!    for the first unsettled serial, and continues from that line. After a move, it asks all
//!    groups that it has used.
//! 3. Lines with the same key are decided in file order: the contract preserves the order within a
//!    chunk, and chunks in flight share no key.
//! 4. Lines that a rate limit refuses get new serials in a further [pass].

mod chunk;
mod csv;
mod cursor;
#[cfg(test)]
mod generated;
mod header;
mod json_array;
mod json_fields;
mod json_layout;
mod mapping;
mod operation;
mod pass;
mod progress;
mod rate_limit;
mod retry;
mod session;
mod source;
mod state;
mod summary;
mod table;
mod text;
mod window;

use std::collections::{HashMap, VecDeque};
use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate::config::Durability;
use quorate::plugin::Backend;
use quorate::{Bytes, Frame, Reply, ShardKey};
use tokio::task::JoinSet;
use tokio::time::Instant;

use self::chunk::{Answer, Chunk, ChunkResult};
use self::cursor::Location;
use self::pass::{PASS_PAUSE, Pace};
use self::progress::ImportProgress;
use self::rate_limit::RateLimit;
use self::session::{Earlier, Session};
use self::source::{ImportSource, Record};
use self::summary::Summary;
use self::window::{CHUNK_BYTES, WINDOW_BYTES, WINDOW_FRAMES, Window};
use crate::cli::{ImportArgs, Output};
use crate::exit::{Exit, Failure, is_forbidden};
use crate::keys::ndjson::BadLine;
use crate::nodes::target::{Target, TargetSpec};
use crate::nodes::within::Within;
use crate::terminal::output::print_done;

/// Maximum number of bad lines to print. Further ones are only counted.
const BAD_SHOWN_MAX: usize = 100;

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
    let source = ImportSource::new(open_regular(&arguments.file)?, arguments)?;
    let state_dir = match &arguments.state {
        Some(state) => state.clone(),
        None => spec.import_state()?,
    };
    let target = spec.open().await?;
    // A local in-memory node loses its data when this process exits.
    let forgets = matches!(&target, Target::Node(node) if node.any().status().durability == Durability::Memory);
    let state_dir = (!forgets).then_some(&*state_dir);
    let imported = import(&target.kv_backend(), state_dir, source, within.time()).await;
    let result = imported.and_then(|summary| {
        print_done(output, || summary.json(), || summary.to_string());
        match &summary.denial {
            Some(denial) => Err(Failure::service(denial)),
            None => Ok(if summary.is_clean() { Exit::Done } else { Exit::Problems }),
        }
    });
    target.close(result).await
}

/// Opens the input, which must be a regular file.
fn open_regular(file: &Path) -> Result<File, Failure> {
    let problem =
        |problem: &dyn std::fmt::Display| Failure::usage(format!("{}: {problem}", file.display()));
    if file.as_os_str() == "-" {
        return Err(problem(&NOT_A_FILE));
    }
    let opened = File::open(file).map_err(|error| problem(&error))?;
    let metadata = opened.metadata().map_err(|error| problem(&error))?;
    match (metadata.is_dir(), metadata.is_file()) {
        (true, _) => Err(problem(&std::io::Error::from(std::io::ErrorKind::IsADirectory))),
        (false, false) => Err(problem(&NOT_A_FILE)),
        (false, true) => Ok(opened),
    }
}

/// Imports a file. Problems with single lines go into the summary; an error aborts the import.
///
/// `state_dir` stores the progress, so that a later run can resume. With `None`, nothing is stored.
/// `within` is how long a request may stay unanswered.
async fn import(
    backend: &Arc<dyn Backend>,
    state_dir: Option<&Path>,
    source: ImportSource<'_>,
    within: Duration,
) -> Result<Summary, Failure> {
    let (ImportSource { options, digest, bytes_total, .. }, identity) =
        (&source, source.identity());
    let (options, digest, bytes_total) = (*options, *digest, *bytes_total);
    let status = backend.status();
    // The session lets the cluster detect repeated lines. An unfinished import of the same file
    // with the same options has the same `identity`, and its session is resumed.
    let (session, resumed) = Session::begin(backend, state_dir, &identity, options, within)?;
    let mut import = Import {
        file: &options.file,
        source,
        last_read: 0,
        held: VecDeque::new(),
        sent: HashMap::new(),
        limited: Vec::new(),
        pace: Pace::default(),
        session,
        window: Window::default(),
        rate_limit: options.rate.map(RateLimit::new),
        progress: ImportProgress::new(bytes_total, options.report_every),
        summary: Summary::new(&options.file, &digest, resumed, &status),
    };
    // Tell the user what was detected about the file, such as skipped title lines.
    import.source.notes().iter().for_each(|note| import.progress.log(note));
    if resumed {
        import.progress.log("resuming the unfinished import of this file");
    }
    if import.session.has_refused() {
        import.summary.refused_before = true;
        import.progress.log(
            "an earlier run reported refused lines; use --anew to propose all lines and see the \
             refusals again",
        );
    }
    let begun = Instant::now();
    import.run(resumed).await?;
    import.session.finish().await?;
    import.summary.elapsed = begun.elapsed();
    Ok(import.summary)
}

/// A line that is still to be applied.
#[derive(Debug)]
struct OpenLine {
    number: u64,
    location: Location,
    /// The namespace, addressed to its group, and the key.
    key: (ShardKey, String),
    payload: Bytes,
    /// Whether a rate limit refused it in this pass, before its namespace moved.
    was_limited: bool,
}

#[derive(Debug)]
struct Import<'a> {
    file: &'a Path,
    source: ImportSource<'a>,
    /// The number of the last valid line that was read.
    last_read: u64,
    /// Lines that have been read and must wait for a later chunk, in their order.
    held: VecDeque<OpenLine>,
    /// The lines in flight, by serial.
    sent: HashMap<u64, OpenLine>,
    /// The lines that a rate limit has refused in this pass.
    limited: Vec<OpenLine>,
    pace: Pace,
    session: Session<'a>,
    window: Window,
    rate_limit: Option<RateLimit>,
    progress: ImportProgress,
    summary: Summary,
}

impl Import<'_> {
    /// Proposes all lines and collects their answers.
    async fn run(&mut self, resumed: bool) -> Result<(), Failure> {
        self.run_pass().await?;
        if self.limited.is_empty() {
            return Ok(());
        }
        self.progress.log("a rate limit refuses writes; the import slows down to it");
        if resumed {
            self.recall().await?;
        }
        loop {
            self.held.extend(self.limited.drain(..));
            self.held.make_contiguous().sort_by_key(|line| line.number);
            let left = self.held.iter().map(|line| line.number);
            self.session.begin_pass(self.session.pass().next(self.last_read, left))?;
            self.pace.next_pass();
            tokio::time::sleep(PASS_PAUSE).await;
            self.run_pass().await?;
            if self.limited.is_empty() {
                return Ok(());
            }
        }
    }

    /// Collects the answers to the lines that an earlier run proposed in this pass, and this run
    /// has not reached. The next pass would otherwise apply them again.
    async fn recall(&mut self) -> Result<(), Failure> {
        let (mut undecided, mut lines, mut bytes) = (Vec::new(), 0, 0);
        // No run got further than one window beyond a refusal.
        while lines < WINDOW_FRAMES
            && bytes < WINDOW_BYTES
            && let Some(line) = self.next_open_line().await?
        {
            (lines, bytes) = (lines + 1, bytes + line.payload.len());
            if line.was_limited {
                self.limited.push(OpenLine { was_limited: false, ..line });
            } else if self.session.is_decided(&line.key.0, line.number).await? {
                // Only a repeated proposal reveals the reply to a principal that may not read.
                let mut chunk = Chunk::default();
                self.add(&mut chunk, line);
                self.window.sent(&chunk);
                let answered = self.session.propose(chunk).await?;
                self.take(answered)?;
            } else {
                undecided.push(line);
            }
        }
        self.held.extend(undecided);
        Ok(())
    }

    /// Proposes lines until the file ends or a rate limit refuses one, and collects their answers.
    async fn run_pass(&mut self) -> Result<(), Failure> {
        let mut in_flight = JoinSet::new();
        loop {
            self.session.renew_if_due().await?;
            let mut wait = None;
            // Fill the window as far as the rate limit allows.
            while self.limited.is_empty()
                && let Some(mut capacity) = self.window.capacity()
            {
                if !self.session.pass().is_first() {
                    if !in_flight.is_empty() {
                        break;
                    }
                    capacity = capacity.min(self.pace.chunk_frames());
                }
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
                in_flight.spawn(self.session.propose(chunk));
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
            let Some(line) = self.next_open_line().await? else { break };
            if line.was_limited {
                self.limited.push(OpenLine { was_limited: false, ..line });
                break;
            }
            let full = !chunk.frames.is_empty() && chunk.bytes + line.payload.len() > CHUNK_BYTES;
            // A rate limit could refuse the first line of a key, and admit the second.
            let may_overtake = !self.session.pass().is_first() && chunk.keys.contains(&line.key);
            if full || may_overtake || self.window.keys.contains(&line.key) {
                self.held.push_front(line);
                break;
            }
            self.add(&mut chunk, line);
        }
        let Some(first) = chunk.frames.first() else { return Ok(None) };
        let settled = self.window.oldest().unwrap_or(first.id.serial);
        chunk.frames.iter_mut().for_each(|frame| frame.settled = settled);
        Ok(Some(chunk))
    }

    fn add(&mut self, chunk: &mut Chunk, line: OpenLine) {
        let id = self.session.frame_id(line.number);
        chunk.bytes += line.payload.len();
        chunk.frames.push(Frame::new(id, line.key.0.clone(), line.payload.clone()));
        chunk.keys.insert(line.key.clone());
        self.sent.insert(id.serial, line);
    }

    /// Returns the next line to propose. Reports the bad lines before it, and skips those that an
    /// earlier run has finished.
    async fn next_open_line(&mut self) -> Result<Option<OpenLine>, Failure> {
        if let Some(held) = self.held.pop_front() {
            return Ok(Some(held));
        }
        while let Some(record) = self.source.next()? {
            // Validate before skipping, so that a resumed import reports all bad lines again.
            let encoded = record.and_then(|record| match operation::encode(&record.line) {
                Ok(payload) => Ok((record, payload)),
                Err(reason) => Err(record.location.problem(reason)),
            });
            let (Record { serial: number, location, line }, payload) = match encoded {
                Ok(encoded) => encoded,
                Err(bad) => {
                    self.bad(bad);
                    continue;
                }
            };
            self.last_read = number;
            if !self.session.pass().includes(number) {
                self.summary.already += 1;
                continue;
            }
            let serial = self.session.pass().serial(number);
            let key = (self.session.addressed(&line.shard).await?, line.key);
            let was_limited = match self.session.outcome_before_move(&key.0, serial).await? {
                Some(Earlier::Done) => {
                    self.summary.already += 1;
                    self.drop_overtaken(&key);
                    continue;
                }
                Some(Earlier::Refused(reason)) if operation::is_rate_limit(&reason) => true,
                Some(Earlier::Refused(reason)) => {
                    self.reject(location, reason);
                    self.session.record_refusal()?;
                    continue;
                }
                None => false,
            };
            if serial < self.session.first_serial(&key.0, serial).await? && !was_limited {
                self.summary.already += 1;
                continue;
            }
            self.summary.bytes += payload.len() as u64;
            return Ok(Some(OpenLine { number, location, key, payload, was_limited }));
        }
        Ok(None)
    }

    /// Drops the rate-limited lines of `key`, because a later line for that key was applied.
    /// Retrying them would overwrite the newer value.
    fn drop_overtaken(&mut self, key: &(ShardKey, String)) {
        let overtaken = self.limited.extract_if(.., |line| line.key == *key).count() as u64;
        self.summary.frames += overtaken;
        self.summary.accepted += overtaken;
    }

    fn reject(&mut self, location: Location, reason: String) {
        self.summary.rejected += 1;
        if is_forbidden(&reason) {
            self.summary.denial.get_or_insert_with(|| reason.clone());
        }
        self.show(location.problem(reason));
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

    fn take(&mut self, answered: ChunkResult) -> Result<(), Failure> {
        self.window.answered(&answered);
        self.summary.timeouts += answered.timeouts;
        for (serial, outcome) in answered.outcomes {
            let line = self.sent.remove(&serial).expect("each frame is answered once");
            // A session evicts only long replies, and those to a put or a delete are refusals.
            let is_evicted =
                matches!(&outcome.answer, Answer::Accepted(it) if it.reply == Reply::Forgotten);
            let refusal = match outcome.answer {
                Answer::Accepted(commit) => {
                    self.summary.replaced += u64::from(operation::has_replaced(&commit.reply));
                    operation::refusal(&commit.reply)
                }
                Answer::Rejected(reason) => Some(reason),
            };
            if is_evicted || refusal.as_deref().is_some_and(operation::is_rate_limit) {
                self.limited.push(line);
                continue;
            }
            self.summary.frames += 1;
            let took = u64::try_from(outcome.took.as_micros()).unwrap_or(u64::MAX);
            self.summary.latency_us.saturating_record(took);
            match refusal {
                Some(reason) => self.reject(line.location, reason),
                None => {
                    self.summary.accepted += 1;
                    self.pace.applied += 1;
                    self.drop_overtaken(&line.key);
                }
            }
        }
        // Record refusals before a later frame settles them.
        if self.summary.rejected > 0 {
            self.session.record_refusal()?;
        }
        self.progress.update(self.summary.frames, self.source.bytes());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::io::Write as _;
    use std::path::PathBuf;

    use quorate::ShardKey;
    use quorate::kv::Op;

    use super::session::RENEW_INTERVAL;
    use super::*;
    use crate::keys::scripted::Scripted;

    const WITHIN: Duration = Duration::from_secs(60);
    const LINES: u64 = 3000;

    async fn import(
        backend: &Arc<dyn Backend>,
        state_dir: Option<&Path>,
        options: &ImportArgs,
        within: Duration,
    ) -> Result<Summary, Failure> {
        let source = ImportSource::new(open_regular(&options.file)?, options)?;
        super::import(backend, state_dir, source, within).await
    }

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
        arguments_for(file)
    }

    pub(super) fn arguments_for(file: PathBuf) -> ImportArgs {
        ImportArgs {
            file,
            format: None,
            encoding: None,
            delimiter: None,
            header_line: None,
            columns: None,
            into: None,
            key: None,
            value: None,
            rate: None,
            report_every: Some(u64::MAX),
            state: None,
            anew: false,
        }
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
            let backend: Arc<dyn Backend> = Arc::clone(&node) as _;
            let summary =
                import(&backend, Some(directory.path()), &arguments, WITHIN).await.unwrap();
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
            let backend: Arc<dyn Backend> = Arc::clone(&node) as _;
            for stop_after in [0, 1, seed * 37, 256, 1024] {
                node.stop_after(Some(stop_after));
                let stopped = import(&backend, Some(directory.path()), &arguments, WITHIN).await;
                assert_eq!(stopped.unwrap_err().exit, Exit::Service, "seed {seed}");
            }
            node.stop_after(None);
            let summary =
                import(&backend, Some(directory.path()), &arguments, WITHIN).await.unwrap();
            assert!(summary.already > 0, "seed {seed}: nothing was settled before");
            assert_eq!(summary.bad_lines, LINES / 100, "seed {seed}");
            check_applied(&node, seed);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn rate_limited_import_applies_each_line_once_although_it_is_stopped() {
        for seed in 1..=20 {
            let directory = tempfile::tempdir().unwrap();
            let arguments = arguments_for(directory.path().join("lines"));
            // Neighbours with one key share a chunk, and so can overtake each other.
            let keys = if seed % 2 == 0 { LINES } else { 40 };
            let line = |n| {
                format!(r#"{{"org":"o","ns":"n","op":"put","key":"{}","text":"{n}"}}"#, n % keys)
            };
            std::fs::write(&arguments.file, (0..1500).map(|n| line(n) + "\n").collect::<String>())
                .unwrap();
            let node = Scripted::new(seed * 7919);
            node.limit_rate();
            let backend: Arc<dyn Backend> = Arc::clone(&node) as _;
            let state = Some(directory.path());
            for stop_after in [seed * 40, 1, seed * 3, 100] {
                node.stop_after(Some(stop_after));
                import(&backend, state, &arguments, WITHIN).await.unwrap_err();
            }
            node.stop_after(None);
            let summary = import(&backend, state, &arguments, WITHIN).await.unwrap();
            assert!(summary.is_clean(), "seed {seed}");
            assert_eq!(summary.already + summary.accepted, 1500, "seed {seed}");

            let mut values: BTreeMap<Vec<u8>, Vec<u64>> = BTreeMap::new();
            for frame in node.applied() {
                let Ok(Op::Put { key, value, .. }) = Op::decode(&frame.payload) else { panic!() };
                let value = str::from_utf8(value).unwrap().parse().unwrap();
                values.entry(key.to_vec()).or_default().push(value);
            }
            assert_eq!(values.len() as u64, keys.min(1500), "seed {seed}");
            for values in values.values() {
                let is_final = values.last().unwrap() + keys >= 1500;
                assert!(is_final && values.is_sorted_by(|a, b| a < b), "seed {seed}: {values:?}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn arrays_and_tables_resume_only_with_the_same_options() {
        let objects: Vec<_> = (0..900).map(|n| format!(r#"{{"id":{},"n":{n}}}"#, n % 70)).collect();
        let rows: String = (0..900).map(|n| format!("{};\"{n}\r\"\r", n % 70)).collect();
        let (array, table) = (format!("[{}]", objects.join(",")), format!("\u{feff}id;n\r{rows}"));
        let wide = Vec::from_iter(table.encode_utf16().flat_map(u16::to_le_bytes));
        for content in [array.into_bytes(), table.into_bytes(), wide] {
            let directory = tempfile::tempdir().unwrap();
            let mut arguments = arguments_for(directory.path().join("records"));
            std::fs::write(&arguments.file, content).unwrap();
            (arguments.into, arguments.key) = (ShardKey::new("o", "n").ok(), Some("id".into()));
            let node = Scripted::new(13);
            let backend: Arc<dyn Backend> = Arc::clone(&node) as _;
            let state = Some(directory.path());
            node.stop_after(Some(500));
            import(&backend, state, &arguments, WITHIN).await.unwrap_err();
            node.stop_after(None);

            arguments.value = Some("n".into());
            assert_eq!(import(&backend, state, &arguments, WITHIN).await.unwrap().accepted, 900);
            arguments.value = None;
            let summary = import(&backend, state, &arguments, WITHIN).await.unwrap();
            assert!(summary.already > 0 && summary.is_clean());
            assert_eq!(node.applied().len(), 2 * 900);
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
        let backend: Arc<dyn Backend> = Arc::clone(&node) as _;
        import(&backend, Some(directory.path()), &arguments, WITHIN).await.unwrap();
        check_applied(&node, 11);
    }

    #[tokio::test(start_paused = true)]
    async fn resumed_import_reports_earlier_refusals() {
        let directory = tempfile::tempdir().unwrap();
        let arguments = write_file(directory.path());
        let node = Scripted::new(3);
        let backend: Arc<dyn Backend> = Arc::clone(&node) as _;
        node.refuse(1);
        node.stop_after(Some(2000));
        import(&backend, Some(directory.path()), &arguments, WITHIN).await.unwrap_err();
        node.stop_after(None);
        let summary = import(&backend, Some(directory.path()), &arguments, WITHIN).await.unwrap();
        assert!(summary.already > 0 && summary.rejected == 0, "its refusal is settled");
        assert!(summary.refused_before && !summary.is_clean());
    }

    #[tokio::test(start_paused = true)]
    async fn expired_session_is_reported_and_not_reopened() {
        let directory = tempfile::tempdir().unwrap();
        let mut arguments = write_file(directory.path());
        let node = Scripted::new(5);
        let backend: Arc<dyn Backend> = Arc::clone(&node) as _;
        node.stop_after(Some(500));
        import(&backend, Some(directory.path()), &arguments, WITHIN).await.unwrap_err();
        node.stop_after(None);
        node.end_sessions();
        let failure =
            import(&backend, Some(directory.path()), &arguments, WITHIN).await.unwrap_err();
        assert!(failure.message.contains("--anew"), "{}", failure.message);
        assert_eq!(node.applied().len(), 500);
        arguments.anew = true;
        let summary = import(&backend, Some(directory.path()), &arguments, WITHIN).await.unwrap();
        assert_eq!(summary.already, 0);
    }
}
