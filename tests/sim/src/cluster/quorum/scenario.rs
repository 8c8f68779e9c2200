//! The scenarios and negative controls that a run of validators can have.

/// The kind of fault that a run of validators focuses on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Scenario {
    /// All validators are honest, under either fault model. Any other fault can occur.
    Swarm,
    /// All nodes lose power repeatedly.
    Blackouts,
    /// Disks are lost, up to the number of tolerated faults.
    LostDisks,
    /// A Byzantine validator sends nothing.
    Silent,
    /// A Byzantine validator runs as two processes with one key. Each sends to half of the other
    /// nodes, and occasionally to all.
    Twins,
    /// A Byzantine validator sends conflicting votes and proposals.
    Equivocation,
    /// A Byzantine validator forgets its votes on every restart.
    Amnesia,
    /// A Byzantine validator sends its proposals to only some nodes.
    Withhold,
    /// A Byzantine validator flips bits in its messages, and forges the packets of its host.
    Forge,
    /// A Byzantine validator replays other nodes' messages, and votes from another cluster with the
    /// same keys.
    Replay,
    /// A Byzantine validator floods the others with messages for distant heights and rounds.
    Flood,
    /// A Byzantine validator proposes only its own client's frames.
    Censor,
    /// A Byzantine validator proposes malformed batches.
    Invalid,
    /// A Byzantine validator timestamps its batches far in the future.
    FarFuture,
    /// A Byzantine validator reuses the timestamp of the previous batch.
    Standstill,
    /// A Byzantine validator sends tampered heights to lagging nodes, and false claims to readers.
    LyingPeer,
    /// A Byzantine validator lets only one node see a quorum of prevotes, and withholds its
    /// precommits.
    HiddenLock,
    /// Frames are signed, and a Byzantine validator fabricates or alters frames in its proposals.
    Invent,
    /// Any other scenario, while operators change the validator set. If the seed picks the
    /// scenario, one run in four includes such changes.
    Changes,
}

impl Scenario {
    /// Every scenario.
    pub const ALL: &[Self] = &[
        Self::Swarm,
        Self::Blackouts,
        Self::LostDisks,
        Self::Silent,
        Self::Twins,
        Self::Equivocation,
        Self::Amnesia,
        Self::Withhold,
        Self::Forge,
        Self::Replay,
        Self::Flood,
        Self::Censor,
        Self::Invalid,
        Self::FarFuture,
        Self::Standstill,
        Self::LyingPeer,
        Self::HiddenLock,
        Self::Invent,
        Self::Changes,
    ];

    /// Returns the name of the scenario on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Swarm => "swarm",
            Self::Blackouts => "blackouts",
            Self::LostDisks => "lost-disks",
            Self::Silent => "silent",
            Self::Twins => "twins",
            Self::Equivocation => "equivocation",
            Self::Amnesia => "amnesia",
            Self::Withhold => "withhold",
            Self::Forge => "forge",
            Self::Replay => "replay",
            Self::Flood => "flood",
            Self::Censor => "censor",
            Self::Invalid => "invalid",
            Self::FarFuture => "far-future",
            Self::Standstill => "standstill",
            Self::LyingPeer => "lying-peer",
            Self::HiddenLock => "hidden-lock",
            Self::Invent => "invent",
            Self::Changes => "changes",
        }
    }

    pub(super) const fn has_byzantine_nodes(self) -> bool {
        !matches!(self, Self::Swarm | Self::Blackouts | Self::LostDisks)
    }
}

/// A negative control: a deliberately broken assumption that the simulator must detect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Control {
    /// Nothing is broken.
    #[default]
    None,
    /// There is one more Byzantine validator than the group tolerates. With twins, the network is
    /// partitioned into halves that receive conflicting messages.
    TooManyLiars,
    /// Nodes lose their journals on every restart.
    NoJournal,
    /// Nodes lose the undecided batches that they voted for on every restart.
    NoBodies,
    /// Nodes treat writes as durable before they are flushed.
    NoFlush,
    /// The genesis does not require signed frames.
    NoSignatures,
}
