//! Gives a node a new TLS certificate when the last one ages, or the secret or its address changes.

use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use quorate_transport_quic::{ClusterSecret, NetworkError, Secret};

use super::settings::{Settings, VALIDITY_DAYS, identity, is_from_future, read_secret};
use crate::config::ClusterConfig;
use crate::network::Network;
use crate::problem_kind::ProblemKind;
use crate::problems::Reports;

/// How often the node reads the file with the secret.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// A certificate is renewed after a third of its validity.
const LEFT_MIN: Duration = Duration::from_secs(VALIDITY_DAYS as u64 * 2 / 3 * 24 * 60 * 60);

#[derive(Debug)]
pub(crate) struct Renewer {
    cluster: ClusterConfig,
    hosts: Vec<String>,
    network: Weak<Network>,
    reports: Arc<Reports>,
    /// The secret and the address from which the certificate was made.
    issued: Mutex<(Secret, Option<String>)>,
}

impl Renewer {
    pub(super) fn new(settings: &Settings, network: &Arc<Network>, reports: &Arc<Reports>) -> Self {
        let address = network.addresses().remove(&network.node());
        Self {
            cluster: settings.cluster.clone(),
            hosts: settings.hosts.clone(),
            network: Arc::downgrade(network),
            reports: Arc::clone(reports),
            issued: Mutex::new((settings.secret.text(), address)),
        }
    }

    pub(super) async fn run(self: Arc<Self>) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let renewer = Arc::clone(&self);
            // A failure is a problem of the node, and the next check tries again.
            let _ = tokio::task::spawn_blocking(move || renewer.check(SystemTime::now())).await;
        }
    }

    /// Renews the certificate if that is due, and reports a failure as a problem.
    pub(crate) fn check(&self, now: SystemTime) -> Result<(), NetworkError> {
        let checked = self.renew(now);
        let message =
            checked.as_ref().err().map(|it| format!("cannot renew the TLS certificate: {it}"));
        self.reports.set(ProblemKind::CertificateReloadFailed, message);
        checked
    }

    fn renew(&self, now: SystemTime) -> Result<(), NetworkError> {
        let Some(network) = self.network.upgrade() else { return Ok(()) };
        let text = read_secret(&self.cluster)?;
        let address = network.addresses().remove(&network.node());
        let not_after = network.identities().borrow().not_after();
        let mut issued = self.issued.lock();
        if issued.0.expose() == text.expose()
            && issued.1 == address
            && now + LEFT_MIN < not_after
            && !is_from_future(not_after, now)
        {
            return Ok(());
        }
        let identity = ClusterSecret::parse(&text)
            .and_then(|secret| identity(&secret, network.node(), &self.hosts, address.as_ref()));
        network.reload_identity(identity?)?;
        tracing::info!(node = %network.node(), "has a new TLS certificate");
        *issued = (text, address);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use quorate_replicator::{ClusterId, NodeId};
    use quorate_transport_quic::{Authority, Validity};

    use super::*;
    use crate::Config;

    #[tokio::test]
    async fn certificate_is_renewed_after_a_third_of_its_validity_and_for_a_new_address() {
        let authority = Authority::create("test", Validity::days(365)).unwrap();
        let secret = ClusterSecret::generate(ClusterId::new([1; 16]), &[&authority], &[]).unwrap();
        let mut config = Config::in_memory();
        config.cluster.set_secret(secret.text().expose());
        config.cluster.listen = "127.0.0.1:0".into();
        let settings = Settings::of(&config).unwrap();
        let (_transport, network) = settings.bind(NodeId::new(1), [].into()).unwrap();
        let (renewer, mut identities) =
            (Renewer::new(&settings, &network, &Arc::default()), network.identities());
        let mut renews_after = |days: u32| {
            renewer.check(SystemTime::now() + Duration::from_secs(24 * 60 * 60) * days).unwrap();
            identities.borrow_and_update().has_changed()
        };
        assert!(!renews_after(29) && renews_after(31) && !renews_after(0));
        network.set_address(NodeId::new(1), "db.example:7410".into());
        assert!(renews_after(0) && !renews_after(0));
        renewer.check(SystemTime::now() - Duration::from_secs(600)).unwrap();
        assert!(identities.has_changed().unwrap(), "the clock was set back");
    }
}
