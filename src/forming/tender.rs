//! Exchanges the introductions of a running node, and makes the changes that its healer selects.
//!
//! A node introduces itself each second while it lacks its role, a leader, a peer or its own
//! address, and otherwise twice a minute.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use quorate_driver_raft::forming::{AddressBook, Healer, Introduction, RequestedRole};
use quorate_replicator::{Bytes, GroupStatus, NodeId, PeerState, Replicator};
use quorate_transport_network::Introductions;
use tokio::time::{Instant, sleep};

use super::settings::{Answers, Settings, introduce};
use crate::ProblemKind;
use crate::network::Network;
use crate::note_file::NoteFile;
use crate::problems::Reports;

const TICK: Duration = Duration::from_secs(1);
const SETTLED_INTERVAL: Duration = Duration::from_secs(30);

/// How long a member must be silent before the node at its address replaces it.
const SILENCE: Duration = Duration::from_secs(5);

/// The timeout of one membership change. The next attempt continues it.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// A join that is held up for this long becomes a problem.
const GRACE_PERIOD: Duration = Duration::from_secs(30);

/// The rounds in which a node may miss itself at its address before it takes another one.
const MISSES_MAX: u32 = 2;

/// The rounds in which a node tries to tell its address to a member that takes no introduction.
const REPEATS_MAX: u32 = 10;

#[derive(Debug)]
pub(super) struct Tender {
    node: NodeId,
    settings: Settings,
    network: Arc<Network>,
    /// Weak, so that a dropped node stops.
    replicator: Weak<dyn Replicator>,
    began: Instant,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    book: AddressBook,
    healer: Healer,
}

/// What decides whether a settled node introduces itself again.
struct Rounds {
    last: Instant,
    /// The rounds since the node last found itself at its address.
    misses: u32,
    /// The rounds that are left to tell all members of that address.
    repeats: u32,
}

/// The groups of a node and the peers to which it is connected, at one moment.
struct Observed {
    groups: Vec<GroupStatus>,
    /// Whether the node has yet to join an added group, which `groups` then lacks.
    lacks_group: bool,
    connected: BTreeSet<NodeId>,
}

impl Tender {
    pub(super) fn new(
        settings: Settings,
        mut book: AddressBook,
        network: &Arc<Network>,
        replicator: &Arc<dyn Replicator>,
    ) -> Self {
        let node = network.node();
        if !settings.cluster.advertise.is_empty() {
            book.set_own(node, &settings.cluster.advertise);
        }
        let state = Mutex::new(State { book, healer: Healer::new(SILENCE) });
        let (network, replicator) = (Arc::clone(network), Arc::downgrade(replicator));
        Self { node, settings, network, replicator, began: Instant::now(), state }
    }

    /// Runs until the replicator is gone.
    pub(super) async fn run(self: Arc<Self>, file: NoteFile, reports: Arc<Reports>) {
        tokio::join!(self.keep_introducing(&file, &reports), self.keep_healing());
    }

    async fn keep_introducing(&self, file: &NoteFile, reports: &Reports) -> Option<()> {
        let (mut stored, mut trouble_since) = (file.read(), None);
        let mut rounds = Rounds { last: self.began, misses: 0, repeats: REPEATS_MAX };
        loop {
            let observed = self.observe()?;
            let own = self.introduction(&observed);
            let is_due = rounds.misses > 0
                || rounds.repeats > 0
                || rounds.last.elapsed() >= SETTLED_INTERVAL;
            let mut trouble = None;
            if is_due || !self.is_settled(&observed) {
                trouble = trouble_of(&own, &self.round(&own, &mut rounds).await?);
            } else {
                self.state().book.retain(|node| own.members.contains(&node));
            }
            let note = self.state().healer.notes().next().map(|(it, note)| format!("{it}: {note}"));
            let text = self.state().book.to_string();
            if text != stored {
                match file.write(text.clone()).await {
                    Ok(()) => stored = text,
                    Err(error) => trouble = Some(error),
                }
            }
            let trouble = note.or(trouble);
            trouble_since = trouble.as_ref().map(|_| trouble_since.unwrap_or_else(Instant::now));
            let is_lasting = trouble_since.is_some_and(|since| since.elapsed() >= GRACE_PERIOD);
            reports.set(ProblemKind::JoinFailing, trouble.filter(|_| is_lasting));
            sleep(TICK).await;
        }
    }

    /// Introduces this node at all addresses that it knows, and takes in the answers.
    async fn round(&self, own: &Introduction, rounds: &mut Rounds) -> Option<Answers> {
        let mut addresses = self.settings.seeds();
        addresses.extend(self.state().book.iter().map(|(_, address)| address.to_owned()));
        let answers = introduce(&self.network, own, addresses).await;
        let observed = self.observe()?;
        answers.values().flatten().for_each(|answer| self.hear(answer, &observed));
        let is_found = self.find_own_address(&answers, rounds.misses).await;
        let knows_address = |member: &NodeId| {
            let answer = answers.values().flatten().find(|it| it.node == Some(*member));
            *member == self.node
                || answer.is_some_and(|it| it.addresses.get(self.node) == own.address())
        };
        let (misses, repeats) = match (is_found, own.members.iter().all(knows_address)) {
            (true, true) => (0, 0),
            (true, false) => (0, rounds.repeats.saturating_sub(1)),
            (false, _) => (rounds.misses.saturating_add(1), REPEATS_MAX),
        };
        *rounds = Rounds { last: Instant::now(), misses, repeats };
        Some(answers)
    }

    async fn keep_healing(&self) -> Option<()> {
        loop {
            sleep(TICK).await;
            let Observed { groups, mut connected, .. } = self.observe()?;
            connected.insert(self.node);
            let planned = {
                let State { book, healer } = &mut *self.state();
                healer.plan(self.began.elapsed(), &groups, &connected, book)
            };
            let Some((node, change)) = planned else { continue };
            let (what, replicator) = (change.to_string(), self.replicator.upgrade()?);
            match replicator.change_members(change, CHANGE_TIMEOUT).await {
                Ok(()) => tracing::warn!(node = %self.node, "changed the members: {what}"),
                Err(error) => {
                    tracing::info!(node = %self.node, "cannot {what} yet: {error}");
                    self.state().healer.failed(node, format!("cannot {what}: {error}"));
                }
            }
        }
    }

    fn observe(&self) -> Option<Observed> {
        let status = self.replicator.upgrade()?.status();
        let (home, all) = (status.home_groups().len(), status.groups.len());
        // An added group counts once it is founded.
        let groups = status.groups.into_iter().enumerate();
        let groups = groups.filter(|(at, it)| *at < home || !it.members.is_empty());
        let groups: Vec<_> = groups.map(|(_, group)| group).collect();
        let peers = self.network.status().peers.into_iter();
        let connected = peers.filter(|peer| peer.state == PeerState::Connected);
        Some(Observed {
            lacks_group: groups.len() < all,
            groups,
            connected: connected.map(|peer| peer.node).collect(),
        })
    }

    fn introduction(&self, observed: &Observed) -> Introduction {
        let own = Introduction { node: Some(self.node), ..self.settings.own.clone() };
        let own = own.with_state(&observed.groups, observed.connected.clone(), &self.state().book);
        Introduction { is_waiting: own.is_waiting || observed.lacks_group, ..own }
    }

    /// Returns whether the node has its role and a leader, and reaches all members.
    fn is_settled(&self, Observed { groups, connected, .. }: &Observed) -> bool {
        let may_learn = self.settings.own.role != RequestedRole::Voter;
        groups.iter().all(|group| {
            let mut members = group.members.iter().chain(&group.learners);
            let has_role = group.members.contains(&self.node)
                || may_learn && group.learners.contains(&self.node);
            has_role
                && group.leader.is_some()
                && members.all(|node| *node == self.node || connected.contains(node))
        })
    }

    /// Takes in an introduction or an answer, and passes the addresses on to the transport.
    fn hear(&self, theirs: &Introduction, observed: &Observed) {
        let State { book, healer } = &mut *self.state();
        healer.hear(self.began.elapsed(), theirs);
        book.merge(Some(self.node), &theirs.addresses);
        let peers = theirs.peers_for(&observed.groups[0]);
        for (node, address) in book.iter() {
            match peers.contains(&node) {
                true => self.network.add_peer(node, address),
                false => self.network.set_address(node, address.into()),
            }
        }
    }

    /// Takes an address that has led to this process, preferably one that a founder or another
    /// member had, whose successor this node then is. Returns `false` if there is none yet.
    async fn find_own_address(&self, answers: &Answers, misses: u32) -> bool {
        if !self.settings.cluster.advertise.is_empty() {
            return true;
        }
        let book = self.state().book.clone();
        let of_others = book.iter().filter(|(node, _)| *node != self.node).map(|(_, it)| it);
        let founders = self.settings.secret.founders().iter().map(String::as_str);
        let process_at = |address: &str| Some(answers.get(address)?.as_ref().ok()?.process);
        let mut known = founders.chain(of_others).chain(book.get(self.node));
        let found = known.find(|it| process_at(it) == Some(self.settings.own.process));
        let mut address = found.map(String::from);
        let is_outdated =
            book.get(self.node).is_none_or(|it| process_at(it).is_some() || misses >= MISSES_MAX);
        if found.is_none() && is_outdated {
            let other = answers.iter().find(|(_, answer)| answer.is_ok()).map(|(it, _)| it);
            let Some(other) = other else { return false };
            address = self.network.address_towards(other).await.map(|it| it.to_string());
        }
        if let Some(address) = address.filter(|it| book.get(self.node) != Some(it)) {
            tracing::info!(node = %self.node, "is reached at {address}");
            self.state().book.set_own(self.node, &address);
            self.network.set_address(self.node, address);
            return false;
        }
        found.is_some()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // No update depends on another, so poisoning is harmless.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Introductions for Tender {
    fn answer(&self, message: &[u8]) -> Result<Bytes, String> {
        let theirs = Introduction::decode(message).map_err(|error| error.to_string())?;
        let observed = self.observe().ok_or("the node is shutting down")?;
        self.hear(&theirs, &observed);
        let mut own = self.introduction(&observed);
        let state = self.state();
        let note = state.healer.notes().find(|(node, _)| Some(*node) == theirs.node);
        own.note = note.map(|(_, note)| note.to_owned()).unwrap_or_default();
        Ok(own.encode())
    }
}

/// Returns what keeps this node from its role: the leader's note, or why it reaches no member.
fn trouble_of(own: &Introduction, answers: &Answers) -> Option<String> {
    let note = answers.values().flatten().map(|it| &it.note).find(|note| !note.is_empty());
    let is_alone = own.is_waiting && answers.values().flatten().all(|it| it.members.is_empty());
    let error = answers.values().find_map(|it| it.as_ref().err()).filter(|_| is_alone);
    note.or(error).cloned()
}
