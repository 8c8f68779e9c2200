//! The warning for clusters that stop when any one node fails.

use quorate::certificate::FaultModel;

use crate::terminal::stderr::eprint_line;

/// Warns if this many voters of equal power tolerate no failure.
pub(crate) fn warn_if_none(voters: usize, model: FaultModel) {
    if model.tolerates(voters as u64) > 0 {
        return;
    }
    let nodes = if voters == 1 { "node" } else { "nodes" };
    let advice = match model {
        FaultModel::Byzantine => "4 nodes, or 3 with --fault-model crash if all are trusted",
        FaultModel::Crash => "3 nodes",
    };
    eprint_line(&format!(
        "warning: a cluster of {voters} {nodes} tolerates no failure: it stops while any node is \
         down; use at least {advice}\n"
    ));
}
