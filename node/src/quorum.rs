//! The commands for driver `quorum`.

pub(crate) mod audit;
pub(crate) mod change_file;
pub(crate) mod validator;
pub(crate) mod voting_power;
