//! The parts of a node's [`Status`](crate::Status) and [`Metrics`](crate::Metrics), its problems,
//! and its leadership.

pub use quorate_replicator::{
    BackupMetrics, DamageMetrics, EventStream, GroupMetrics, GroupStatus, Histogram, LogHolder,
    Member, MemberRole, PeerMetrics, PeerStatus, Problem, Remedy, Role, SpaceMetrics, Stages,
    Timeline, TimelineId, Voting,
};
#[cfg(feature = "quic")]
pub use quorate_transport_quic::NetworkStatus;

pub use crate::close::CloseReport;
pub use crate::leadership::{Leadership, LeadershipWatch};
pub use crate::measurement::Measurement;
pub use crate::problem_kind::ProblemKind;
