//! Compares the values or the databases of the members, which the history hash does not cover.
//!
//! Members take their checkpoints at the same indexes, and send each other a digest of each. If two
//! members differ, they exchange the digests of their individual values, so that they can report
//! which value differs.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use quorate_driver_api::Now;
use quorate_replicator::application::{Digests, Review};
use quorate_replicator::support::own_disk::Export;
use quorate_replicator::{AdminError, NodeId, planted};
use quorate_storage::Index;

use super::Action;
use super::note::Note;
use super::peer_message::{Digest, PeerMessage};
use crate::calls::completion::ResponderId;
use crate::status::Status;

/// How many batches ahead a requested comparison is scheduled, so that every member learns of it
/// before reaching that index.
const BATCHES_AHEAD: Index = 64;

/// The shortest time after which a comparison on demand begins again. A member misses one if the
/// message is lost, or if it still stores an earlier checkpoint at that index.
const REPEAT_AFTER: Duration = Duration::from_secs(2);

/// How often a due comparison checks whether the regular checkpoint that delays it has ended.
const STORING_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The minimum time between two comparisons that peers request from a validator. It limits the work
/// that a malicious peer can cause.
const PAUSE: Duration = Duration::from_secs(1);

/// How many digests of each member are kept, because members store checkpoints at their own pace.
const KEPT: usize = 4;

/// The maximum number of per-value digests that members exchange to find a differing value.
const PARTS_MAX: usize = 64 << 10;

#[derive(Debug, Default)]
pub(super) struct Comparison {
    /// Why the state has no digests, if it has none.
    not_comparable: Option<&'static str>,
    /// The id of the executable.
    build: u64,
    /// This node's recent digests: the index, the digests, and the peers that were sent the
    /// per-value digests.
    own: VecDeque<(Index, Digests, BTreeSet<NodeId>)>,
    peers: BTreeMap<NodeId, VecDeque<Digest>>,
    /// The peers that differed at their last comparison: its index, and a value that differs.
    differing: BTreeMap<NodeId, (Index, Option<String>)>,
    /// The last index at which a majority had the values of this node.
    confirmed: Index,
    /// See [`Note::is_copy`].
    is_copy: bool,
    /// The index of the comparison on demand, until this node has reached it.
    target: Option<Index>,
    /// The index of the last requested comparison that this node has reached.
    asked_at: Index,
    /// If members may be Byzantine: the earliest time at which a peer can request the next
    /// comparison.
    paused_until: Now,
    /// The waiting callers, each with the lowest index whose comparison can answer it, and its
    /// deadline.
    calls: Vec<(ResponderId, Index, Now)>,
    /// When the first attempt for the last caller began, and when the next is due.
    attempts: Option<(Now, Now)>,
    /// Where and how this node differs from a majority.
    minority: Option<(Index, String)>,
}

impl Comparison {
    pub(super) fn new(not_comparable: Option<&'static str>) -> Self {
        Self { not_comparable, ..Self::default() }
    }

    pub(super) const fn set_build(&mut self, build: u64) {
        self.build = build;
    }

    pub(super) const fn minority(&self) -> Option<&(Index, String)> {
        self.minority.as_ref()
    }

    /// Adds the digests of this node's checkpoint at `index`.
    pub(super) fn add_own(
        &mut self,
        index: Index,
        mut digests: Digests,
        status: &Status,
        actions: &mut Vec<Action>,
    ) {
        digests.program ^= self.build;
        let Digests { program, total, .. } = digests;
        actions.extend(
            PeerMessage::Digest(Digest {
                index,
                program,
                total,
                is_copy: self.is_copy,
                parts: None,
            })
            .to(status.others()),
        );
        self.own.truncate(KEPT - 1);
        self.own.push_front((index, digests, BTreeSet::new()));
        status.others().for_each(|peer| self.compare(peer, index, status, actions));
    }

    pub(super) fn receive(
        &mut self,
        from: NodeId,
        digest: Digest,
        status: &Status,
        actions: &mut Vec<Action>,
    ) {
        self.peers.retain(|node, _| status.others().any(|it| it == *node));
        let (index, kept) = (digest.index, self.peers.entry(from).or_default());
        let is_repeat = kept.iter().any(|it| it.index == index && it.parts.is_some());
        if !is_repeat && digest.parts.as_ref().is_none_or(|parts| parts.len() <= 8 * PARTS_MAX) {
            kept.truncate(KEPT - 1);
            kept.push_front(digest);
            self.compare(from, index, status, actions);
        }
    }

    /// Forgets a peer that has discarded its state.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.peers.remove(&node);
        self.differing.remove(&node);
    }

    fn of_peer(&self, node: NodeId, index: Index) -> Option<&Digest> {
        self.peers.get(&node)?.iter().find(|digest| digest.index == index)
    }

    /// Returns the digests of the other voters that equal `digest`.
    fn sharing(&self, digest: &Digest, status: &Status) -> impl Iterator<Item = &Digest> {
        let of_voters = status.voters().iter().filter_map(|it| self.of_peer(*it, digest.index));
        of_voters.filter(|it| (it.program, it.total) == (digest.program, digest.total))
    }

    fn votes_for(&self, digest: &Digest, status: &Status) -> usize {
        planted!(CopyOutvotes, return self.sharing(digest, status).count());
        self.sharing(digest, status).filter(|it| !it.is_copy).count()
    }

    /// Returns the voters whose values differed from this node's, each with the index. It omits
    /// differences up to the last index at which a majority agreed with this node.
    pub(super) fn ties(&self, status: &Status) -> impl Iterator<Item = (NodeId, Index)> {
        let differing = self.differing.iter().map(|(node, (index, _))| (*node, *index));
        differing
            .filter(|(_, index)| *index > self.confirmed)
            .filter(|(node, _)| !status.has_been_ready() || status.voters().contains(node))
    }

    /// Restores the results of comparisons from before the restart.
    pub(super) fn resume(&mut self, note: &Note) {
        self.is_copy = note.is_copy;
        self.differing = note.ties.iter().map(|(node, index)| (*node, (*index, None))).collect();
    }

    /// Writes the results that must survive a restart to `note`. Returns whether `note` has
    /// changed.
    pub(super) fn update_note(&self, note: &mut Note, status: &Status) -> bool {
        let is_new =
            note.is_copy != self.is_copy || self.ties(status).ne(note.ties.iter().copied());
        if is_new {
            (note.is_copy, note.ties) = (self.is_copy, self.ties(status).collect());
        }
        is_new
    }

    /// Forgets the comparisons of the state that a snapshot replaces.
    pub(super) fn become_copy(&mut self) {
        if self.not_comparable.is_none() {
            (self.own, self.differing, self.is_copy) = (VecDeque::new(), BTreeMap::new(), true);
        }
    }

    fn compare(&mut self, node: NodeId, index: Index, status: &Status, actions: &mut Vec<Action>) {
        let Some(theirs) = self.of_peer(node, index).cloned() else { return };
        let is_comparable =
            |(at, own, _): &&mut (_, Digests, _)| *at == index && own.program == theirs.program;
        let Some((_, own, informed)) = self.own.iter_mut().find(is_comparable) else { return };
        if own.total == theirs.total {
            self.differing.remove(&node);
            let is_voter = status.voters().contains(&status.node);
            self.is_copy &= self.sharing(&theirs, status).count() + usize::from(is_voter)
                < status.voters().len();
            if status.is_majority(
                self.votes_for(&theirs, status) + usize::from(is_voter && !self.is_copy),
            ) {
                self.confirmed = self.confirmed.max(index);
            }
            return;
        }
        let parts = (own.parts)(PARTS_MAX);
        if informed.insert(node) {
            let parts = Some(parts.iter().flat_map(|(_, digest)| digest.to_le_bytes()).collect());
            actions.extend(
                PeerMessage::Digest(Digest {
                    total: own.total,
                    is_copy: self.is_copy,
                    parts,
                    ..theirs
                })
                .to([node]),
            );
        }
        let name = theirs.parts.as_ref().map(|theirs| {
            let theirs: BTreeSet<_> =
                theirs.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect();
            let lacking = parts.into_iter().find(|(_, digest)| !theirs.contains(digest));
            lacking.map_or_else(|| "a value".into(), |(name, _)| name)
        });
        if let Some(name) = &name
            && status.is_majority(self.votes_for(&theirs, status))
        {
            self.minority =
                Some((index, format!("at index {index}, {name} differs from the majority's")));
        }
        self.differing.insert(node, (index, name));
    }

    /// Says which members differ from this node, if any do.
    pub(super) fn difference(&self, status: &Status) -> Option<String> {
        self.differing.first_key_value()?;
        let differing = status.others().filter_map(|node| {
            let (index, name) = self.differing.get(&node)?;
            let name = name.as_deref().unwrap_or("the state");
            Some(format!("at index {index}, {name} differs between {} and {node}", status.node))
        });
        let is_copy = |node: &&NodeId| match self.peers.get(node).and_then(VecDeque::front) {
            Some(digest) => digest.is_copy,
            None => **node == status.node && self.is_copy,
        };
        let all = differing.reduce(|all, next| format!("{all}; {next}"))?;
        Some(status.voters().iter().filter(is_copy).fold(all, |all, node| {
            format!("{all}; {node} has only copied its state, and counts for no majority")
        }))
    }

    /// Checks that a comparison on demand is possible.
    pub(super) fn check(&self, status: &Status) -> Result<(), AdminError> {
        Err(not_compared(match self.not_comparable {
            Some(reason) => reason,
            None if !status.has_others() => "the group has no other member",
            None => return Ok(()),
        }))
    }

    pub(super) fn add_call(&mut self, responder: ResponderId, first: Index, deadline: Now) {
        self.attempts = None;
        self.calls.push((responder, first, deadline));
    }

    pub(super) const fn has_calls(&self) -> bool {
        !self.calls.is_empty()
    }

    pub(super) fn fail_calls(&mut self, error: &AdminError, actions: &mut Vec<Action>) {
        actions.extend(self.calls.drain(..).map(|call| Action::Answer(call.0, Err(error.clone()))));
    }

    pub(super) const fn target(&self) -> Option<Index> {
        self.target
    }

    pub(super) fn receive_target(
        &mut self,
        now: Now,
        index: Index,
        applied: Index,
        is_trusted: bool,
    ) {
        let is_modest = index <= applied + 8 * BATCHES_AHEAD && self.paused_until <= now;
        if self.not_comparable.is_none() && (is_trusted || is_modest) {
            (self.target, self.paused_until) = (Some(index), now + PAUSE);
        }
    }

    /// Clears the target index once `applied` has reached it. Returns whether the two were equal.
    #[inline]
    pub(super) fn reach(&mut self, applied: Index) -> bool {
        let is_reached = self.target.take_if(|target| *target <= applied) == Some(applied);
        if is_reached {
            self.asked_at = applied;
        }
        is_reached
    }

    pub(super) const fn is_asked_at(&self, index: Index) -> bool {
        self.asked_at == index
    }

    /// Returns the index at which to compare, if a new attempt is due for the waiting callers.
    /// `storing` is the index of the running checkpoint. The pause between attempts doubles, and
    /// counts from the end of the previous attempt's checkpoint.
    pub(super) fn attempt(
        &mut self,
        now: Now,
        storing: Option<Index>,
        decided: Index,
    ) -> Option<Index> {
        let (first, due) = self.attempts.get_or_insert((now, now));
        let begins = *due <= now && storing.is_none();
        if begins || storing == Some(self.asked_at) {
            *due = now + (now - *first).max(REPEAT_AFTER);
        } else if *due <= now {
            *due = now + STORING_POLL_INTERVAL;
        }
        begins.then(|| *self.target.get_or_insert(decided + BATCHES_AHEAD))
    }

    /// Answers the callers whose comparison is complete, or whose time is up.
    #[cold]
    pub(super) fn answer(&mut self, now: Now, status: &Status, actions: &mut Vec<Action>) {
        for call @ (responder, first, deadline) in std::mem::take(&mut self.calls) {
            let attempts = self.own.iter().map(|own| own.0).filter(|index| *index >= first);
            let reports =
                |at: &Index| status.others().filter_map(|it| self.of_peer(it, *at)).count();
            let index = attempts.rev().max_by_key(reports).unwrap_or(first);
            let own = self.own.iter().find(|own| own.0 == index).map(|own| &own.1);
            let digests = || status.others().map(|node| (node, self.of_peer(node, index)));
            let silent = digests().find(|(_, digest)| digest.is_none()).map(|(node, _)| node);
            let silent = own.map_or(Some(status.node), |_| silent);
            let is_unnamed = self.differing.values().any(|it| *it == (index, None));
            if (silent.is_some() || is_unnamed) && now < deadline {
                self.calls.push(call);
                continue;
            }
            let other =
                digests().find(|(_, it)| it.map(|it| it.program) != own.map(|it| it.program));
            let answer = match (self.difference(status), silent, other) {
                (Some(reason), ..) => Err(AdminError::Refused { reason }),
                (_, Some(node), _) => Err(not_compared(&format!("{node} is down or busy"))),
                (.., Some((node, _))) => {
                    Err(not_compared(&format!("{node} runs another build of the program")))
                }
                _ => Ok(()),
            };
            actions.push(Action::Answer(responder, answer));
        }
    }

    pub(super) fn deadline(&self) -> Option<Now> {
        let deadline = self.calls.iter().map(|(.., deadline)| *deadline).min()?;
        Some(self.attempts.map_or(deadline, |(_, due)| due.min(deadline)))
    }
}

pub(super) fn not_compared(reason: &str) -> AdminError {
    AdminError::Unfinished { reason: format!("not compared: {reason}") }
}

/// Returns an export that puts the digest of its bytes into `review`.
pub(crate) fn digesting(export: Export, review: Review) -> Export {
    Box::new(move |writer| {
        let mut writer = Hashing(writer, blake3::Hasher::new());
        export(&mut writer)?;
        let total = u64::from_le_bytes(writer.1.finalize().as_bytes().as_chunks().0[0]);
        let parts = Arc::new(move |_| vec![("the database".into(), total)]);
        review.get_or_init(|| Ok(Digests { program: 0, total, parts }));
        Ok(())
    })
}

struct Hashing<'a>(&'a mut dyn Write, blake3::Hasher);

impl Write for Hashing<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.0.write(bytes)?;
        self.1.write(&bytes[..written])
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}
