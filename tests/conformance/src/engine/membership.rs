//! Membership changes lose no data. These cases run only for engines that support such changes.

use std::time::Duration;

use quorate_driver_api::Admin;
use quorate_replicator::{MemberChange, MemberRole};

use super::factory::EngineFactory;
use super::world::{World, each_seed};
use crate::skip::skip_case;

const FIXED_MEMBERS: &str = "the engine does not change its members";

/// A node is added, catches up and becomes a voter. Another node replaces it and is then removed.
pub fn members_are_added_promoted_and_removed<F: EngineFactory>(factory: &F) {
    if !factory.changes_members() {
        return skip_case("members_are_added_promoted_and_removed", FIXED_MEMBERS);
    }
    each_seed("members_are_added_promoted_and_removed", factory, |world| {
        let founders = world.nodes();
        (0..10).for_each(|_| world.offer(0));
        world.finish();
        checkpoint_all(world);
        let new = world.newcomer();
        let (id, address) = (world.id(new), format!("host-{}", new + 1));
        let role = MemberRole::Voter;
        change(world, MemberChange::Add { node: id, address: address.clone(), role });
        world.offer(new);
        world.finish();
        let reported = world.members_now();
        let there = reported.iter().find(|member| member.node == id);
        if there.is_none_or(|member| member.role != role || member.address != address) {
            world.violation(
                new,
                format_args!(
                    "an added member is reported with its address and role; got: {reported:?}"
                ),
            );
        }
        let next = world.newcomer();
        let replace = MemberChange::Replace {
            old: id,
            new: world.id(next),
            address: format!("host-{}", next + 1),
        };
        change(world, replace);
        world.offer(next);
        world.offer(0);
        world.finish();
        if world.is_member(new) || !world.is_member(next) {
            world.violation(next, "a replacement adds the new member and removes the old one");
        }
        change(world, MemberChange::Remove { node: world.id(next) });
        if founders > 1 {
            // The leader can be removed, too.
            let leader = (0..founders).find(|node| world.proposer(*node) == Some(world.id(*node)));
            let leader = leader.unwrap_or(0);
            change(world, MemberChange::Remove { node: world.id(leader) });
            let other = usize::from(leader == 0);
            world.offer(other);
        }
        world.finish();
    });
}

/// Under load, faults and random admin requests, decisions never change and the group stays live.
pub fn members_change_under_faults<F: EngineFactory>(factory: &F) {
    if !factory.changes_members() {
        return skip_case("members_change_under_faults", FIXED_MEMBERS);
    }
    each_seed("members_change_under_faults", factory, |world| {
        world.lossy(0.03, 0.02);
        for _ in 0..80 {
            let node = world.any_node();
            match world.random.u32(..20) {
                0 => world.crash(node),
                1..=3 => restart(world, node),
                4 => world.isolate(node, true),
                5 | 6 => world.isolate(node, false),
                7 => {
                    let other = world.any_node();
                    let cut = world.random.bool();
                    world.cut(node, other, cut);
                }
                8 => {
                    let stalled = world.random.bool();
                    world.stall_disk(node, stalled);
                }
                9 => world.checkpoint_trimming(node, 1.0),
                10 => world.read(node),
                11 if world.nodes() < factory.nodes() + 4 => {
                    world.newcomer();
                }
                12..=14 => {
                    let admin = random_request(world).and_then(|admin| world.translate(admin));
                    match admin {
                        Some(admin @ Admin::Change(MemberChange::Approve { .. })) => {
                            world.request_everywhere(&admin);
                        }
                        Some(admin) => {
                            world.request(node, admin);
                        }
                        None => {}
                    }
                }
                _ => (0..world.random.usize(1..4)).for_each(|_| world.offer(node)),
            }
            let passing = match world.random.u32(..5) {
                0 => Duration::from_secs(1),
                _ => Duration::from_micros(world.random.u64(..20_000)),
            };
            world.pass(passing);
        }
    });
}

/// A node that restarts with an empty disk does not count towards a majority. It can be added again
/// after it has been removed.
pub fn a_lost_disk_never_votes_again<F: EngineFactory>(factory: &F) {
    if !factory.changes_members() || factory.nodes() < 3 {
        return skip_case(
            "a_lost_disk_never_votes_again",
            "it needs three nodes and membership changes",
        );
    }
    each_seed("a_lost_disk_never_votes_again", factory, |world| {
        (0..world.nodes()).for_each(|node| world.offer(node));
        world.finish();
        // Leave so few nodes up that they form a majority only if the wiped node is counted.
        let nodes = world.nodes();
        let lost = world.any_node();
        let down = nodes - nodes / 2 - 1;
        let stay: Vec<usize> = (0..nodes).filter(|node| *node != lost).collect();
        stay.iter().take(down).for_each(|node| world.crash(*node));
        let left = nodes - 1 - down;
        world.lose_disk(lost);
        let before = world.last_delivered();
        stay.iter().skip(down).for_each(|node| world.offer(*node));
        world.pass(Duration::from_secs(5));
        if left <= nodes / 2 && world.last_delivered() > before {
            world.violation(lost, "a node that lost its disk does not count towards a majority");
        }
        if world.refusal(lost).is_none() {
            world.violation(lost, "a node whose disk was lost reports why it does not participate");
        }
        world.finish();
        change(world, MemberChange::Remove { node: world.id(lost) });
        world.restart_refused(lost);
        let (node, address) = (world.id(lost), "again".to_owned());
        change(world, MemberChange::Add { node, address, role: MemberRole::Voter });
        world.offer(lost);
        world.finish();
    });
}

/// Makes a membership change that must succeed.
fn change<F: EngineFactory>(world: &mut World<'_, F>, change: MemberChange) {
    let text = change.to_string();
    let admin = world.translate(Admin::Change(change)).expect("the factory supports this change");
    if let Err(error) = world.retry_request(&admin) {
        world.violation(0, format_args!("a healthy group can {text}; got: {error}"));
    }
}

fn checkpoint_all<F: EngineFactory>(world: &mut World<'_, F>) {
    (0..world.nodes()).for_each(|node| world.checkpoint_trimming(node, 1.0));
}

/// Restarts a node, sometimes with an empty disk if the group does not depend on its data.
fn restart<F: EngineFactory>(world: &mut World<'_, F>, node: usize) {
    let free = !world.is_member(node) && !world.may_be_added(node);
    if free && world.last_delivered() > 0 && world.random.u32(..4) == 0 {
        world.lose_disk(node);
    } else {
        world.start(node);
    }
}

fn random_request<F: EngineFactory>(world: &mut World<'_, F>) -> Option<Admin> {
    let (one, other) = (world.any_node(), world.any_node());
    let (node, other, address) = (world.id(one), world.id(other), format!("host-{one}"));
    let role = if world.random.bool() { MemberRole::Voter } else { MemberRole::Learner };
    let members = world.members_now().len();
    Some(match world.random.u32(..10) {
        0 => Admin::Transfer(node),
        1 => Admin::StepDown,
        2 => Admin::Campaign,
        3..=5 => Admin::Change(MemberChange::Add { node, address, role }),
        6 => Admin::Change(MemberChange::Promote { node }),
        7 if members > 2 => Admin::Change(MemberChange::Remove { node }),
        8 => Admin::Change(MemberChange::Replace { old: other, new: node, address }),
        _ => return None,
    })
}
