//! The records that a group writes to the log.

use bytes::Bytes;

/// The position of a decided entry in its group. Starts at 1 and has no gaps.
pub type Index = u64;

/// The sequence number of a group's write. Consecutive while the node runs; a crash loses only a
/// suffix.
pub type Seq = u64;

/// A collision-resistant hash of a checkpoint's replicated state: its index, state metadata,
/// history hash and all pairs.
pub type Seal = [u8; 32];

/// Distinguishes the candidates at an index. `(index, tag)` identifies one entry forever.
///
/// The tag is Raft's term, the hash of a voted batch, or zero for the local driver.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Tag(pub [u8; 32]);

impl Tag {
    /// The tag of an engine that has one candidate for each index.
    pub const ZERO: Self = Self([0; 32]);
}

impl std::fmt::Debug for Tag {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // The first four bytes are enough to distinguish candidates in a trace.
        write!(f, "{:02x}{:02x}{:02x}{:02x}", self.0[0], self.0[1], self.0[2], self.0[3])
    }
}

/// The payload of an entry. Cloning copies no bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// No payload. Advances time or starts a term.
    Empty,
    /// An encoded batch of frames.
    Frames(Bytes),
    /// A membership change, in the engine's encoding.
    Members(Bytes),
}

/// One candidate for an index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The position in the group's log.
    pub index: Index,
    /// Distinguishes this candidate from others at the index.
    pub tag: Tag,
    /// Metadata that only the engine interprets.
    pub head: Bytes,
    /// The payload.
    pub body: Body,
}

/// One write of a group. The log keeps the order of a group's writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// Adds a candidate. An index can have several, ordered by their most recent `Put`.
    Put(Entry),
    /// Voids the undecided candidates at and above an index.
    Cut {
        /// The first void index.
        from: Index,
    },
    /// Decides the candidate `tag` at `index`, and voids the other candidates there.
    Decide {
        /// The decided index.
        index: Index,
        /// The candidate.
        tag: Tag,
        /// The engine's proof, empty if it has none.
        proof: Bytes,
    },
    /// The engine's durable state. Replaces the previous one.
    State(Bytes),
    /// A journal record for an undecided index. The log retains the notes of an index in order,
    /// until the index is decided or trimmed, or the log is reset.
    Note {
        /// The index that the note belongs to.
        index: Index,
        /// The content.
        note: Bytes,
    },
    /// Restarts the log after the snapshot at `index`. Discards all entries, decisions and notes,
    /// including those above `index`.
    Reset {
        /// The last index of the snapshot.
        index: Index,
    },
    /// Entries, decisions and notes below this index are no longer needed.
    Trim {
        /// The first index that is still needed.
        below: Index,
    },
}

/// A group's log after recovery has replayed its records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The first index that has not been trimmed or reset away; 1 in a new log.
    pub first: Index,
    /// The snapshot index of the last reset, if any.
    pub reset: Option<Index>,
    /// Candidates, by index and then in the order in which they were put.
    pub entries: Vec<Entry>,
    /// Decisions, by index.
    pub decided: Vec<(Index, Tag, Bytes)>,
    /// The last state.
    pub state: Option<Bytes>,
    /// Notes of indexes that are not decided, by index and then in their order.
    pub notes: Vec<(Index, Bytes)>,
}
