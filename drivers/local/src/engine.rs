//! The local engine, which assigns each batch an index and delivers the batch once it is durable.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use quorate_driver_api::{
    Body, Deliver, Delivery, Demand, Engine, EngineDriver, EngineStatus, Entry, Founding, Index,
    Inherited, Input, Now, Opening, Output, Placed, ReadAnswer, Record, Seq, Tag,
};
use quorate_replicator::{AdminError, Capabilities, Capability, NodeId, Role, Tolerance, planted};

use crate::LocalConfig;

/// A batch is decided with its flush, so this only extends the wait for a stalled disk. Any value
/// but zero lets the host fill small batches.
const BATCH_DELAY_MAX: Duration = Duration::from_millis(1);

/// The local driver.
#[derive(Clone, Copy, Debug, Default)]
pub struct Local;

impl EngineDriver for Local {
    // The name is stored in data directories and must not change.
    const NAME: &'static str = "local";
    const CAPABILITIES: Capabilities =
        Capabilities::new(Tolerance::SingleNode, &[Capability::TakeOver]);
    type Config = LocalConfig;

    fn check(&self, config: &LocalConfig) -> Result<(), String> {
        let window = config.batches_in_flight;
        match window {
            1..=64 => Ok(()),
            _ => Err(format!("batches_in_flight = {window} is not between 1 and 64")),
        }
    }

    fn open(
        &self,
        config: &LocalConfig,
        opening: Opening,
        out: &mut Output,
    ) -> Result<Box<dyn Engine>, String> {
        self.check(config)?;
        if opening.members.iter().any(|member| *member != opening.node) {
            return Err(format!(
                "the local driver serves one node, but {} are configured; use `kind = \"raft\"` \
                 for a cluster",
                opening.members.len()
            ));
        }
        let engine = LocalEngine::open(config.batches_in_flight, opening, out);
        Ok(Box::new(engine.map_err(|error| error.to_string())?))
    }

    /// The engine needs only the index to start, so a driver switch writes no extra state.
    fn inherit(&self, _config: &LocalConfig, _inherited: &Inherited) -> Result<Founding, String> {
        Ok(Founding::default())
    }
}

/// The engine of a single-node cluster.
#[derive(Debug)]
pub struct LocalEngine {
    node: NodeId,
    window: u32,
    /// The last assigned index.
    last: Index,
    /// The last index whose put is durable.
    decided: Index,
    /// Puts that are not yet durable, in order.
    in_flight: VecDeque<(Seq, Index)>,
}

/// A stored entry that follows a gap in the log, or that another driver wrote.
#[derive(Debug, thiserror::Error)]
#[error(
    "unexpected log entry at index {index} ({tag:?}) after index {last}: the log belongs to \
     another driver, or an entry is missing; run `quorate verify`"
)]
struct UnexpectedEntry {
    index: Index,
    /// The label that the writing driver gave the entry, such as a Raft term.
    tag: Tag,
    /// The last index before the unexpected entry.
    last: Index,
}

impl LocalEngine {
    fn open(window: u32, opening: Opening, out: &mut Output) -> Result<Self, UnexpectedEntry> {
        let mut last = opening.checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.index);
        for entry in opening.log.entries {
            if entry.index <= last {
                continue;
            }
            if entry.index != last + 1 || entry.tag != Tag::ZERO {
                return Err(UnexpectedEntry { index: entry.index, tag: entry.tag, last });
            }
            last = entry.index;
            out.deliveries.push(delivery(0, entry));
        }
        let node = opening.node;
        Ok(Self { node, window, last, decided: last, in_flight: VecDeque::new() })
    }
}

const fn delivery(after: Seq, entry: Entry) -> Delivery {
    Delivery { after, what: Deliver::Batch { entry, mark: Bytes::new(), proof: Bytes::new() } }
}

impl Engine for LocalEngine {
    fn step(&mut self, _now: Now, input: Input, out: &mut Output) {
        match input {
            Input::Durable(seq) => {
                while let Some((put, index)) = self.in_flight.front().copied()
                    && put <= seq
                {
                    self.in_flight.pop_front();
                    self.decided = index;
                }
            }
            // Every acknowledged write is applied, so its index is at most the durable index.
            Input::Read(id) => out.reads.push((id, ReadAnswer::At(self.decided))),
            Input::Checkpointed { trim_below, .. } => self.trim_log(trim_below, out),
            Input::Admin { ticket, .. } => {
                let driver = Local::NAME.into();
                out.admin.push((ticket, Err(AdminError::Unsupported { driver })));
            }
            // One node has no peer, no ballot and nothing to check, fetch or transfer.
            Input::Message { .. }
            | Input::Timer(_)
            | Input::Applied { .. }
            | Input::Waiting
            | Input::Clock(_)
            | Input::Checked { .. }
            | Input::Fetched { .. }
            | Input::SnapshotStaged { .. }
            | Input::Sealed { .. }
            | Input::SnapshotSent { .. }
            | Input::Peer { .. } => {}
        }
    }

    fn propose(&mut self, _now: Now, batch: Body, out: &mut Output) -> Result<Placed, Body> {
        if self.in_flight.len() >= self.window as usize {
            return Err(batch);
        }
        self.last += 1;
        let placed = Placed { index: self.last, tag: Tag::ZERO };
        let entry = Entry { index: placed.index, tag: placed.tag, head: Bytes::new(), body: batch };
        let put = out.write(true, Record::Put(entry.clone()));
        let after = put;
        planted!(AnsweredUnsynced, after = 0);
        out.deliveries.push(delivery(after, entry));
        self.in_flight.push_back((put, placed.index));
        Ok(placed)
    }

    fn settle(&mut self, _now: Now, _out: &mut Output) {}

    fn trim_log(&mut self, below: Index, out: &mut Output) {
        out.write(false, Record::Trim { below });
    }

    fn demand(&self) -> Demand {
        let free =
            self.window - u32::try_from(self.in_flight.len()).expect("bounded by the window");
        if free == 0 { Demand::Nowhere } else { Demand::here(free) }
    }

    fn proposer(&self) -> Option<NodeId> {
        Some(self.node)
    }

    fn batch_delay_max(&self) -> Duration {
        BATCH_DELAY_MAX
    }

    fn status(&self) -> EngineStatus {
        EngineStatus {
            proposer: self.proposer(),
            decided: self.decided,
            members: vec![self.node],
            ..EngineStatus::new(Role::Leader)
        }
    }

    /// Always succeeds: a single node cannot miss a decision.
    fn knows_all(&self) -> Result<(), String> {
        Ok(())
    }
}
