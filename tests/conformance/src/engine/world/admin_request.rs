//! An admin request and its answer.

use quorate_driver_api::Admin;
use quorate_replicator::AdminError;

/// An admin request sent to an engine.
pub(super) struct AdminRequest {
    pub(super) node: usize,
    pub(super) generation: u32,
    pub(super) admin: Admin,
    pub(super) answer: Option<Result<(), AdminError>>,
}
