//! Positions of frames, and cursors and scopes of subscriptions.
//!
//! A *position*, such as `g0/1/42.0`, names a group, an epoch, a batch and a frame in that batch. A
//! *cursor* is a subscriber's bookmark, with at most one position for each group.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::{Error, ErrorKind, GroupId, ShardKey};

/// The unique position of an accepted frame in the order of its group.
///
/// Positions in one group are ordered by `epoch`, `index` and `slot`, as `Ord` does. Comparing
/// positions of different groups does not reveal which came first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Position {
    /// The consensus group.
    pub group: GroupId,
    /// Increases at each driver switch or restore. A new [`Timeline`](crate::Timeline) makes it
    /// jump, so that two restores of one backup share no position.
    pub epoch: u32,
    /// The index of the batch in the group, consecutive from 1.
    pub index: u64,
    /// The index of the frame in its batch, from 0.
    pub slot: u32,
}

impl Position {
    /// Returns the position before the first frame of `group`.
    pub const fn origin(group: GroupId) -> Self {
        Self { group, epoch: 0, index: 0, slot: 0 }
    }

    /// Parses the form in which a position is displayed.
    pub fn from_text(text: &str) -> Option<Self> {
        let (group, rest) = text.strip_prefix('g')?.split_once('/')?;
        let (epoch, rest) = rest.split_once('/')?;
        let (index, slot) = rest.split_once('.')?;
        let group = GroupId::new(group.parse().ok()?);
        Some(Self {
            group,
            epoch: epoch.parse().ok()?,
            index: index.parse().ok()?,
            slot: slot.parse().ok()?,
        })
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}.{}", self.group, self.epoch, self.index, self.slot)
    }
}

impl fmt::Debug for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The progress of a subscriber: the last handled position in each group.
///
/// A group without a position is read from its beginning. Store the cursor atomically with the
/// handler's results, so that a restart neither repeats nor misses a frame.
///
/// Store the cursor that the [handler receives](crate::Handler::handle_with_cursor). A cursor that
/// you build from the positions of frames lacks the groups that delivered no frames. A cursor is
/// valid only in the [history](crate::HistoryId) that it is from.
///
/// ```
/// # use quorate_replicator::{Cursor, GroupId, Position};
/// let seen = Position { group: GroupId::new(0), epoch: 0, index: 7, slot: 2 };
/// let cursor = Cursor::after([seen]);
/// assert_eq!(cursor.position(GroupId::new(0)), Some(seen));
/// assert_eq!(Cursor::beginning().position(GroupId::new(0)), None);
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    from_now: bool,
    seen: BTreeMap<GroupId, Position>,
}

impl Cursor {
    /// Starts at the first accepted frame of every group.
    pub fn beginning() -> Self {
        Self::default()
    }

    /// Starts at the first frame that the serving node applies after the subscription begins.
    ///
    /// Never store this value, even after [`advance`](Self::advance): at the next start, each group
    /// without a position would begin at the present again, and skip the frames in between.
    pub fn now() -> Self {
        Self { from_now: true, seen: BTreeMap::new() }
    }

    /// Starts after the given positions, one per group.
    pub fn after(positions: impl IntoIterator<Item = Position>) -> Self {
        let mut cursor = Self::default();
        positions.into_iter().for_each(|position| cursor.advance(position));
        cursor
    }

    /// Whether groups without a position begin at the present instead of the beginning.
    pub fn is_from_now(&self) -> bool {
        self.from_now
    }

    /// The last handled position of `group`.
    pub fn position(&self, group: GroupId) -> Option<Position> {
        self.seen.get(&group).copied()
    }

    /// Returns the last handled position of each group that has one.
    pub fn positions(&self) -> impl Iterator<Item = Position> + '_ {
        self.seen.values().copied()
    }

    /// Returns whether all frames up to `position` in its group count as handled.
    pub fn covers(&self, position: Position) -> bool {
        position.index == 0 || self.position(position.group) >= Some(position)
    }

    /// Marks the frames up to `position` in its group as handled. Never moves backwards.
    pub fn advance(&mut self, position: Position) {
        let seen = self.seen.entry(position.group).or_insert(position);
        *seen = position.max(*seen);
    }

    /// Advances to each position of `other`. Never moves backwards.
    pub fn merge(&mut self, other: &Self) {
        other.positions().for_each(|position| self.advance(position));
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.from_now, self.seen.is_empty()) {
            (true, true) => f.write_str("now"),
            (false, true) => f.write_str("beginning"),
            _ => {
                let seen: Vec<_> = self.seen.values().map(Position::to_string).collect();
                write!(f, "after {}", seen.join(", "))
            }
        }
    }
}

/// Parses a cursor as it is displayed, such as `after g0/1/42.0, g1/1/7.3`. The word `after` is
/// optional.
impl FromStr for Cursor {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let positions = match text.trim() {
            "now" => return Ok(Self::now()),
            "beginning" => return Ok(Self::beginning()),
            text => text.strip_prefix("after ").unwrap_or(text).split(','),
        };
        let positions: Option<Vec<_>> =
            positions.map(|it| Position::from_text(it.trim())).collect();
        positions.map(Self::after).ok_or_else(|| {
            let expected = "one position for each group, as in `after g0/1/42.0, g1/1/7.3`";
            Error::new(ErrorKind::Invalid, format!("{text:?} is no cursor; expected {expected}"))
        })
    }
}

/// Which accepted frames a subscriber wants.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Scope {
    /// All frames.
    #[default]
    All,
    /// The frames of one consensus group.
    Group(GroupId),
    /// The frames of all namespaces of one organisation.
    Org(String),
    /// The frames of one namespace.
    Shard(ShardKey),
}

impl Scope {
    /// Returns whether the scope includes frames for `shard` in `group`.
    pub fn holds(&self, group: GroupId, shard: &ShardKey) -> bool {
        match self {
            Self::All => true,
            Self::Group(wanted) => *wanted == group,
            Self::Org(wanted) => wanted == shard.org(),
            Self::Shard(wanted) => wanted == shard,
        }
    }
}
