//! One version of an application, whatever its type.

use bytes::Bytes;
use fastrand::Rng;
use quorate_replicator::ShardKey;
use quorate_shard::state::wire::{self, Request};
use quorate_shard::{Shards, ShardsBuilder, ShardsInternals as _};

use crate::services::types::Generator;
use crate::services::types::step::Simulated;
use crate::services::types::view::View;

/// Returns a command for a value of this program, the version that it needs, and its description.
type Draw = Box<dyn Fn(&mut Rng, &Shards, &ShardKey) -> (Request, u32, String)>;

pub(super) struct Program {
    pub(super) label: &'static str,
    pub(super) type_name: &'static str,
    pub(super) register: fn(ShardsBuilder) -> ShardsBuilder,
    /// The operation that activates it.
    pub(super) definition: Bytes,
    pub(super) draw: Draw,
    pub(super) view: fn(&Shards, &ShardKey) -> View,
    pub(super) describe_reply: fn(&[u8]) -> String,
}

impl Program {
    pub(super) fn of<T: Simulated>(label: &'static str, generate: Generator<T>) -> Self {
        Self {
            label,
            type_name: T::NAME,
            register: ShardsBuilder::register::<T>,
            definition: wire::definition::<T>(),
            draw: Box::new(move |rng, shards, namespace| {
                let command = shards.read_value(namespace, |value| generate(rng, value));
                let command = command.expect("it is in memory");
                let request =
                    Request::of(&command).unwrap_or_else(|error| panic!("{command:?}: {error}"));
                (request, T::since(&command), format!("{command:?}"))
            }),
            view: |shards, namespace| {
                shards.read_value(namespace, View::of::<T>).expect("it is in memory")
            },
            describe_reply: |answer| {
                wire::reply::<T>(answer).map_or_else(|it| it.to_string(), |it| format!("`{it:?}`"))
            },
        }
    }
}
