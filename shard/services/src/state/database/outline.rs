//! A replicated type that stands in for a database, because the guards track versions and commands
//! only for replicated types.

use std::marker::PhantomData;

use quorate_shard::state::{Context, Replicated};
use serde::{Deserialize, Serialize};

use super::contract::Database;

/// Has the version and the commands of `D`, and never a value.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub(super) struct Outline<D>(PhantomData<fn() -> D>);

impl<D> Default for Outline<D> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<D: Database> Replicated for Outline<D> {
    const NAME: &'static str = "database";
    const VERSION: u32 = D::VERSION;
    type Command = D::Command;
    type Reply = ();

    fn since(command: &D::Command) -> u32 {
        D::since(command)
    }

    fn apply(&mut self, _: D::Command, _: &Context) {
        unreachable!("the guards pass each command to the database")
    }
}
