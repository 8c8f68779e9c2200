//! One group of a node: its core, and the callers and subscribers that wait for it.
//!
//! The *core* is the group's logic without I/O. A *turn* is one run of the core, which leaves its
//! answers and other output in `effects`. A *chunk* is a list of frames for one subscriber.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use quorate_driver_api::Input;
use quorate_host_core::{Answer, Effects, HostCore, MemberList, SubscriptionId};

use crate::offline::READ_BYTES;
use crate::peers::snapshots::SnapshotReport;
use crate::threads::command::{ForGroup, Proposed};
use crate::threads::waiters::{Recipient, Subscriber, SubscriptionEvent, Waiters};

/// The host's state for one group.
#[derive(Debug)]
pub(crate) struct GroupSlot {
    pub(crate) core: HostCore<Waiters>,
    pub(crate) effects: Effects<Waiters>,
    pub(crate) members: MemberList,
    subscribers: BTreeMap<SubscriptionId, Recipient>,
    /// When to give the handlers their cursors, if one has advanced without frames.
    progress_at: Option<Duration>,
}

impl GroupSlot {
    pub(crate) fn new(core: HostCore<Waiters>) -> Self {
        Self {
            core,
            effects: Effects::default(),
            members: MemberList::default(),
            subscribers: BTreeMap::new(),
            progress_at: None,
        }
    }

    /// Passes the frames of one call to the core, which answers the caller by `deadline`.
    #[inline]
    pub(crate) fn propose(&mut self, proposed: Proposed, deadline: Duration) {
        let Self { core, effects, .. } = self;
        match proposed {
            Proposed::One(frame, responder) => core.propose(frame, deadline, responder, effects),
            Proposed::Many(frames, responder) => {
                core.propose_many(frames, deadline, responder, effects);
            }
        }
    }

    /// Passes a command to the core.
    pub(crate) fn handle(&mut self, now: Duration, command: ForGroup) {
        let Self { core, effects, subscribers, .. } = self;
        match command {
            ForGroup::Propose(proposed, deadline) => self.propose(proposed, deadline),
            ForGroup::Read(level, deadline, responder) => {
                core.read(now, level, deadline, responder, effects);
            }
            ForGroup::Decision(id, deadline, responder) => {
                core.decision(id, deadline, responder, effects);
            }
            ForGroup::Subscribe(scope, from, responder) => {
                // A dropped subscriber is otherwise noticed only at its next event, which may never
                // come.
                for (id, _) in
                    subscribers.extract_if(.., |_, recipient| recipient.events.is_closed())
                {
                    core.unsubscribe(id);
                }
                let wanted = (scope, responder.recipient.needs_void_marks);
                core.subscribe_to(wanted, &from, responder, effects);
            }
            ForGroup::Admin(admin, deadline, responder) => {
                core.admin(admin, deadline, responder, effects);
            }
            ForGroup::Checkpoint(deadline, responder) => {
                core.request_checkpoint(deadline, responder, effects);
            }
            ForGroup::Export(responder) => core.request_export(responder, effects),
            // A send fails only if the caller has stopped waiting.
            ForGroup::Decided(index, responder) => drop(responder.send(Ok(core.decided(index)))),
            ForGroup::MemberBatches(after, responder) => {
                drop(responder.send(Ok(core.member_batches(after))));
            }
            ForGroup::HistoryId(responder) => drop(responder.send(Ok(core.history_id()))),
            ForGroup::CheckRelease(position, responder) => {
                drop(responder.send(core.check_release(position)))
            }
            ForGroup::Handled(id) => core.handled(id),
            ForGroup::Unsubscribe(id) => {
                subscribers.remove(&id);
                core.unsubscribe(id);
            }
            ForGroup::Durable(seq) => core.durable(seq),
            ForGroup::JobFinished(job) => core.job_finished(now, *job, effects),
            ForGroup::ExportFailed(cause) => core.export_failed(now, cause.to_string()),
            ForGroup::Compare(deadline, responder) => {
                core.request_comparison(deadline, responder, effects)
            }
            ForGroup::Confirm(deadline, responder) => {
                core.request_confirmation(deadline, responder, effects)
            }
            ForGroup::CheckpointRejected(problem) => core.checkpoint_rejected(problem),
            ForGroup::CheckpointSuperseded => core.checkpoint_superseded(),
            ForGroup::Rewind(Ok(checkpoint), group, log) => {
                let read = move |range| {
                    let entries = log.read(group, range, READ_BYTES)?;
                    Ok(entries.into_iter().map(|(entry, _)| entry).collect())
                };
                core.rewind(now, checkpoint.map(|it| *it), Box::new(read), effects);
            }
            ForGroup::Rewind(Err(cause), ..) => {
                core.fail(format!("the checkpoint cannot be read: {cause}"), effects)
            }
            ForGroup::Checkpointed(index, Ok(())) => core.checkpointed(now, index, effects),
            ForGroup::Checkpointed(index, Err(cause)) => {
                core.fail(
                    format!("the checkpoint at index {index} could not be stored: {cause}"),
                    effects,
                );
            }
            ForGroup::Sealed(index, Ok(seal)) => core.input(Input::Sealed { index, seal }),
            ForGroup::Sealed(index, Err(cause)) => core.fail(unreadable(index, &cause), effects),
            ForGroup::Snapshot(SnapshotReport::Unreadable { index, cause }) => {
                core.fail(unreadable(index, &cause), effects)
            }
            ForGroup::Fetched(reader, Ok(fetched)) => core.fetched(reader, fetched, effects),
            ForGroup::Fetched(_, Err(cause)) => core.fail(cause.to_string(), effects),
            ForGroup::Snapshot(report) => {
                if let Some(input) = report.into_input() {
                    core.input(input);
                }
            }
            ForGroup::Installed(Ok(snapshot)) => core.restore(now, snapshot, effects),
            ForGroup::Installed(Err(cause)) => {
                core.fail(format!("a snapshot could not be installed: {cause}"), effects);
            }
        }
    }

    /// Sends the answers and subscription events that the group has produced in its last run.
    pub(crate) fn answer(&mut self, now: Duration) {
        let Self { core, effects, subscribers, progress_at, .. } = self;
        // `send` answers a caller, and returns a value only for a new subscription. Its recipient
        // is `None` if the subscriber has already stopped waiting.
        for begun in effects.answers.drain(..).filter_map(send) {
            match begun {
                (id, Some(recipient)) => drop(subscribers.insert(id, recipient)),
                (id, None) => core.unsubscribe(id),
            }
        }
        for chunk in effects.chunks.drain(..) {
            if chunk.frames.is_empty() {
                // The subscriber's cursor has advanced, but there are no frames for it. That is not
                // urgent, so wake its handler only at the next full second. All groups pick the
                // same instant, so a single call of the handler covers them all.
                progress_at.get_or_insert_with(|| Duration::from_secs(now.as_secs() + 1));
            }
            let id = chunk.subscription;
            let wanting = subscribers.get(&id).filter(|recipient| recipient.wants_replies);
            let replies = wanting.and_then(|_| core.replies(&chunk.frames));
            notify(core, subscribers, id, SubscriptionEvent::Chunk(chunk, replies));
        }
        // Notify and forget the subscriptions that have ended.
        for (id, over) in effects.over.drain(..) {
            notify(core, subscribers, id, SubscriptionEvent::Over(over));
            subscribers.remove(&id);
        }
        if progress_at.take_if(|at| *at <= now).is_some() {
            subscribers.values().for_each(|recipient| recipient.control.progress_due.notify_one());
        }
    }

    /// Returns when the group needs its next turn if no command arrives.
    pub(crate) fn wake_at(&self, now: Duration) -> Option<Duration> {
        self.core.wake_at(now).into_iter().chain(self.progress_at).min()
    }

    /// Releases the buffers of an idle group.
    pub(crate) fn shrink(&mut self) {
        self.core.rest();
        self.effects = Effects::default();
    }
}

/// Sends an answer to its caller. If the answer starts a subscription, returns the subscription's
/// id, and its recipient if the caller is still waiting.
pub(crate) fn send(answer: Answer<Waiters>) -> Option<(SubscriptionId, Option<Recipient>)> {
    // A send fails only if the caller has stopped waiting. The frame's decision still stands.
    match answer {
        Answer::Propose(responder, answer) => responder.send(answer),
        Answer::ProposeMany(responder, answer) => drop(responder.send(answer)),
        Answer::Read(responder, answer) => drop(responder.send(answer)),
        Answer::Decision(responder, answer) => drop(responder.send(answer)),
        Answer::Admin(responder, answer) => drop(responder.send(answer)),
        Answer::Subscribe(Subscriber { begun, recipient }, answer) => {
            let id = answer.as_ref().ok().copied();
            return id.zip(Some(begun.send(answer).ok().map(|()| recipient)));
        }
    }
    None
}

fn notify(
    core: &mut HostCore<Waiters>,
    subscribers: &mut BTreeMap<SubscriptionId, Recipient>,
    id: SubscriptionId,
    event: SubscriptionEvent,
) {
    let listens = subscribers.get(&id).is_some_and(|recipient| recipient.notify(event));
    if !listens {
        subscribers.remove(&id);
        core.unsubscribe(id);
    }
}

fn unreadable(index: u64, cause: &dyn Display) -> String {
    format!("the checkpoint at index {index} cannot be read: {cause}")
}
