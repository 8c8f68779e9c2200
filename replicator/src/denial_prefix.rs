//! The texts that begin the denials of an access policy.

#[doc(no_inline)]
pub use crate::frozen_text::{FORBIDDEN, RATE_LIMIT, SIZE_LIMIT, UNSAFE_CHANGE};
