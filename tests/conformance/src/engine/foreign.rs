//! Inputs that are meant for other engines, or are meaningless.

use std::time::Duration;

use bytes::Bytes;
use quorate_driver_api::{Admin, Input, Message, TimerId, Verdict};
use quorate_replicator::NodeId;

use super::factory::EngineFactory;
use super::world::{World, each_seed};

/// Stray inputs do not make an engine panic, fault or lose work. They include messages from
/// non-members, malformed messages, unknown timers and tickets, and impossible admin requests.
pub fn inputs_for_others_do_no_harm<F: EngineFactory>(factory: &F) {
    each_seed("inputs_for_others_do_no_harm", factory, |world| {
        for _ in 0..40 {
            let node = world.any_node();
            world.offer(node);
            for _ in 0..world.random.usize(1..4) {
                let input = stray(world);
                world.inject(node, input);
            }
            let passing = Duration::from_micros(world.random.u64(..5_000));
            world.pass(passing);
        }
    });
}

fn stray<F: EngineFactory>(world: &mut World<'_, F>) -> Input {
    let any = world.random.u64(..);
    // No engine's counter reaches numbers this large.
    let unknown = any | 1 << 63;
    let member = NodeId::new(1 + world.any_node() as u64);
    let non_member = NodeId::new(1000 + any % 1000);
    let target = if world.random.bool() { member } else { non_member };
    match world.random.u32(..9) {
        0 => Input::Message { from: non_member, message: Message::default() },
        1 => Input::Message { from: non_member, message: noise(world) },
        // An engine may trust any well-formed message from a member, so send a malformed one.
        2 => Input::Message { from: member, message: undecodable(world) },
        3 => Input::Timer(TimerId(unknown)),
        4 => Input::Checked { ticket: unknown, verdict: verdict(any) },
        5 => Input::Fetched { ticket: unknown, entries: Vec::new() },
        6 => Input::SnapshotSent { to: target, arrived: world.random.bool() },
        7 => Input::Waiting,
        _ if world.random.bool() => {
            Input::Admin { ticket: world.random.u64(..), admin: Admin::Transfer(target) }
        }
        _ => Input::Admin { ticket: world.random.u64(..), admin: Admin::StepDown },
    }
}

const fn verdict(any: u64) -> Verdict {
    match any % 3 {
        0 => Verdict::Valid,
        1 => Verdict::Invalid,
        _ => Verdict::Ahead(Duration::from_millis(any)),
    }
}

/// Returns a message of random bytes.
fn noise<F: EngineFactory>(world: &mut World<'_, F>) -> Message {
    let mut bytes = || {
        let length = world.random.usize(..40);
        Bytes::from_iter(std::iter::repeat_with(|| world.random.u8(..)).take(length))
    };
    Message { head: bytes(), bodies: vec![bytes(), bytes()] }
}

/// Returns a message whose head is not a prefix of any valid encoding.
fn undecodable<F: EngineFactory>(world: &mut World<'_, F>) -> Message {
    Message { head: vec![0xff; world.random.usize(..40)].into(), bodies: Vec::new() }
}
