//! Proposes the actions that move one namespace from a source group to a target group.
//!
//! Every decision rests on a reply that stays true: a group's epoch never falls, and a target that
//! has taken over or declined never reverses that.

use std::time::Duration;

use quorate_replicator::{GroupId, ShardKey, Status, planted};
use serde::de::DeserializeOwned;

use super::error::MoveError;
use crate::access::Access;
use crate::kv::KvError;
use crate::moves::action::{Action, Holding, KIND, Page, Report};
use crate::store::routing::placement::{Phase, Role};
use crate::{Kv, Refusal};

/// How many groups a search visits beyond twice their number. Only concurrent moves lengthen it.
const EXTRA_VISITS: usize = 8;

/// The calls for one namespace.
pub(super) struct Mover<'a> {
    pub(super) kv: &'a Kv,
    /// The key without an address.
    pub(super) shard: ShardKey,
    pub(super) page_bytes: u32,
    pub(super) within: Duration,
}

/// The group that has the complete state of the namespace, or had it last.
pub(super) struct SourceGroup {
    pub(super) group: GroupId,
    pub(super) role: Role,
    bytes: u64,
    protocol: u8,
}

/// What to do about a move that its target has not decided.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Intent {
    Complete,
    Cancel,
    Report,
}

impl Mover<'_> {
    pub(super) async fn move_to(&self, to: GroupId) -> Result<(), MoveError> {
        // A call takes part in one move only, or it would undo a cancellation.
        let mut has_begun = false;
        loop {
            let source = self.find().await?;
            let Role { epoch, phase, peer } = source.role;
            if phase == Phase::Leaving && peer == to {
                has_begun = true;
                self.complete_or_cancel(&source).await?;
            } else if phase == Phase::Leaving {
                self.conclude(&source, Intent::Report).await?;
            } else {
                self.clean_up(&source).await?;
                if source.group == to {
                    return Ok(());
                }
                if has_begun {
                    return Err(MoveError::Overtaken { shard: self.shard.clone() });
                }
                self.prepare(&source, to).await?;
                let epoch = epoch.saturating_add(1);
                let fenced = self.report(source.group, Action::Fence { epoch, target: to }).await;
                fenced.map_err(|error| self.refused_by(to, error))?;
                has_begun = true;
            }
        }
    }

    /// Ends an unfinished move, and returns the group that serves the namespace.
    pub(super) async fn cancel(&self) -> Result<GroupId, MoveError> {
        loop {
            let source = self.find().await?;
            if source.role.phase == Phase::Serving {
                self.clean_up(&source).await?;
                return Ok(source.group);
            }
            self.conclude(&source, Intent::Cancel).await?;
        }
    }

    /// Follows the references from the home group.
    pub(super) async fn find(&self) -> Result<SourceGroup, MoveError> {
        let mut group = self.kv.session().backend().group(&self.shard);
        for visit in 0..2 * self.status().groups.len() + EXTRA_VISITS {
            let Report { protocol, holding, .. } = self.report(group, Action::Inspect).await?;
            let Holding { role, bytes, .. } = match holding {
                Some(holding) => holding,
                None if visit == 0 => {
                    return Err(MoveError::NotFound { shard: self.shard.clone() });
                }
                None => return Err(self.inconsistent()),
            };
            if role.phase.is_readable() {
                return Ok(SourceGroup { group, role, bytes, protocol });
            }
            group = role.peer;
        }
        Err(MoveError::Overtaken { shard: self.shard.clone() })
    }

    /// Checks everything that can be known before writes have to wait.
    async fn prepare(&self, source: &SourceGroup, to: GroupId) -> Result<(), MoveError> {
        let status = self.status();
        self.check_members(&status, source.group, to)?;
        if to.number() as usize >= status.home_groups().len() {
            // An added group starts without a policy.
            Access::new(self.kv.clone()).sync(self.within).await?;
        }
        let report = self.report(to, Action::Prepare { source: source.group }).await;
        let Report { protocol, room, holding } = report.map_err(|it| self.refused_by(to, it))?;
        let target = holding.ok_or_else(|| self.inconsistent())?;
        if target.role.epoch > source.role.epoch {
            return Err(MoveError::Overtaken { shard: self.shard.clone() });
        }
        if !target.role.phase.is_away() {
            return Err(self.inconsistent());
        }
        if protocol < source.protocol {
            let reason = format!(
                "it has protocol version {protocol}, and {} has {}; try again when all nodes are up",
                source.group, source.protocol
            );
            return Err(self.refused(to, reason));
        }
        if source.bytes > room.saturating_add(target.bytes) {
            let reason = format!(
                "the namespace has {} bytes, and the group has {room} free; raise the state \
                 limit",
                source.bytes
            );
            return Err(self.refused(to, reason));
        }
        self.clear(to, target).await
    }

    /// Completes a move. If the target refuses a page, the source serves again.
    async fn complete_or_cancel(&self, source: &SourceGroup) -> Result<(), MoveError> {
        match self.conclude(source, Intent::Complete).await {
            Err(error @ MoveError::Step(KvError::Refused(_))) => {
                self.conclude(source, Intent::Cancel).await?;
                self.clear(source.role.peer, self.holding(source.role.peer, Action::Clear).await?)
                    .await?;
                Err(self.refused_by(source.role.peer, error))
            }
            concluded => concluded,
        }
    }

    /// Gets the target of a fenced source to decide, and passes its decision to the source.
    async fn conclude(&self, source: &SourceGroup, intent: Intent) -> Result<(), MoveError> {
        let Role { epoch, peer: to, .. } = source.role;
        let mut target = self.holding(to, Action::Inspect).await?;
        let decision = loop {
            if target.role.has_taken_over(epoch) {
                break Action::Release { epoch };
            }
            let has_declined = target.role.has_declined(epoch);
            planted!(UnfencedEarly, has_declined = has_declined || intent == Intent::Cancel);
            if has_declined {
                break Action::Unfence { epoch };
            }
            let is_arriving = (target.role.phase, target.role.epoch) == (Phase::Arriving, epoch);
            if !is_arriving && !target.role.phase.is_away() {
                return Err(self.inconsistent());
            }
            let action = match intent {
                Intent::Report => return Err(MoveError::Busy { shard: self.shard.clone(), to }),
                Intent::Cancel => Action::Decline { epoch, source: source.group },
                Intent::Complete if target.role.phase == Phase::Clearing => Action::Clear,
                Intent::Complete => {
                    let read = Action::Read { epoch, at: target.next, bytes_max: self.page_bytes };
                    match self.perform::<Option<Page>>(source.group, &read).await? {
                        Some(page) => Action::Copy(page),
                        // Another mover has concluded the move.
                        None => return Ok(()),
                    }
                }
            };
            target = self.holding(to, action).await?;
        };
        self.report(source.group, decision).await.map(drop)
    }

    /// Removes what the last move of a serving namespace has left in its other group.
    async fn clean_up(&self, source: &SourceGroup) -> Result<(), MoveError> {
        let Role { epoch, peer, .. } = source.role;
        if epoch == 0 {
            return Ok(());
        }
        // A namespace that has returned is found without passing the group that it came from.
        self.clear(peer, self.holding(peer, Action::Release { epoch }).await?).await
    }

    async fn clear(&self, group: GroupId, mut holding: Holding) -> Result<(), MoveError> {
        while holding.role.phase == Phase::Clearing {
            holding = self.holding(group, Action::Clear).await?;
        }
        Ok(())
    }

    pub(super) async fn holding(
        &self,
        group: GroupId,
        action: Action,
    ) -> Result<Holding, MoveError> {
        self.report(group, action).await?.holding.ok_or_else(|| self.inconsistent())
    }

    async fn report(&self, group: GroupId, action: Action) -> Result<Report, MoveError> {
        self.perform(group, &action).await
    }

    pub(super) async fn perform<T: DeserializeOwned>(
        &self,
        group: GroupId,
        action: &Action,
    ) -> Result<T, MoveError> {
        let shard = self.shard.in_group(group);
        loop {
            match self.kv.call(&shard, KIND, action, self.within).await {
                // A driver that ignores addresses would pass off one group as another.
                Ok(done) if done.position.group != group => return Err(self.inconsistent()),
                Ok(done) => return Ok(done.answer),
                // Both concern long replies, whose actions change nothing.
                Err(
                    KvError::ReplyForgotten { .. }
                    | KvError::Refused(Refusal::BatchRepliesTooLarge { .. }),
                ) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn status(&self) -> Status {
        self.kv.session().backend().status()
    }

    /// Checks that the move loses no replica: group `to` must exist, and every voter of `from` must
    /// also vote in `to`.
    fn check_members(&self, status: &Status, from: GroupId, to: GroupId) -> Result<(), MoveError> {
        let refuse = |reason| Err(self.refused(to, reason));
        let group = |group: GroupId| status.groups.get(group.number() as usize);
        let (Some(source), Some(target)) = (group(from), group(to)) else {
            return refuse(format!(
                "{} has no such group, but {} groups from g0 on; add one with shard.added_groups",
                status.node,
                status.groups.len()
            ));
        };
        // The node has not joined the target group, for example because the group is still being
        // created.
        if !target.has_joined() {
            return refuse(target.reason.as_deref().unwrap_or("it has not been founded").into());
        }
        match source.members.iter().find(|member| !target.members.contains(member)) {
            Some(member) => refuse(format!("{member} votes in {from} but not there; add it again")),
            None => Ok(()),
        }
    }

    fn refused(&self, to: GroupId, reason: String) -> MoveError {
        MoveError::Refused { shard: self.shard.clone(), to, reason }
    }

    /// Presents the refusal of an action as that of the move.
    fn refused_by(&self, to: GroupId, error: MoveError) -> MoveError {
        match error {
            MoveError::Step(KvError::Refused(Refusal::Other { code: KIND, detail })) => {
                self.refused(to, detail)
            }
            MoveError::Step(KvError::Refused(refusal)) => self.refused(to, refusal.to_string()),
            error => error,
        }
    }

    fn inconsistent(&self) -> MoveError {
        MoveError::Inconsistent { shard: self.shard.clone() }
    }
}
