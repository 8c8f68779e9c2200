//! Applies the actions of a move to one shard.
//!
//! A shard that is not serving is in neither the deadline index nor the histories of its group.
//! Nothing expires and nothing is evicted, so every page comes from the same state.

use std::sync::Arc;
use std::task::Waker;

use bytes::Bytes;
use quorate_replicator::limits::SYSTEM_ORG;
use quorate_replicator::{GroupId, LogTime, Outcomes, planted};

use super::action::{Action, Cursor, Holding, KIND, PAGE_BYTES_MAX, Page, Report};
use super::pages::{self, Contents};
use crate::Refusal;
use crate::envelope::{self, Bounded, encode_answer};
use crate::extension::extensions::Extensions;
use crate::group::world::World;
use crate::limits::{BATCH_REPLY_BYTES_MAX, DELETE_PREFIX_MAX, NAMESPACE_BYTES};
use crate::rows::Cell;
use crate::rows::key::Key;
use crate::rows::mark::Mark;
use crate::store::changes::{ChangeList, Written};
use crate::store::core::Core;
use crate::store::deadline::Deadline;
use crate::store::jumps::Jumps;
use crate::store::layout;
use crate::store::routing::placement::{Phase, Placement, Role};
use crate::store::shard::{Shard, ShardState, row_cost};

/// The most names in a listing.
pub(crate) const LISTING_MAX: usize = 1000;

/// The share of a batch's reply budget that a page or a listing takes, whatever its size.
const LONG_REPLY_BYTES: usize = 512 << 10;

/// A fence that takes effect at the end of its batch.
#[derive(Debug)]
pub(crate) struct Fence {
    pub(crate) shard: Arc<Shard>,
    epoch: u64,
    target: GroupId,
}

/// The state of moves in the current batch.
#[derive(Debug, Default)]
pub(crate) struct MoveBatch {
    pub(crate) group: GroupId,
    pub(crate) index: u64,
    pub(crate) fences: Vec<Fence>,
}

/// One action on one shard.
pub(crate) struct MoveContext<'a> {
    pub(crate) core: &'a mut Core,
    pub(crate) world: &'a World,
    pub(crate) extensions: &'a Extensions,
    pub(crate) batch: &'a mut MoveBatch,
    pub(crate) woken: &'a mut Vec<Waker>,
    pub(crate) outcomes: &'a mut Outcomes,
    pub(crate) shard: &'a Arc<Shard>,
    pub(crate) state: &'a mut ShardState,
    pub(crate) now: LogTime,
}

/// Returns the refusal of an operation that follows a `Prepare` for the same new namespace in one
/// batch. No mover does that, and any other frame for a shard that is not serving is rejected.
pub(crate) fn not_serving() -> Refusal {
    refusal("the namespace is not in this group")
}

/// The texts of refusals are hashed into the history and must not change.
fn refusal(detail: &str) -> Refusal {
    Refusal::Other { code: KIND, detail: detail.into() }
}

impl MoveContext<'_> {
    /// Applies and answers the action in `operation`.
    pub(crate) fn apply(mut self, operation: &[u8]) {
        let action = envelope::open_op(operation).and_then(|(_, body)| envelope::decode_body(body));
        let answer = action.and_then(|action| self.perform(action));
        self.outcomes.answer(answer.unwrap_or_else(|refusal| envelope::encode_refusal(&refusal)));
    }

    fn perform(&mut self, action: Action) -> Result<Bytes, Refusal> {
        let role = self.role();
        let is = |phase, epoch| (role.phase, role.epoch) == (phase, epoch);
        match action {
            Action::Inspect => {}
            Action::List { after } => {
                self.charge_long_reply()?;
                return Ok(encode_answer(&self.world.placements.list(after.as_ref(), LISTING_MAX)));
            }
            _ if self.shard.key().org() == SYSTEM_ORG => {
                return Err(refusal("the namespaces of this organisation cannot move"));
            }
            Action::Read { epoch, at, bytes_max } => {
                self.charge_long_reply()?;
                return Ok(encode_answer(
                    &is(Phase::Leaving, epoch).then(|| self.read(at, bytes_max)),
                ));
            }
            Action::Prepare { source } => self.prepare(source)?,
            Action::Fence { .. } if !self.state.values.is_empty() => {
                return Err(refusal("it holds a value of a replicated type, which cannot move"));
            }
            Action::Fence { epoch, target } => {
                self.batch.fences.push(Fence { shard: Arc::clone(self.shard), epoch, target });
            }
            Action::Copy(page) => self.copy(&page)?,
            Action::Decline { epoch, source } => {
                if is(Phase::Arriving, epoch) || role.phase.is_away() && role.epoch < epoch {
                    self.go_away(epoch, source, self.placement());
                }
            }
            Action::Unfence { epoch } if is(Phase::Leaving, epoch) => self.serve(self.placement()),
            Action::Release { epoch } if is(Phase::Leaving, epoch) => {
                self.core.retention.forget(self.shard, self.state);
                let departure = Some((self.batch.index, role.peer));
                self.go_away(epoch, role.peer, Placement { departure, ..self.placement() });
            }
            Action::Clear if role.phase == Phase::Clearing => {
                self.core.removals -=
                    self.clear(self.core.removals.min(DELETE_PREFIX_MAX as usize));
            }
            Action::Unfence { .. } | Action::Release { .. } | Action::Clear => {}
        }
        Ok(encode_answer(&self.report()))
    }

    /// Stops serving, unless the namespace has taken part in another move meanwhile.
    pub(crate) fn fence(mut self, Fence { epoch, target, .. }: Fence) {
        let role = self.role();
        let is_next = role.phase == Phase::Serving && role.epoch.checked_add(1) == Some(epoch);
        // A later frame of the batch may have created a value.
        let can_move = self.state.revision > 0 && self.state.values.is_empty();
        if !is_next || !can_move || target == self.batch.group {
            return;
        }
        self.leave_indexes();
        let role = Role { epoch, phase: Phase::Leaving, peer: target };
        let fenced_at = self.state.time(self.now);
        self.place(Placement { role, fenced_at, ..self.placement() });
    }

    /// Takes the role that ends a [torn](crate::machine::torn) move.
    pub(crate) fn settle(mut self, role: Role) {
        let before = self.role().phase;
        if !self.state.exists() {
            self.core.bytes += NAMESPACE_BYTES;
        } else if before == Phase::Serving {
            self.leave_indexes();
        }
        if !before.is_readable() || role.phase != Phase::Serving {
            self.core.retention.forget(self.shard, self.state);
            self.clear(usize::MAX);
        }
        self.place(Placement { role, ..self.placement() });
        if role.phase == Phase::Serving {
            self.enter_indexes();
        }
    }

    fn prepare(&mut self, source: GroupId) -> Result<(), Refusal> {
        if self.state.exists() {
            return Ok(());
        }
        self.check_room(NAMESPACE_BYTES)?;
        self.core.bytes += NAMESPACE_BYTES;
        self.go_away(0, source, Placement::default());
        Ok(())
    }

    fn read(&self, at: Cursor, bytes_max: u32) -> Page {
        let (state, placement) = (&*self.state, self.placement());
        let (pieces, is_last) = pages::cut(state, &at, bytes_max.clamp(1, PAGE_BYTES_MAX) as usize);
        Page {
            epoch: placement.role.epoch,
            source: self.batch.group,
            protocol: self.core.protocol,
            fenced_at: placement.fenced_at,
            revision: state.revision,
            first_change: state.changes.first(),
            compacted: state.changes.compacted(),
            bytes: state.bytes,
            at,
            pieces: Bounded(pieces),
            is_last,
        }
    }

    fn copy(&mut self, page: &Page) -> Result<(), Refusal> {
        let placement = self.placement();
        let Role { epoch, phase, .. } = placement.role;
        let is_first = phase == Phase::Gone && epoch < page.epoch;
        planted!(PageAfterDecline, is_first = phase == Phase::Gone && epoch <= page.epoch);
        let is_later = phase == Phase::Arriving && epoch == page.epoch;
        if !(is_first || is_later) || page.at != next_page(&placement) {
            return Ok(());
        }
        if self.core.protocol < page.protocol {
            return Err(refusal("the group has an older protocol version than the source"));
        }
        let new_list = ChangeList::restored(page.first_change, page.compacted);
        let so_far = match is_first {
            true => (page.revision, &new_list),
            false => (self.state.revision, &self.state.changes),
        };
        let mut contents =
            pages::check(page, &placement, so_far, self.extensions, self.core.protocol)?;
        let freed = placement.partial.len() as u64;
        self.check_room(contents.bytes.saturating_sub(freed))?;
        pages::require(!page.is_last || self.state.bytes - freed + contents.bytes == page.bytes)?;

        // Nothing is refused from here on.
        self.wake_waiters();
        if is_first {
            (self.state.revision, self.state.changes) = (page.revision, new_list);
            self.state.jumps = Jumps::default();
        }
        if let Some(jumps) = contents.jumps.take() {
            (self.state.revision, self.state.jumps) = (page.revision, jumps);
        }
        self.account(freed, contents.bytes);
        let (next_key, partial) = self.store(contents);
        let role = Role { epoch: page.epoch, phase: Phase::Arriving, peer: page.source };
        let placement =
            Placement { role, fenced_at: page.fenced_at, next_key, partial, ..placement };
        if page.is_last {
            self.serve(placement)
        } else {
            self.place(placement)
        }
        Ok(())
    }

    /// Adds the rows and changes of a page. Returns where the next page begins.
    fn store(&mut self, contents: Contents) -> (Bytes, Bytes) {
        let (journal, state) = (&mut self.core.journal, &mut *self.state);
        for (table, row) in contents.rows {
            let mut mark = Mark::NEW;
            journal.put_row(&mut mark, self.shard, table, &row);
            state.rows_mut(table).insert(Cell { row, mark });
        }
        for mut change in contents.changes {
            // A current value shares its memory with the row, as it did in the source.
            let current = state.row(change.table, change.written.key());
            if let Some(row) = current.filter(|row| change.written.row() == Some(row)) {
                change.written = Written::Put(row.clone());
            }
            journal.put_change(self.shard, state.changes.next_number(), &mut change);
            state.changes.push(change);
        }
        (contents.next_key, contents.partial)
    }

    /// Starts the namespace's clock where it was fenced, and applies its frames from now on.
    fn serve(&mut self, mut placement: Placement) {
        let offset_ms = placement.fenced_at.as_ms().wrapping_sub(self.now.as_ms()).cast_signed();
        planted!(ClockLeftBehind, offset_ms = 0);
        placement.clock_offset_ms = offset_ms;
        placement.role.phase = Phase::Serving;
        placement.next_key = Bytes::new();
        self.place(placement);
        self.enter_indexes();
    }

    fn leave_indexes(&mut self) {
        for deadline in deadlines(self.shard, self.state) {
            self.core.deadlines.remove(&deadline);
        }
        self.core.histories.changed(self.shard, self.state.changes.bytes(), 0);
    }

    fn enter_indexes(&mut self) {
        self.core.deadlines.extend(deadlines(self.shard, self.state));
        self.core.histories.changed(self.shard, 0, self.state.changes.bytes());
    }

    /// Leaves only a reference to `peer`, and data to be cleared.
    fn go_away(&mut self, epoch: u64, peer: GroupId, placement: Placement) {
        self.account(placement.partial.len() as u64, 0);
        let phase = if self.state.bytes == NAMESPACE_BYTES { Phase::Gone } else { Phase::Clearing };
        let (role, departure) = (Role { epoch, phase, peer }, placement.departure);
        self.place(Placement { role, departure, ..Placement::default() });
    }

    /// Removes up to `max` rows and changes, and returns their number.
    fn clear(&mut self, max: usize) -> usize {
        let rows = self.state.all_rows().take(max);
        let keys: Vec<(u8, Key)> = rows.map(|(table, row)| (table, row.key().into())).collect();
        let (mut removed, mut freed) = (keys.len(), 0);
        for (table, key) in keys {
            let cell = self.state.rows_mut(table).remove(key.as_slice());
            let Cell { row, mark } = cell.expect("the row was just found");
            self.core.journal.remove_row(mark, self.shard, table, key.as_slice());
            freed += row_cost(&row);
        }
        while removed < max
            && let Some((number, change)) = self.state.changes.pop()
        {
            self.core.journal.remove_change(self.shard, number, change.mark);
            (removed, freed) = (removed + 1, freed + change.cost());
        }
        self.state.changes.shrink_to_fit();
        self.account(freed, 0);
        let Role { epoch, peer, .. } = self.role();
        self.go_away(epoch, peer, self.placement());
        removed
    }

    /// Replaces the placement in the shard, the journal and the group's index.
    fn place(&mut self, placement: Placement) {
        self.wake_waiters();
        let placement = Arc::new(placement);
        self.world.placements.set(self.shard.key(), Arc::clone(&placement));
        self.state.placement = Some(placement);
        let head = self.state.head();
        self.outcomes.change(self.shard.key().as_str().as_bytes());
        self.outcomes.change(&layout::encode_head(&head));
        planted!(PlacementNotStored, return);
        self.core.journal.put_head(&mut self.state.mark, self.shard, head);
    }

    /// Makes the waiters look for the namespace again. Their keys are unchanged so far.
    fn wake_waiters(&mut self) {
        planted!(MoveWakesNobody, return);
        self.world.waiters.notify_all(self.shard.key(), self.state.revision + 1, self.woken);
    }

    fn account(&mut self, freed: u64, cost: u64) {
        self.state.bytes = self.state.bytes - freed + cost;
        self.core.bytes = self.core.bytes - freed + cost;
    }

    fn check_room(&self, bytes: u64) -> Result<(), Refusal> {
        match bytes <= self.core.room() {
            true => Ok(()),
            false => Err(Refusal::StateFull { limit: self.core.limits.state_bytes_max }),
        }
    }

    fn charge_long_reply(&mut self) -> Result<(), Refusal> {
        let full = Refusal::BatchRepliesTooLarge { limit: BATCH_REPLY_BYTES_MAX as u64 };
        self.core.reply_budget =
            self.core.reply_budget.checked_sub(LONG_REPLY_BYTES).ok_or(full)?;
        Ok(())
    }

    fn report(&self) -> Report {
        let placement = self.placement();
        let holding =
            Holding { role: placement.role, bytes: self.state.bytes, next: next_page(&placement) };
        let holding = self.state.exists().then_some(holding);
        Report { protocol: self.core.protocol, room: self.core.room(), holding }
    }

    fn placement(&self) -> Placement {
        self.state.placement.as_deref().cloned().unwrap_or_default()
    }

    fn role(&self) -> Role {
        self.placement().role
    }
}

fn next_page(placement: &Placement) -> Cursor {
    Cursor { key: placement.next_key.clone(), offset: placement.partial.len() as u64 }
}

/// Returns the entries of a serving shard in the deadline index.
fn deadlines<'a>(shard: &'a Shard, state: &'a ShardState) -> impl Iterator<Item = Deadline> {
    state.all_rows().filter_map(|(table, row)| {
        let at = state.due_at(row)?;
        Some(Deadline { at, shard: shard.key().clone(), table, key: row.key().into() })
    })
}
