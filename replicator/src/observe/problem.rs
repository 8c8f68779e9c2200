//! Conditions of a node that need an operator.

use serde::{Deserialize, Serialize};

/// A failing background task, or a state that blocks writes or soon will.
///
/// A node with problems can still be [ready](crate::Health::Ready). A problem names a namespace
/// only if it reports a mistake of the application, because the right to monitor a node does not
/// include the right to read its data.
// Nodes send this type to clients, so the order of its fields must not change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Problem {
    /// A fixed word for programs, such as `backup_failing`. Newer nodes may report further kinds.
    pub kind: String,
    /// Whether some writes fail or wait now.
    pub blocks_writes: bool,
    /// The facts, in lower case and without a full stop.
    pub message: String,
    /// What to do, in sentences. Text between backticks is a command or a setting.
    pub advice: String,
}

impl Problem {
    /// Creates a problem that blocks no write.
    pub fn new(kind: &str, message: String, advice: &str) -> Self {
        Self { kind: kind.into(), blocks_writes: false, message, advice: advice.into() }
    }
}
