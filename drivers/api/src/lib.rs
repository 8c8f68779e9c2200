//! The interface that a consensus driver of quorate implements.
//!
//! An [`Engine`] is a consensus protocol as a pure state machine, and an [`EngineDriver`] opens it
//! on stored data. The host supplies everything else: sessions, batching, reads, checkpoints,
//! snapshots, disk and network.
//!
//! ```text
//!            Input                                Output
//!  host ---> step, step, ... , settle ---> writes, sends, deliveries, timers, ...
//!            propose <--- demand()
//! ```
//!
//! # Ordering and durability rules
//!
//! The conformance suite checks each rule on every engine.
//!
//! - **R1** Writes become durable in [`Seq`] order, so the durable writes form a prefix. A crash
//!   preserves that prefix and any part of the remaining writes, in order.
//! - **R2** A send or delivery with `after = s` waits until write `s` is durable. Deliveries stay
//!   in order. Sends may be reordered.
//! - **R3** An output that makes a promise (a vote, an acknowledgement, a local delivery) waits for
//!   its write. An output that promises nothing (a leader's append) may be sent immediately.
//! - **R4** [`Input::Applied`] follows every delivered batch and every install, in order.
//! - **R5** A snapshot is installed in this order: its bytes become durable, the engine receives
//!   [`Input::SnapshotStaged`], the log reset becomes durable, and the install is applied. To
//!   accept a snapshot, the engine writes the reset in the turn in which it is notified. Otherwise
//!   the host discards the snapshot. An engine that must keep later records, and whose log reaches
//!   the snapshot, instead trims through its index and delivers the install in that turn.
//! - **R6** A checkpoint carries the mark that was delivered with its index. Only the engine emits
//!   [`Record::Trim`], after [`Input::Checkpointed`] or [`Engine::trim_log`] and never beyond
//!   their limit, except under R5. Checkpoints at one index have the same [`Seal`] on all nodes.
//! - **R7** When opened, the engine redelivers every batch decided after the checkpoint, with
//!   `after = 0`. It never rewrites notes, because a torn rewrite would lose votes.
//! - **R8** A frame leaves the pool of pending frames when its batch is delivered, not when it is
//!   applied.
//! - **R9** The host offers the frames of a proposal in [`Output::released`] again, although the
//!   proposal may still be decided. Once another tag is delivered at the same index, the proposal
//!   can no longer be decided.
//! - **R10** [`Input::Checked`] arrives only after all entries below the candidate's index have
//!   been applied.
//! - **R11** The put of a body precedes the notes that vote for that body.

pub mod codec;
pub mod msgpack;

mod batch;
mod batch_decoder;
mod batch_encoder;
mod batch_values;
mod driver;
mod engine;
mod founder;
mod input;
mod inspector;
mod legacy;
mod message;
mod output;
mod protocol_version;
mod record;
mod retained_log;
mod status;

pub use batch::{BatchError, BatchHead, DecodedBatch, HISTORY_ADVICE, HistoryHash, StateHash};
pub use batch_decoder::{BatchDecoder, batch_date, batch_protocol};
pub use batch_encoder::BatchEncoder;
pub use driver::{Checkpointed, EngineDriver, Founding, Inherited, Opening};
pub use engine::{Demand, Engine, Now};
pub use founder::{FOUND_WITHIN, Founder, FoundingError, permit_founding, permit_founding_within};
pub use input::{Admin, Input, ReadId, TimerId, Verdict};
pub use inspector::Inspector;
pub use message::Message;
pub use output::{Deliver, Delivery, LogWrite, Outgoing, Output, Placed, ReadAnswer};
pub use protocol_version::ProtocolVersion;
pub use record::{Body, Entry, Index, Record, Recovered, Seal, Seq, Tag};
pub use retained_log::RetainedLog;
pub use status::EngineStatus;
