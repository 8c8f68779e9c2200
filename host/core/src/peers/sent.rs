//! A packet with its recipients.

use quorate_replicator::NodeId;

use crate::peers::wire::Packet;

/// An outgoing packet. All recipients get the same bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sent {
    /// The recipients.
    pub to: Vec<NodeId>,
    /// Whether the packet is small and urgent.
    pub urgent: bool,
    /// The packet.
    pub packet: Packet,
}

impl Sent {
    /// Addresses a packet that is not urgent to one node.
    pub(crate) fn to_one(to: NodeId, packet: Packet) -> Self {
        Self { to: vec![to], urgent: false, packet }
    }
}
