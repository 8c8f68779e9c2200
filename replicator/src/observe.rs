//! What a node reports about itself and its group.

pub(crate) mod event;
pub(crate) mod histogram;
pub(crate) mod member;
pub(crate) mod metrics;
pub(crate) mod problem;
pub(crate) mod status;
pub(crate) mod timeline;
pub(crate) mod voting;
