//! Logs and counts the certificates that a port refuses. Their clients get only a TLS alert.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use quorate::status::Measurement;
use quorate_transport_quic::Refusals;

use crate::server::served::AnyNode;

#[derive(Debug)]
pub(crate) struct RefusedCertificates {
    port: &'static str,
    began: Instant,
    refusals: Mutex<Refusals>,
}

impl RefusedCertificates {
    pub(crate) fn of(port: &'static str, node: Option<&Arc<AnyNode>>) -> Arc<Self> {
        let refused = Arc::new(Self { port, began: Instant::now(), refusals: Mutex::default() });
        if let Some(node) = node {
            let refused = Arc::clone(&refused);
            node.measure(&format!("certificates of {port}"), move || refused.measure());
        }
        refused
    }

    pub(crate) fn note(&self, from: SocketAddr, reason: &str) {
        let noted = self.refusals.lock().note(self.began.elapsed(), from, reason);
        if let Some(left_out) = noted {
            let left_out = (left_out > 0).then_some(left_out);
            tracing::warn!(%from, left_out, "the {} port refuses a client: {reason}", self.port);
        }
    }

    fn measure(&self) -> Vec<Measurement> {
        let (help, total) =
            ("TLS certificates that a port has refused.", self.refusals.lock().total());
        let counter = Measurement::counter("quorate_port_refused_certificates", help, total);
        Vec::from_iter((total > 0).then(|| counter.label("port", self.port)))
    }
}
