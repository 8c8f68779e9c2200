//! The texts that begin the denials of an access policy.
//!
//! A denial travels as text inside the errors of this crate, whose `kind()` has to recognise it.
//! These texts are parsed and hashed into the history, and must not change.

/// The principal lacks a right.
pub const FORBIDDEN: &str = "access denied: ";

/// A rate is exceeded.
pub const RATE_LIMIT: &str = "rate limit exceeded: ";

/// A size limit would be exceeded.
pub const SIZE_LIMIT: &str = "size limit exceeded: ";

/// A change of the policy is unsafe.
pub const UNSAFE_CHANGE: &str = "unsafe policy change: ";
