//! What the servers and background tasks around a node need from it.

use std::collections::BTreeSet;
use std::sync::Arc;

#[cfg(feature = "quic")]
use quorate_client::Authorizer;
use quorate_replicator::{BackupMetrics, Transport};
use quorate_shard::{Kv, Shards};

use super::{Namespaces, Node};
#[cfg(feature = "quic")]
use crate::NodeError;
use crate::measurement::Measurement;
use crate::problem_kind::ProblemKind;

impl<S: ?Sized> Node<S> {
    /// Returns the transport that connects the node to its peers, if there is one.
    pub fn transport(&self) -> Option<&Arc<dyn Transport>> {
        self.shared.transport.as_ref()
    }

    /// Returns the network transport's connections, refusals, and TLS certificate expiry times.
    ///
    /// # Errors
    ///
    /// Fails if the node does not use a network transport.
    #[cfg(feature = "quic")]
    pub fn network_status(&self) -> Result<quorate_transport_quic::NetworkStatus, NodeError> {
        Ok(self.shared.network()?.status())
    }

    /// Reloads the configured TLS certificate files, or the cluster's secret. Only new connections
    /// use the new certificates. The node also does this by itself, within seconds of a change.
    ///
    /// # Errors
    ///
    /// Fails if the node does not use a network transport, or the files do not contain a valid
    /// identity for this node. The current identity then stays in use.
    #[cfg(feature = "quic")]
    pub fn reload_certificates(&self) -> Result<(), NodeError> {
        let network = self.shared.network()?;
        // A node with a secret has no certificate files: it issues its own certificate.
        #[cfg(feature = "raft")]
        if let Some(renewer) = &self.shared.renewer {
            let checked = renewer.check(std::time::SystemTime::now());
            return checked.map_err(|error| NodeError::Transport {
                kind: network.kind().into(),
                problem: error.to_string(),
            });
        }
        let report = |message| self.report_problem(ProblemKind::CertificateReloadFailed, message);
        crate::network::reload(&network, report).map_err(|error| NodeError::Transport {
            kind: network.kind().into(),
            problem: error.to_string(),
        })
    }

    /// Returns a receiver that follows the set of revoked TLS keys and clients.
    ///
    /// If your program runs its own server that accepts the cluster's certificates, check them with
    /// `tls::CertificateInfo::is_revoked`. Borrow the set only briefly, because a borrow blocks the
    /// node from updating it.
    pub fn revocations(&self) -> tokio::sync::watch::Receiver<BTreeSet<String>> {
        self.shared.revocations.watch()
    }

    /// Adds the numbers of `service` to `/metrics` and the status page, in place of its earlier
    /// ones. Each request for those calls `source`, which must not own the node.
    pub fn measure(
        &self,
        service: &str,
        source: impl Fn() -> Vec<Measurement> + Send + Sync + 'static,
    ) {
        self.shared.problems.reports.measurements.set(service, Arc::new(source));
    }

    /// Returns the present numbers of all services that [`measure`](Self::measure), by name.
    pub fn measurements(&self) -> Vec<Measurement> {
        self.shared.problems.reports.measurements.read()
    }

    /// Sets [`Metrics::backups`](crate::Metrics::backups). A schedule of backups calls this.
    pub fn report_backups(&self, backups: Option<BackupMetrics>) {
        self.shared.problems.reports.set_backups(backups);
    }

    /// Records that the program runs the service of `key`: `backup.url`, `etcd.listen` or
    /// `http.listen`.
    ///
    /// If one of these keys is set, and its service has not been reported five seconds after
    /// opening, the status shows the problem `service_not_running`. quorate's own backup, etcd and
    /// HTTP crates call this method. Call it yourself only if your own code provides the service.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// let mut config = quorate::Config::in_memory();
    /// config.backup.url = "s3://made-by-our-own-job".into();
    /// quorate::Node::open(config).await?.report_service("backup.url");
    /// # Ok(()) }
    /// ```
    pub fn report_service(&self, key: &str) {
        self.shared.problems.unstarted.remove(key);
    }

    /// Records the certificate that a port has loaded, so that status and metrics show its expiry.
    ///
    /// `key` is the certificate's setting, such as `http.certificate_file`. A later call with the
    /// same key replaces the certificate.
    #[cfg(feature = "quic")]
    pub fn report_certificate(&self, key: &'static str, info: &crate::tls::CertificateInfo) {
        let times = (info.not_after, info.warning());
        self.shared.problems.reports.port_certificates().insert(key, times);
    }

    /// Records the outcome of a background task: why it failed, or `None` if it succeeded.
    ///
    /// The [status](Self::status) shows the failure as a problem until the next call with this
    /// `kind`.
    pub fn report_problem(&self, kind: ProblemKind, message: Option<String>) {
        self.shared.problems.reports.set(kind, message);
    }

    /// Returns a client of the built-in store that holds the access rules and type versions of a
    /// custom machine. Only a database, and a machine that wraps the built-in store, have one.
    #[doc(hidden)]
    pub fn guards(&self) -> Option<&Kv> {
        self.shared.guards.as_ref()
    }

    /// Returns the checker of the access rights of the client `principal`, on any kind of node.
    ///
    /// Like [`authorizer`](Node::authorizer), but returns `None` if the state machine has no
    /// built-in store, and therefore no access rules.
    #[cfg(feature = "quic")]
    #[doc(hidden)]
    pub fn any_authorizer(&self, principal: &str) -> Option<Authorizer> {
        let (backend, shards) =
            (Arc::clone(&self.shared.backend), self.shared.problems.shards.as_ref()?);
        // The node now serves a client, so the status warns if access is unrestricted.
        self.shared.problems.administrators.note_client(Some(principal));
        Some(Authorizer::new(backend, shards, principal, self.shared.access_staleness_max))
    }

    /// Returns the stage of the node, which determines the requests that its ports may serve.
    #[cfg(feature = "quic")]
    #[doc(hidden)]
    pub fn life_cycle(&self) -> &quorate_client::LifeCycle {
        &self.shared.life.cycle
    }

    /// Returns the TLS identity of the node and each later one, if it has a network transport.
    #[cfg(feature = "quic")]
    #[doc(hidden)]
    pub fn identities(&self) -> Option<tokio::sync::watch::Receiver<Arc<crate::tls::Identity>>> {
        Some(self.shared.network().ok()?.identities())
    }
}

impl Node<Namespaces> {
    /// Returns the locally applied state of the namespaces.
    pub fn shards(&self) -> &Shards {
        &self.state.shards
    }
}
