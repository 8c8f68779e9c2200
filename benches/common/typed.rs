//! A replicated type that does what a put does.

use bytes::Bytes;
use quorate_shard::state::{Context, Map, Replicated, wire};
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Table {
    rows: Map<u128, Bytes>,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Command {
    Put { key: u128, value: Bytes },
}

impl Replicated for Table {
    const NAME: &str = "table";
    type Command = Command;
    type Reply = bool;

    fn apply(&mut self, Command::Put { key, value }: Command, _: &Context) -> bool {
        self.rows.insert(key, value).is_some()
    }
}

/// Returns the payload that puts a row.
pub(crate) fn put(key: [u8; 16], value: Bytes) -> Bytes {
    let put = Command::Put { key: u128::from_be_bytes(key), value };
    wire::command::<Table>(&put).expect("the command can be encoded")
}

/// Returns the payload that must precede the first put.
pub(crate) fn activation() -> Bytes {
    wire::activation::<Table>()
}
