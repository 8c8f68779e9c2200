//! The host core under the local engine and under scripted ones, without threads.

mod epochs;
mod exactly_once;
mod halts;
mod harness;
mod holds;
mod jobs;
mod kept_frames;
mod order;
mod oversized;
mod reads;
mod reclaim;
mod remote;
mod restoring;
mod scripted;
mod shutdown;
mod snapshot;
mod snapshots;
mod subscriptions;
mod versions;
