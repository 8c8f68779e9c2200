//! State machines that keep their state in a database of their own. See `docs/decisions/0068`.
//!
//! ```text
//!   database:    the machine's content + the host's records       committed after each job
//!   checkpoint:  a position, up to which the database is flushed   at the usual indexes
//!                ... or an export: the content, and the sessions   only while one is needed
//! ```
//!
//! An export is an ordinary checkpoint whose pairs are the chunks of the machine's snapshot.
//! Transfers, seals, backups and driver switches therefore need to know nothing about databases.
//!
//! 1. The log is trimmed only up to a checkpoint, and the database is flushed before each one.
//! 2. An export is replaced only when the database has flushed at least its index. A crash during
//!    an install therefore finds the export, and repeats the install.

mod chunks;
mod opening;
mod records;
mod storing;

pub use opening::OpenDatabase;
pub(crate) use opening::last_commit;
pub use records::Stamp;
pub(crate) use records::{Head, RecordsError, omission_record};
pub use storing::{ExportError, holds_export, install_export, store_export, store_position};
