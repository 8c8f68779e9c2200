//! Simulates whole Raft nodes with several groups, whose leader adds and replaces members.

use std::time::Duration;

use quorate_transport_memory::LinkFaults;

use crate::coverage::Coverage;
use crate::lockstep::in_paused_time;
use crate::simulation::Driver;
use crate::violation::{Checked, Violation};
use crate::whole_nodes::ledger::Program;
use crate::whole_nodes::{Cluster, SPARES, healing};

/// Runs one seed, and passes a description of each fault to `trace`.
///
/// # Errors
///
/// Returns the first violated invariant.
pub fn run_replacements(seed: u64, trace: &mut dyn FnMut(&str)) -> Result<Coverage, Violation> {
    in_paused_time(async {
        let mut cluster = Cluster::draw(Driver::Raft, &[2, 3, 4, 12], seed, trace);
        let outcome = episodes(&mut cluster).await;
        cluster.end(outcome).await
    })
}

async fn episodes(cluster: &mut Cluster<'_>) -> Checked {
    if cluster.rng.bool() {
        let slow = LinkFaults::none().delay(Duration::from_millis(20)..=Duration::from_millis(30));
        cluster.hosts.hub.set_faults(&slow).expect("the faults are valid");
    }
    cluster.start_all(Program::Usual).await?;
    for new in SPARES {
        cluster.check_ledgers().await?;
        healing::join(cluster, new).await?;
    }
    cluster.check_ledgers().await
}
