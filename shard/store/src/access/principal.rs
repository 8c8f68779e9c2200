//! Names of principals.

use super::policy_error::PolicyError;

/// The principal that has every right and no limit. Code that embeds a node runs under this name.
pub const ROOT: &str = "quorate-root";

/// Stands for every principal in a rule or a limit.
pub const EVERYONE: &str = "*";

/// The longest name, as in a client's TLS certificate.
const NAME_BYTES_MAX: usize = 64;

/// Checks the name of a single principal.
pub(crate) fn check_name(name: &str) -> Result<(), PolicyError> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-@".contains(&byte);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_plain) {
        return Ok(());
    }
    let name: String = name.chars().take(NAME_BYTES_MAX).collect();
    Err(PolicyError(format!(
        "invalid principal {name:?}; a name has 1 to {NAME_BYTES_MAX} letters, digits and . _ - @"
    )))
}

/// Checks the principal of a rule or a limit.
pub(super) fn check_subject(name: &str) -> Result<(), PolicyError> {
    match name {
        EVERYONE => Ok(()),
        ROOT => Err(PolicyError(format!("{ROOT} always has every right, and no limit"))),
        _ => check_name(name),
    }
}
