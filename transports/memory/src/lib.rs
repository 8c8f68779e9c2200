//! The memory transport: a seeded hub with delay, loss, duplication, reordering and partitions.
//!
//! ```text
//!   MemoryTransport n1 --send--> [pipe control ] --task--> Inbound of n2
//!                                [pipe entries ] --task-->
//!                                [pipe requests] --task-->
//!                     --bulk--------------------- task --> BulkSink
//!                  Link injects faults, Partition controls connectivity
//! ```
//!
//! Intended for tests, examples and single-process clusters. Each (sender, receiver, channel) has a
//! bounded queue and its own delivery task, so a slow receiver blocks no other traffic. [`Link`]
//! and [`Partition`] are sans-IO, and the simulator uses them unchanged.
//!
//! ```
//! # use std::sync::Arc;
//! # use quorate_replicator::{Bytes, Channel, NodeId, SendError, Transport};
//! # use quorate_transport_memory::MemoryHub;
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), SendError> {
//! let hub = MemoryHub::new(7);
//! let (first, second) = (hub.connect(NodeId::new(1)), hub.connect(NodeId::new(2)));
//! first.send(NodeId::new(2), Channel::Control, Bytes::from("hello"))?;
//! // The second node is not receiving yet, so the message is counted as lost.
//! assert_eq!(hub.totals().lost, 1);
//! first.close().await;
//! second.close().await;
//! # Ok(())
//! # }
//! ```

mod bulk;
mod config;
mod counters;
mod hub;
mod link;
mod network;
mod node;
mod partition;
mod pipe;
mod transport;
mod wire;

pub use config::HubConfig;
pub use counters::Counters;
pub use hub::MemoryHub;
pub use link::{Fate, FaultsError, Link, LinkFaults};
pub use partition::Partition;
pub use transport::MemoryTransport;
