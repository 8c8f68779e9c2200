//! The arguments and the help text of `quorate release`, which lets the nodes delete the frames
//! (accepted writes) that they keep for subscribers.
//!
//! A *cursor* is a subscriber's bookmark: one log position for each consensus group.

use clap::Args;
use quorate::{Cursor, Error, ErrorKind};

/// The end of `quorate release --help`. "That cursor" is the command's argument, and "the handler's
/// store" is the data that a subscriber has built from the frames.
pub(crate) const RELEASE_HELP: &str = "\
First save a copy of the handler's store at that cursor. A subscriber that is further behind, as \
on a new node, must then start from the copy. A node that is short of space accepts this command.

Examples:
  quorate release 'after g0/1/42.0' --connect client/client.toml
  quorate release --all --data-dir n1/data    the node is stopped, and has no peers";

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct ReleaseArgs {
    /// The cursor at which you saved the subscriber's store, as in 'after g0/1/42.0, g1/1/7.3'
    #[arg(value_name = "CURSOR", value_parser = saved_cursor)]
    pub(crate) cursor: Option<Cursor>,
    /// Release all frames accepted so far, even if a subscriber has not handled them
    #[arg(long)]
    all: bool,
}

/// Parses a cursor with explicit positions.
///
/// A subscriber must be able to resume from its saved data, so the cursor must be the one at which
/// that data was saved. `now` and `beginning` name no such position, and are refused.
fn saved_cursor(text: &str) -> Result<Cursor, Error> {
    let cursor: Cursor = text.parse()?;
    if cursor.positions().next().is_none() {
        let advice = "name a position, as in 'after g0/1/42.0', or pass --all";
        return Err(Error::new(ErrorKind::Invalid, advice));
    }
    Ok(cursor)
}
