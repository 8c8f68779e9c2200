//! Confirms a node's final refusals with other validators.
//!
//! A refusal has no proof. A Byzantine node could propose a frame and then deny it, and the caller
//! would repeat the write under a new id. The client therefore sends the same frames to the other
//! nodes, and believes the refusal only if an honest validator must be among those that give it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use quorate_replicator::{Decision, GroupId, NodeId, ProposeError, Rejection};
use serde::de::DeserializeOwned;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout_at};

use crate::link::Link;
use crate::links::Links;
use crate::protocol::{self, Request};
use crate::trust::{Decisions, Trust};

/// The part of an answer that says that frames will never be applied.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum NeverApplied {
    SessionEnded,
    /// The rejected frames, by their place in the call.
    Rejected(Vec<(usize, Rejection)>),
}

impl NeverApplied {
    pub(crate) fn of<T: Decisions>(answer: &mut Result<T, ProposeError>) -> Option<Self> {
        let decisions = match answer {
            Ok(decided) => decided.decisions(),
            Err(ProposeError::SessionEnded) => return Some(Self::SessionEnded),
            Err(_) => return None,
        };
        let rejection = |(place, decision): (usize, &Decision)| match decision {
            Decision::Reject(rejection) => Some((place, rejection.clone())),
            _ => None,
        };
        let rejected: Vec<_> = decisions.iter().enumerate().filter_map(rejection).collect();
        (!rejected.is_empty()).then_some(Self::Rejected(rejected))
    }
}

/// Asks the other nodes about a refusal, without disturbing the calls on the client's main link.
#[derive(Debug)]
pub(crate) struct Confirmer {
    links: Arc<Links>,
    /// Concurrent calls share these links, because the end of a session refuses all of them.
    open: BTreeMap<NodeId, Mutex<Weak<Link>>>,
}

impl Confirmer {
    pub(crate) fn new(links: Arc<Links>) -> Self {
        let open = links.nodes().map(|node| (node, Mutex::default())).collect();
        Self { links, open }
    }

    /// Returns whether enough nodes answer `request` with the refusal that node `first` has given.
    ///
    /// A client that lists too few validators for that must hear the refusal from all of them.
    pub(crate) async fn confirms<T: DeserializeOwned + Decisions>(
        &self,
        (trust, groups): (&Trust, &BTreeSet<GroupId>),
        request: &Request,
        (first, refusal): (NodeId, &NeverApplied),
        deadline: Instant,
    ) -> bool {
        let ask = async |node| (node, self.ask::<T>(node, request, deadline).await);
        let mut answers: FuturesUnordered<_> = self.links.others(first).map(ask).collect();
        let includes_honest =
            |nodes: &[NodeId]| groups.iter().all(|group| trust.includes_honest(*group, nodes));
        let (mut agreeing, mut others) = (vec![first], Vec::new());
        while !includes_honest(&agreeing) {
            match timeout_at(deadline, answers.next()).await {
                Ok(Some((node, answer))) if answer.as_ref() == Some(refusal) => agreeing.push(node),
                Ok(Some((node, _))) => others.push(node),
                Ok(None) => return others.is_empty(),
                Err(_) => return false,
            }
            // Do not wait for silent nodes once an honest one has not confirmed.
            if includes_honest(&others) {
                return false;
            }
        }
        true
    }

    /// Returns the final refusal with which `node` answers, if any.
    async fn ask<T: DeserializeOwned + Decisions>(
        &self,
        node: NodeId,
        request: &Request,
        deadline: Instant,
    ) -> Option<NeverApplied> {
        let answer = self.link(node).await?.calls.ask(request, deadline).await.ok()?;
        NeverApplied::of::<T>(&mut protocol::decode(&answer).ok()?)
    }

    async fn link(&self, node: NodeId) -> Option<Arc<Link>> {
        let mut open = self.open[&node].lock().await;
        if let Some(link) = open.upgrade().filter(|link| !link.is_lost()) {
            return Some(link);
        }
        let link = self.links.open_secondary(node).await.ok()?;
        *open = Arc::downgrade(&link);
        Some(link)
    }
}
