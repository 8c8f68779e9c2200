//! The events of a watch.

use quorate::watch::WatchEvent as Seen;
use serde::Serialize;

use crate::json::{EncodedKey, Entry};

/// An event of a watch. As a server-sent event, `type` is also its name, and `cursor` its id.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct WatchEvent {
    /// What happened.
    #[serde(flatten)]
    pub kind: WatchEventKind,
    /// Where to resume after this event, such as `17`, or `18.2` within a transaction.
    pub cursor: String,
}

/// What a watch has seen.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum WatchEventKind {
    /// A key was set.
    Put {
        /// The key with its new value.
        #[serde(flatten)]
        entry: Entry,
    },
    /// A key was deleted, or has expired.
    Del {
        /// The key.
        #[serde(flatten)]
        key: EncodedKey,
        /// The revision of the change.
        revision: u64,
    },
    /// The watch is up to date.
    Progress,
    /// The client reads too slowly. Nothing is lost yet.
    Lagging {
        /// The number of revisions after the cursor.
        behind: u64,
    },
    /// The node cannot confirm that it is up to date. Wait for `progress`, or use another node.
    Stale {
        /// The cause. The wording may change.
        message: String,
    },
    /// The node no longer has the next changes. This is the last event.
    Compacted {
        /// The oldest revision from which this node can serve a watch.
        oldest: u64,
    },
}

impl WatchEventKind {
    /// Returns `None` for an event that has no JSON form.
    pub fn of(event: &Seen) -> Option<Self> {
        Some(match event {
            Seen::Change { change, .. } => match &change.entry {
                Some(entry) => Self::Put { entry: entry.into() },
                None => Self::Del { key: EncodedKey::of(&change.key), revision: change.revision },
            },
            Seen::Progress { .. } => Self::Progress,
            Seen::Lagging { behind, .. } => Self::Lagging { behind: *behind },
            Seen::Stale { cause, .. } => Self::Stale { message: cause.to_string() },
            _ => return None,
        })
    }

    /// Returns the `type`.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Put { .. } => "put",
            Self::Del { .. } => "del",
            Self::Progress => "progress",
            Self::Lagging { .. } => "lagging",
            Self::Stale { .. } => "stale",
            Self::Compacted { .. } => "compacted",
        }
    }
}
