//! Keeps the members and their addresses up to date on a running node that has the cluster's
//! secret.
//!
//! An *introduction* is a message in which two nodes exchange their ids, roles and addresses. The
//! *healer* plans membership changes from them. A *founding* is one creation of the cluster.
//!
//! A node introduces itself each second while it lacks its role, a leader, a peer or its own
//! address. Otherwise it is *settled*, and does so twice a minute.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_driver_raft::forming::{AddressBook, Healer, Introduction, RequestedRole};
use quorate_replicator::{Backend, Bytes, GroupStatus, NodeId, PeerState};
use quorate_transport_quic::{IntroductionRefusal, Introductions, PeerStatus};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::problems::{self, FormingProblems, GRACE_PERIOD};
use super::settings::{Answers, Settings, decode_received, introduce};
use crate::network::Network;
use crate::problem_kind::ProblemKind;
use crate::problems::Reports;
use crate::stage_task::{End, StageTask};
use crate::start_file::{BoundFile, StartFile};

const TICK: Duration = Duration::from_secs(1);
const SETTLED_INTERVAL: Duration = Duration::from_secs(30);

/// How long a member must be silent before the node at its address replaces it.
const SILENCE: Duration = Duration::from_secs(5);

/// The timeout of one membership change. The next attempt continues it.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// A split counts as ended once the other part has been silent for this long.
const SPLIT_ENDS_AFTER: Duration = Duration::from_secs(5);

/// The rounds in which a node may miss itself at its address before it takes another one.
const MISSES_MAX: u32 = 2;

/// For how many rounds a node keeps sending its address to a member that has not confirmed it.
const REPEATS_MAX: u32 = 10;

/// Keeps the members and their addresses up to date, on a node that has the cluster's secret.
///
/// Nodes exchange *introductions*: messages with their ids, requested roles and addresses. The
/// *healer* plans membership changes from them. The tasks that send and answer introductions share
/// this state with the task that changes the members.
#[derive(Debug)]
pub(super) struct MemberSync {
    node: NodeId,
    settings: Settings,
    network: Arc<Network>,
    /// Weak, so that a dropped node stops.
    backend: Weak<dyn Backend>,
    /// When this state was created. The healer gets all times as durations since then.
    began: Instant,
    /// Tracks the node's phase, such as serving or removed.
    life: Arc<StageTask>,
    state: Mutex<SyncState>,
    /// Wakes the healer when a node that is no member has introduced itself.
    newcomer: Notify,
}

#[derive(Debug)]
struct SyncState {
    book: AddressBook,
    healer: Healer,
    /// The founding that this node wants to join.
    founding: Option<u64>,
    /// The nodes that have answered at their addresses in the last round.
    dialled: BTreeSet<NodeId>,
    /// Where the other part of a split cluster was last heard, and when.
    rival: Option<(String, Instant)>,
}

/// What decides whether a settled node introduces itself again.
struct Pacing {
    last: Instant,
    /// The rounds since the node last found itself at its address.
    misses: u32,
    /// The remaining rounds in which to send that address to members that have not confirmed it.
    repeats: u32,
}

/// The groups of a node and the peers to which it is connected, at one moment.
struct Observed {
    groups: Vec<GroupStatus>,
    /// Whether the node has yet to join an added group, which `groups` then lacks.
    lacks_group: bool,
    connected: BTreeSet<NodeId>,
    /// Whether another process may be running under this node's id. If so, this process does not
    /// announce its address, which would replace that of the other process.
    may_be_copy: bool,
}

impl MemberSync {
    /// Creates the state. `book` has the nodes' addresses that are known so far. If
    /// `cluster.advertise` is set, it replaces this node's address in `book`.
    pub(super) fn new(
        settings: Settings,
        mut book: AddressBook,
        network: &Arc<Network>,
        backend: &Arc<dyn Backend>,
        life: Arc<StageTask>,
    ) -> Self {
        let node = network.node();
        if !settings.cluster.advertise.is_empty() {
            book.set_own(node, &settings.cluster.advertise);
        }
        let state = Mutex::new(SyncState {
            book,
            healer: Healer::new(SILENCE),
            dialled: BTreeSet::new(),
            rival: None,
            founding: settings.own.founding,
        });
        let (network, backend) = (Arc::clone(network), Arc::downgrade(backend));
        Self {
            node,
            settings,
            network,
            backend,
            life,
            began: Instant::now(),
            state,
            newcomer: Notify::new(),
        }
    }

    /// Runs until the backend is gone.
    pub(super) async fn run(
        self: Arc<Self>,
        addresses: StartFile,
        founding: BoundFile,
        reports: Arc<Reports>,
    ) {
        let troubles = FormingProblems::new(Arc::clone(&reports));
        tokio::join!(
            self.keep_introducing(addresses, founding, troubles),
            self.keep_healing(&reports)
        );
    }

    /// Periodically exchanges *introductions* with the other nodes: messages with a node's id, its
    /// requested role and the addresses that it knows. Reports failures in `troubles`.
    ///
    /// Persists the known addresses in the file `addresses`. The file `founding` gets the random id
    /// that was drawn when the cluster was created. Returns `None` once the node has been dropped.
    async fn keep_introducing(
        &self,
        mut addresses: StartFile,
        mut founding: BoundFile,
        mut troubles: FormingProblems,
    ) -> Option<()> {
        let mut rounds = Pacing { last: self.began, misses: 0, repeats: REPEATS_MAX };
        loop {
            let observed = self.observe()?;
            let own = self.introduction(&observed);
            let mut trouble = match own.founding {
                Some(id) => {
                    founding.write(&id.to_string()).await.err().map(|error| error.to_string())
                }
                None => None,
            };
            let is_settled = self.is_settled(&observed);
            if is_settled {
                // The node has its role and a leader, and reaches all members. Its list of members
                // is therefore current, so forget the addresses of all other nodes.
                self.state.lock().book.retain(|node| own.members.contains(&node));
            }
            if !is_settled || self.is_due(&rounds, &observed) {
                let answers = self.round(&own, &mut rounds).await?;
                trouble = trouble.or_else(|| problems::of_join(&own, &answers));
                troubles.set(
                    ProblemKind::SeedsOutdated,
                    problems::of_seeds(&own, &answers, &self.settings.seeds()),
                );
            }
            // The status has one message for `JoinFailing`. Prefer the reason why some node does
            // not get its role, then a failed write of `addresses`, and then `trouble`.
            let note =
                self.state.lock().healer.notes().next().map(|(it, note)| format!("{it}: {note}"));
            let text = self.state.lock().book.to_string();
            let failure = addresses.write(text).await.err().map(|error| error.to_string());
            troubles.set(ProblemKind::JoinFailing, note.or(failure).or(trouble));
            troubles.reports.set(ProblemKind::ClusterSplit, self.split());
            // The leader needs a node's address to add it. If this node has just learned its own
            // address, announce it at once.
            let has_first_address =
                own.address().is_none() && self.introduction(&observed).address().is_some();
            if !has_first_address {
                sleep(TICK).await;
            }
        }
    }

    /// Returns whether a round of introductions is due although this node is settled.
    fn is_due(&self, rounds: &Pacing, observed: &Observed) -> bool {
        let (state, founders) = (self.state.lock(), self.settings.secret.founders());
        // A lone founder that has lost its disk must hear of its cluster before it founds another.
        let guards_founder = matches!(founders, [only] if state.book.get(self.node) != Some(only));
        rounds.misses > 0
            || rounds.repeats > 0
            || rounds.last.elapsed() >= SETTLED_INTERVAL
            || guards_founder && self.settings.may_found()
            || state.rival.is_some()
            || state.healer.has_applicant_among(&observed.groups[0].learners)
    }

    fn split(&self) -> Option<String> {
        let rival = &mut self.state.lock().rival;
        rival.take_if(|(_, at)| at.elapsed() >= SPLIT_ENDS_AFTER);
        Some(format!("the node at {} continues another history of this cluster", rival.as_ref()?.0))
    }

    /// Introduces this node at all addresses that it knows, and takes in the answers.
    async fn round(&self, own: &Introduction, rounds: &mut Pacing) -> Option<Answers> {
        let mut addresses = self.settings.seeds();
        addresses.extend(self.state.lock().book.iter().map(|(_, address)| address.to_owned()));
        // A restored or recovered cluster may be a test copy, which the production cluster must not
        // learn about. It therefore only probes addresses that are not known to be its own.
        let is_chosen =
            |at: &String| own.members.len() > 1 && self.settings.cluster.join.contains(at);
        let is_of_peer =
            |at: &String| own.addresses.iter().any(|(node, it)| node != self.node && it == at);
        let may_tell = |at: &String| !own.is_fork || is_of_peer(at) || is_chosen(at);
        let ((told, probed), probe) = (addresses.into_iter().partition(may_tell), own.probe());
        let (mut answers, probed) = tokio::join!(
            introduce(&self.network, own, told),
            introduce(&self.network, &probe, probed)
        );
        answers.extend(probed);
        let observed = self.observe()?;
        answers.values().flatten().for_each(|answer| self.hear(answer, &observed));
        let dialled = answers.iter().filter_map(|(at, answer)| {
            answer
                .as_ref()
                .ok()
                .filter(|it| it.address() == Some(at) && !own.is_foreign_to(it))?
                .node
        });
        self.state.lock().dialled = dialled.collect();
        if let Some(at) = problems::rival(own, &answers, self.settings.secret.founders()) {
            self.state.lock().rival = Some((at.into(), Instant::now()));
        }
        let is_found = self.find_own_address(&answers, rounds.misses).await;
        let knows_address = |member: &NodeId| {
            let answer = answers.values().flatten().find(|it| it.node == Some(*member));
            *member == self.node
                || answer.is_some_and(|it| it.addresses.get(self.node) == own.address())
        };
        let is_announced = is_found && own.address().is_some();
        let (misses, repeats) = match (is_announced, own.members.iter().all(knows_address)) {
            (true, true) => (0, 0),
            (true, false) => (0, rounds.repeats.saturating_sub(1)),
            (false, _) => (rounds.misses.saturating_add(1), REPEATS_MAX),
        };
        *rounds = Pacing { last: Instant::now(), misses, repeats };
        Some(answers)
    }

    async fn keep_healing(&self, reports: &Reports) -> Option<()> {
        loop {
            let _ = timeout(TICK, self.newcomer.notified()).await;
            let observed = self.observe()?;
            let (own, Observed { groups, mut connected, .. }) =
                (self.introduction(&observed), observed);
            connected.insert(self.node);
            let planned = {
                let SyncState { book, healer, .. } = &mut *self.state.lock();
                healer.hear(self.began.elapsed(), &own);
                healer.plan(self.began.elapsed(), &groups, &connected, book)
            };
            reports.set(ProblemKind::VoterSilent, self.silent_voter(&groups[0].members));
            let Some((node, change)) = planned else { continue };
            let (what, backend) = (change.to_string(), self.backend.upgrade()?);
            match backend.admin().change_members(change, CHANGE_TIMEOUT).await {
                Ok(()) => tracing::warn!(node = %self.node, "changed the members: {what}"),
                Err(error) => {
                    tracing::info!(node = %self.node, "cannot {what} yet: {error}");
                    self.state.lock().healer.failed(node, format!("cannot {what}: {error}"));
                }
            }
        }
    }

    /// On the leader, describes a voter that has been silent for too long. It is reported sooner if
    /// there are more voters than founders, which suggests that it has been replaced.
    fn silent_voter(&self, voters: &[NodeId]) -> Option<String> {
        let (state, after) = (self.state.lock(), self.settings.cluster.replace_after.max(SILENCE));
        let has_grown = voters.len() > self.settings.secret.founders().len();
        let after = if has_grown { after.min(GRACE_PERIOD) } else { after };
        let node = voters
            .iter()
            .find(|it| state.healer.silent_for(self.began.elapsed(), **it) >= after)?;
        Some(format!(
            "the voter {node} has been silent for {after:?}; `quorate member remove {node}` \
             removes it"
        ))
    }

    /// Returns the node's consensus groups and connections, or `None` if the node has been dropped.
    fn observe(&self) -> Option<Observed> {
        let status = self.backend.upgrade()?.status();
        let (home, all) = (status.home_groups().len(), status.groups.len());
        // The first `home` groups exist from the cluster's creation. Skip a group that was added
        // later until this node knows its members.
        let groups = status.groups.into_iter().enumerate();
        let groups = groups.filter(|(at, it)| *at < home || !it.members.is_empty());
        let groups: Vec<_> = groups.map(|(_, group)| group).collect();
        let peers = self.network.status().peers;
        let connected = peers.iter().filter(|peer| peer.state == PeerState::Connected);
        // This process may be a copy of a running node, such as a cloned machine. Only a peer can
        // tell it so. Assume that it may be one until some dial has had a result, unless it has no
        // peers or began with an empty data directory.
        let is_untried = |peer: &PeerStatus| peer.state == PeerState::Connecting { reason: None };
        let has_tried =
            self.settings.own.is_new || peers.is_empty() || !peers.iter().all(is_untried);
        Some(Observed {
            lacks_group: groups.len() < all,
            groups,
            connected: connected.map(|peer| peer.node).collect(),
            may_be_copy: !has_tried || peers.iter().any(|peer| peer.is_taken),
        })
    }

    fn introduction(&self, observed: &Observed) -> Introduction {
        let founding = self.state.lock().founding;
        let dialled = Some(self.state.lock().dialled.clone());
        let own =
            Introduction { node: Some(self.node), dialled, founding, ..self.settings.own.clone() };
        let mut own =
            own.with_state(&observed.groups, observed.connected.clone(), &self.state.lock().book);
        own.addresses.retain(|node| node != self.node || !observed.may_be_copy);
        if self.life.has_ended() {
            // This node no longer serves. It must neither spread its outdated list of members nor
            // claim an address.
            return own.probe();
        }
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
        let own = self.introduction(observed);
        if own.is_foreign_to(theirs) {
            return self.hear_foreigner(&own, theirs);
        } else if own.is_removed_according_to(theirs) {
            self.life.end(End::Removed);
        } else if !own.believes(theirs) {
            return;
        }
        let SyncState { book, healer, .. } = &mut *self.state.lock();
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

    /// Notices if the member that this node waits for was recovered, or if this node has founded a
    /// cluster while the members of the first one were away.
    fn hear_foreigner(&self, own: &Introduction, theirs: &Introduction) {
        let (mut state, join) = (self.state.lock(), &self.settings.cluster.join);
        let is_awaited = theirs.node.zip(theirs.address()).is_some_and(|(node, at)| {
            state.book.get(node) == Some(at) && (join.is_empty() || join.iter().any(|it| it == at))
        });
        if is_awaited && own.members.is_empty() && theirs.listed_at.is_some() {
            state.founding = theirs.founding;
        }
        // Only a lone founder can found without the others' knowledge.
        let may_have_founded =
            self.settings.secret.founders().len() == 1 && (own.is_new || self.settings.may_found());
        if may_have_founded && own.is_in_place_of_member(theirs) {
            self.life.end(End::Damaged);
        }
    }

    /// Takes an address that has led to this process, preferably one that a founder or another
    /// member had, whose successor this node then is. Returns `false` if there is none yet.
    async fn find_own_address(&self, answers: &Answers, misses: u32) -> bool {
        if !self.settings.cluster.advertise.is_empty() {
            return true;
        }
        let book = self.state.lock().book.clone();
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
            self.state.lock().book.set_own(self.node, &address);
            self.network.set_address(self.node, address);
            return false;
        }
        found.is_some()
    }
}

impl Introductions for MemberSync {
    /// Handles another node's *introduction*, the message with its id, requested role and known
    /// addresses. Returns this node's introduction as the answer.
    fn answer(&self, message: &[u8]) -> Result<Bytes, IntroductionRefusal> {
        let theirs = decode_received(message)?;
        let observed = self.observe().ok_or(IntroductionRefusal::ShuttingDown)?;
        self.hear(&theirs, &observed);
        let mut own = self.introduction(&observed);
        if theirs.node.is_some_and(|node| !own.members.contains(&node)) {
            self.newcomer.notify_one();
        }
        let mut state = self.state.lock();
        // Detect a split: the sender belongs to a separately created cluster, which has members and
        // lists this node's address. Remember the sender's address, to report it.
        if own.is_foreign_to(&theirs)
            && !theirs.members.is_empty()
            && own.address().is_some_and(|it| theirs.addresses.lists(it))
        {
            state.rival = theirs.address().map(|at| (at.into(), Instant::now()));
        }
        // If the `healer`, which plans membership changes, knows why the sender does not have its
        // requested role yet, add that reason to the answer.
        let note = state.healer.notes().find(|(node, _)| Some(*node) == theirs.node);
        own.note = note.map(|(_, note)| note.to_owned()).unwrap_or_default();
        Ok(own.encode())
    }
}
