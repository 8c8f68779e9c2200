//! Minimal engines that follow the contract, or violate one clause if a fault is planted.

pub(crate) mod alone;
pub(crate) mod asking;
pub(crate) mod primary;
