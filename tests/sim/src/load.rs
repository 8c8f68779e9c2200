//! The application of one run: what its nodes register, and the model that checks them.

use quorate_services::etcd::Etcd;
use quorate_services::events::Events;
use quorate_services::lock::LockExtension;
use quorate_shard::ShardsBuilder;

use crate::checker::Checker;
use crate::node::Register;
use crate::services::Service;
use crate::services::types::jobs::Jobs;
use crate::short_run::ShortRun;
use crate::workload::Workload;

#[derive(Debug)]
pub(crate) struct Load {
    pub(crate) workload: Workload,
    pub(crate) register: Register,
    pub(crate) checker: Checker,
    /// Set if the run tests the type of an application, rather than quorate.
    pub(crate) short: Option<ShortRun>,
}

impl Load {
    pub(crate) fn built_in(workload: Workload, seed: u64) -> Self {
        // The names of the extensions are stored, so one more would change the runs of recorded
        // seeds.
        let register: Register = match workload {
            Workload::Keys | Workload::Slow | Workload::Database | Workload::Forming => {
                |builder| builder
            }
            Workload::Locks | Workload::Events => {
                |builder| builder.extension(LockExtension).extension(Events)
            }
            Workload::Etcd => |builder| builder.extension(Etcd),
            Workload::Types => ShardsBuilder::register::<Jobs>,
        };
        let checker = Checker::new(Service::new(workload, seed));
        Self { workload, register, checker, short: None }
    }

    /// The short runs of an application's type have no jobs, which would change its recorded seeds.
    pub(crate) fn runs_jobs(&self) -> bool {
        self.workload.has_jobs() || self.workload == Workload::Types && self.short.is_none()
    }
}
