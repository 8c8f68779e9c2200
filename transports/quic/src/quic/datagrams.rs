//! The size of datagrams, and how many of them one system call carries.
//!
//! A connection begins with 1,200 bytes, and probes how much its path allows. Each packet costs as
//! much CPU time as a few kilobytes of its content, so jumbo frames are worth finding.

/// The most bytes that the kernel sends or receives in one piece: the limit of UDP over IPv4.
const PIECE_BYTES_MAX: usize = 65_507;

/// How many datagrams the kernel gets in one piece, which it splits.
pub(crate) const SENT_TOGETHER: usize = 10;

/// The largest UDP payload. The kernel would drop a piece of larger datagrams.
pub(crate) const BYTES_MAX: u16 = (PIECE_BYTES_MAX / SENT_TOGETHER) as u16;

/// The size of a buffer for one received piece, in datagrams of [`BYTES_MAX`].
#[cfg(target_os = "linux")]
pub(crate) const RECEIVED_TOGETHER: usize = (u16::MAX as usize).div_ceil(BYTES_MAX as usize);
