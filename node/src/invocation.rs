//! The context in which an application's own command runs.

use std::sync::Arc;
use std::time::Duration;

use quorate::database::{self, Database};
use quorate::plugin::Backend;
use quorate::state::{Replicated, State};
use quorate::{Client, Kv, Namespaces, Node, Replicator, ShardKey};

use crate::cli::Output;
use crate::nodes::target::Target;
use crate::nodes::within::Within;

/// The target and the options of an [application's command](crate::App::commands).
///
/// With `--connect` the target is a running cluster. Otherwise it is the configured node, which
/// this process has opened. It is closed after the command.
#[derive(Debug)]
pub struct Invocation<S = Namespaces> {
    pub(crate) target: Target,
    /// The node of `target`, with its type.
    pub(crate) node: Option<Arc<Node<S>>>,
    pub(crate) within: Within,
    pub(crate) output: Output,
}

impl Invocation {
    /// Returns the value of type `T` in `namespace`. Its calls wait for [`within`](Self::within).
    pub fn state<T: Replicated>(&self, namespace: &ShardKey) -> State<T> {
        State::new(self.kv().clone(), namespace).within(self.within())
    }

    /// Returns the key-value store.
    pub fn kv(&self) -> &Kv {
        self.target.kv()
    }
}

impl Invocation<()> {
    /// Returns the database of the group of `namespace`. Its calls wait for
    /// [`within`](Self::within).
    pub fn database<D: Database>(&self, namespace: &ShardKey) -> database::Handle<D> {
        let handle = match &self.target {
            Target::Node(node) => node.custom().database(namespace),
            Target::Client(client) => client.database(namespace),
        };
        handle.within(self.within())
    }
}

impl<S> Invocation<S> {
    /// Returns the replicator of the node or of the client.
    pub fn replicator(&self) -> Arc<dyn Replicator> {
        self.target.replicator()
    }

    /// Returns the backend, the low-level API below the [replicator](Self::replicator). Use it if
    /// the command assigns the ids of its frames (its writes) itself, for example to retry them
    /// safely after a restart.
    pub fn backend(&self) -> Arc<dyn Backend> {
        self.target.backend()
    }

    /// Returns the node, unless the command has `--connect`.
    pub fn node(&self) -> Option<&Node<S>> {
        self.node.as_deref()
    }

    /// Returns the client, if the command has `--connect`.
    pub fn client(&self) -> Option<&Client> {
        match &self.target {
            Target::Node(_) => None,
            Target::Client(client) => Some(client),
        }
    }

    /// Returns how long to wait for an answer: `--within`, or 60 seconds.
    pub fn within(&self) -> Duration {
        self.within.time()
    }

    /// Returns whether the command has `--output json`.
    pub fn wants_json(&self) -> bool {
        self.output == Output::Json
    }
}
