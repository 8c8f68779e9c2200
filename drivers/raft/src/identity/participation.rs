//! Whether this node is a member yet, and the transition that starts its core.
//!
//! The *core* is the Raft state machine, which only a member runs. Until then, a node exchanges
//! *hellos*: messages by which nodes identify themselves, to create the group or to join it.

use quorate_driver_api::{Checkpointed, Output, Record, Recovered};
use quorate_replicator::NodeId;

use super::founding::{NonMember, Reaction};
use super::hellos::HelloSender;
use super::local_node::LocalNode;
use crate::config::RaftConfig;
use crate::core::{Core, CoreInit};
use crate::errors::Unreadable;
use crate::fault::Fault;
use crate::head::Envelope;
use crate::hello::Hello;
use crate::membership::Mark;
use crate::state_record::{Identity, StateRecord};
use crate::timing::Timing;

/// This node's state, and the settings with which it starts its core when it becomes a member.
#[derive(Debug)]
pub(crate) struct Participation {
    state: ParticipationState,
    config: RaftConfig,
    timing: Timing,
    seed: u64,
}

#[derive(Debug)]
pub(crate) enum ParticipationState {
    /// The node is founding the group, or waits to be added.
    NonMember(NonMember),
    /// The node has become a member. It stays in this state after its removal.
    Member(Box<Core>),
}

impl Participation {
    /// Restores a member with its core, or a non-member, from the checkpoint and the log.
    ///
    /// # Errors
    ///
    /// Fails if another driver wrote the data, or if entries are missing.
    pub(crate) fn recover(
        config: &RaftConfig,
        timing: Timing,
        local: &LocalNode,
        checkpoint: Option<Checkpointed>,
        log: Recovered,
        random: &mut fastrand::Rng,
    ) -> Result<Self, Fault> {
        let record = match &log.state {
            Some(state) => StateRecord::decode(state).map_err(|_| Unreadable::State)?,
            None => StateRecord::default(),
        };
        let base = checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.index);
        if log.first > base + 1 {
            return Err(Fault::GapBeforeLog { first: log.first, checkpoint: base });
        }
        let state = match &record.identity {
            Some(identity) if identity.is_member => {
                // The mark is Raft's metadata in a checkpoint: the term and the members. Without a
                // checkpoint, the members are the nodes that created the group.
                let mark = match checkpoint {
                    Some(checkpoint) => {
                        Mark::decode(&checkpoint.mark).map_err(|_| Unreadable::Checkpoint)?
                    }
                    None => Mark::initial(&identity.founders),
                };
                let (first, entries) = (log.first.max(1), log.entries);
                let init = CoreInit { record, base, mark, first, entries, seed: random.u64(..) };
                ParticipationState::Member(Box::new(Core::open(config, timing, init)?))
            }
            // A non-member stores no data, so another driver must have written this.
            _ if base > 0 || !log.entries.is_empty() => return Err(Unreadable::Log.into()),
            identity => {
                ParticipationState::NonMember(NonMember::new(local.clone(), identity.clone()))
            }
        };
        Ok(Self { state, config: config.clone(), timing, seed: random.u64(..) })
    }

    pub(crate) const fn state(&self) -> &ParticipationState {
        &self.state
    }

    pub(crate) const fn state_mut(&mut self) -> &mut ParticipationState {
        &mut self.state
    }

    pub(crate) fn core(&self) -> Option<&Core> {
        match &self.state {
            ParticipationState::Member(core) => Some(core),
            ParticipationState::NonMember(_) => None,
        }
    }

    pub(crate) fn core_mut(&mut self) -> Option<&mut Core> {
        match &mut self.state {
            ParticipationState::Member(core) => Some(core),
            ParticipationState::NonMember(_) => None,
        }
    }

    /// On a non-member, takes the first step towards membership.
    pub(crate) fn start(&mut self, hellos: &HelloSender, out: &mut Output) -> Result<(), Fault> {
        let ParticipationState::NonMember(non_member) = &self.state else { return Ok(()) };
        self.execute(non_member.first_step(), hellos, out)?;
        self.announce(hellos, out);
        Ok(())
    }

    /// Sends hellos if this node has no other way to make its peers contact it.
    pub(crate) fn announce(&self, hellos: &HelloSender, out: &mut Output) {
        match &self.state {
            ParticipationState::NonMember(non_member) => hellos.query_founders(non_member, out),
            ParticipationState::Member(core) => hellos.query_members_if_leaderless(core, out),
        }
    }

    /// On a non-member, handles a hello and replies to it.
    ///
    /// # Errors
    ///
    /// Fails if the sender has founded a different group.
    pub(crate) fn receive_hello(
        &mut self,
        from: NodeId,
        hello: &Hello,
        hellos: &HelloSender,
        out: &mut Output,
    ) -> Result<(), Fault> {
        let ParticipationState::NonMember(non_member) = &mut self.state else { return Ok(()) };
        // The hello may make this node a member, so the reply depends on the state afterwards.
        let step = non_member.receive(from, hello);
        let result = self.execute(step, hellos, out);
        match &self.state {
            _ if !hello.wants_reply => {}
            ParticipationState::NonMember(non_member) => {
                // `false`: a reply asks for no further reply.
                hellos.send_as_non_member(non_member, from, false, out)
            }
            ParticipationState::Member(core) => hellos.reply(core, from, hello, out),
        }
        result
    }

    /// Makes a non-member a member if the envelope shows that the group has added it.
    pub(crate) fn join_if_added(
        &mut self,
        from: NodeId,
        envelope: &Envelope,
        hellos: &mut HelloSender,
        out: &mut Output,
    ) -> Result<(), Fault> {
        let ParticipationState::NonMember(non_member) = &self.state else { return Ok(()) };
        if !non_member.is_receiver_of(envelope) {
            return Ok(());
        }
        match non_member.identity_if_added(envelope.to_id) {
            Some(identity) => self.join(identity, hellos, out).map(drop),
            None => {
                // The sender is a member, so its hello has what this node lacks to become one.
                hellos.query_once(non_member, from, out);
                Ok(())
            }
        }
    }

    fn execute(
        &mut self,
        step: Reaction,
        hellos: &HelloSender,
        out: &mut Output,
    ) -> Result<(), Fault> {
        match step {
            Reaction::Nothing => {}
            Reaction::Store(identity) => {
                let seq = out.write(true, Record::State(StateRecord::new(identity).encode()));
                if let ParticipationState::NonMember(non_member) = &mut self.state {
                    non_member.set_identity_seq(seq);
                    hellos.query_founders(non_member, out);
                }
            }
            Reaction::Join(identity) => self.join(identity, hellos, out)?.campaign_if_sole_voter(),
            Reaction::Disagree(peer) => return Err(Fault::OtherFounders { peer }),
        }
        Ok(())
    }

    /// Persists the identity, and starts a core with an empty log.
    fn join(
        &mut self,
        identity: Identity,
        hellos: &HelloSender,
        out: &mut Output,
    ) -> Result<&mut Core, Fault> {
        let mut core = Core::open(&self.config, self.timing, CoreInit::empty(identity, self.seed))?;
        core.write_identity(out);
        out.members.push((0, core.members().to_public()));
        hellos.notify_founders(&core, out);
        self.state = ParticipationState::Member(Box::new(core));
        Ok(self.core_mut().expect("the node has just become a member"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::fixture::{incarnation, node};

    fn local(founders: &[u64]) -> LocalNode {
        let founders = founders.iter().copied().map(node).collect();
        LocalNode::new(node(1), incarnation(1), founders).unwrap()
    }

    fn recover(local: &LocalNode, log: Recovered) -> Result<Participation, Fault> {
        let (config, mut random) = (RaftConfig::default(), fastrand::Rng::with_seed(0));
        Participation::recover(&config, config.check().unwrap(), local, None, log, &mut random)
    }

    #[test]
    fn sole_founder_joins_at_once_and_restarts_as_a_member() {
        let (local, mut out) = (local(&[1]), Output::default());
        let mut participation = recover(&local, Recovered::default()).unwrap();
        assert!(participation.core().is_none());
        participation.start(&HelloSender::new(local.clone()), &mut out).unwrap();
        assert!(participation.core().is_some());

        let Record::State(state) = out.writes.remove(0).record else { panic!("{out:?}") };
        let log = Recovered { state: Some(state), ..Recovered::default() };
        assert_eq!(recover(&local, log).unwrap().core().map(Core::id), Some(1));
    }

    #[test]
    fn founder_queries_the_others_before_it_writes() {
        let (local, mut out) = (local(&[3, 1, 2]), Output::default());
        let mut participation = recover(&local, Recovered::default()).unwrap();
        participation.start(&HelloSender::new(local), &mut out).unwrap();
        let receivers: Vec<_> = out.sends.iter().map(|send| send.to[0]).collect();
        assert_eq!(receivers, [node(2), node(3)]);
        assert!(out.writes.is_empty() && participation.core().is_none());
    }

    #[test]
    fn gap_between_checkpoint_and_log_is_refused() {
        let error = recover(&local(&[1]), Recovered { first: 5, ..Recovered::default() });
        assert!(error.unwrap_err().to_string().contains("the log begins at index 5"));
    }
}
