//! What every route can use.

use std::sync::Arc;

use quorate::{HttpConfig, Node};
use tokio::sync::watch;

/// The state of all routes. A handler extracts it with `State(state): State<AppState>`.
#[derive(Clone, Debug)]
pub(crate) struct AppState(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    node: Arc<Node>,
    config: HttpConfig,
    is_closing: watch::Receiver<bool>,
}

impl AppState {
    pub(crate) fn new(
        node: Arc<Node>,
        config: HttpConfig,
        is_closing: watch::Receiver<bool>,
    ) -> Self {
        Self(Arc::new(Shared { node, config, is_closing }))
    }

    pub(crate) fn node(&self) -> &Arc<Node> {
        &self.0.node
    }

    pub(crate) fn config(&self) -> &HttpConfig {
        &self.0.config
    }

    /// Completes when the server begins to close. Streams and background tasks must end then.
    pub(crate) fn closing(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut is_closing = self.0.is_closing.clone();
        async move {
            // An error means that the server was dropped.
            let _ = is_closing.wait_for(|is_closing| *is_closing).await;
        }
    }
}
