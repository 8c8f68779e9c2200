//! Subscriptions to accepted frames, and their handlers.

pub(crate) mod accepted_stream;
pub(crate) mod closure_handler;
pub(crate) mod handler;
pub(crate) mod subscription;
