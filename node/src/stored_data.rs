//! The commands that protect and check stored data.

pub(crate) mod backup;
pub(crate) mod driver_command;
pub(crate) mod jump;
pub(crate) mod new_directory;
pub(crate) mod recover;
pub(crate) mod rehearse;
pub(crate) mod restore;
pub(crate) mod verify;
