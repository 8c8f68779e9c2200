//! What the server and its routes can use.

use std::io;
use std::sync::Arc;

use axum::extract::FromRef;
use quorate::Node;
use quorate::config::HttpConfig;
use quorate::plugin::Authorizer;
use quorate::shard::IdempotencyKey;
use quorate_shard::ShardsInternals as _;
use quorate_shard::state::Codecs;
use tokio::sync::watch;

use crate::server::connection;
use crate::server::error::ApiError;
use crate::server::served::{AnyNode, Served};
use crate::server::services::Services;
use crate::server::slots::Slots;

/// The state of the server. It checks no right, so only the public routes get it.
#[derive(Clone, Debug)]
pub(crate) struct ServerState(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    served: Served,
    config: HttpConfig,
    slots: Arc<Slots>,
    is_closing: watch::Receiver<bool>,
}

impl ServerState {
    pub(crate) fn new(
        served: Served,
        config: HttpConfig,
        slots: Arc<Slots>,
        is_closing: watch::Receiver<bool>,
    ) -> Self {
        Self(Arc::new(Shared { served, config, slots, is_closing }))
    }

    pub(crate) fn node(&self) -> &AnyNode {
        &self.0.served.node
    }

    pub(crate) fn served(&self) -> &Served {
        &self.0.served
    }

    pub(crate) fn config(&self) -> &HttpConfig {
        &self.0.config
    }

    pub(crate) fn slots(&self) -> &Arc<Slots> {
        &self.0.slots
    }

    /// Completes when the server begins to close. Streams and background tasks must end then.
    pub(crate) fn closing(&self) -> impl Future<Output = ()> + Send + use<> {
        connection::closing(&self.0.is_closing)
    }
}

/// The state of the routes of one principal, with no more than that principal's rights. A handler
/// extracts it with `State(state): State<AppState>`.
#[derive(Clone, Debug)]
pub(crate) struct AppState(Arc<Authorized>);

#[derive(Debug)]
struct Authorized {
    server: ServerState,
    authorizer: Authorizer,
    services: Services,
}

impl AppState {
    pub(crate) fn new(server: ServerState, node: &Node, principal: &str) -> io::Result<Self> {
        let authorizer = node.authorizer(principal);
        let services = Services::new(authorizer.kv()?)?;
        Ok(Self(Arc::new(Authorized { server, authorizer, services })))
    }

    /// Returns the state for one request, whose writes share the principal's session.
    pub(crate) fn idempotent(&self, key: IdempotencyKey) -> io::Result<Self> {
        let (server, authorizer) = (self.0.server.clone(), self.0.authorizer.clone());
        let services = Services::new(self.node().kv().idempotent(key))?;
        Ok(Self(Arc::new(Authorized { server, authorizer, services })))
    }

    /// Returns the node's services, which act as the principal.
    pub(crate) fn node(&self) -> &Services {
        &self.0.services
    }

    /// Returns the codecs of a type. The error names all types, so check a right first.
    pub(crate) fn codecs(&self, name: &str) -> Result<&Codecs, ApiError> {
        let served = self.0.server.served();
        let known = || served.types().into_iter().map(|status| status.name);
        let codecs = served.shards().and_then(|shards| shards.codecs(name));
        codecs.ok_or_else(|| ApiError::unknown("type", name, known()))
    }

    pub(crate) fn is_being_upgraded(&self, type_name: &str) -> bool {
        // Each node announces its types in all groups, so checking group 0 is enough.
        let shards = self.0.server.served().shards();
        let types = shards.map(|it| it.types_of(quorate::GroupId::new(0))).unwrap_or_default();
        types.iter().any(|it| it.name == type_name && it.has_other_programs())
    }

    pub(crate) fn authorizer(&self) -> &Authorizer {
        &self.0.authorizer
    }

    pub(crate) fn config(&self) -> &HttpConfig {
        self.0.server.config()
    }

    /// See [`ServerState::closing`].
    pub(crate) fn closing(&self) -> impl Future<Output = ()> + Send + use<> {
        self.0.server.closing()
    }
}

/// The state of the routes that show the node itself, which exist for every state machine.
#[derive(Clone, Debug)]
pub(crate) struct Monitor {
    server: ServerState,
    /// `None` with a low-level state machine, which has no access rules.
    authorizer: Option<Authorizer>,
}

impl Monitor {
    pub(crate) fn of_custom_machine(server: ServerState, principal: &str) -> Self {
        Self { authorizer: server.node().any_authorizer(principal), server }
    }

    /// Returns the server with its node, if the principal may monitor that.
    pub(crate) fn permitted(&self) -> Result<&ServerState, ApiError> {
        self.authorizer.iter().try_for_each(Authorizer::check_monitor)?;
        Ok(&self.server)
    }

    pub(crate) const fn authorizer(&self) -> Option<&Authorizer> {
        self.authorizer.as_ref()
    }
}

impl FromRef<AppState> for Monitor {
    fn from_ref(state: &AppState) -> Self {
        Self { server: state.0.server.clone(), authorizer: Some(state.0.authorizer.clone()) }
    }
}
