//! The permissions that a private key file must have, for all drivers and transports.
//!
//! Only the owner may access a key. If root owns the file, its group may also read it: that is how
//! a Kubernetes Secret or a system package gives a key to an unprivileged process.

use std::fs::Metadata;

/// Advice for the error message about an [exposed](exposed_mode) key.
pub const ADVICE: &str = "`chmod 600` the file, or 640 if root owns it (for a Kubernetes Secret, \
    set `defaultMode: 0440` and `fsGroup`); replace the key if another user may have read it";

/// Returns the permission bits of a key file if they expose the key to other users.
///
/// Pass the metadata of the open file, because its path may name another file by now. Systems
/// without Unix permissions accept every file.
pub fn exposed_mode(metadata: &Metadata) -> Option<u32> {
    #[cfg(unix)]
    {
        use std::os::unix::fs::MetadataExt as _;
        let mode = metadata.mode() & 0o777;
        is_exposed(metadata.uid(), mode).then_some(mode)
    }
    #[cfg(not(unix))]
    {
        let _ = metadata;
        None
    }
}

#[cfg(unix)]
const fn is_exposed(owner: u32, mode: u32) -> bool {
    let forbidden = if owner == 0 { 0o037 } else { 0o077 };
    mode & forbidden != 0
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn group_may_read_a_key_only_if_root_owns_it() {
        let for_root_and_user = |mode| [0, 1000].map(|owner| is_exposed(owner, mode));
        for mode in [0o400, 0o600, 0o700] {
            assert_eq!(for_root_and_user(mode), [false, false], "{mode:o}");
        }
        for mode in [0o440, 0o640] {
            assert_eq!(for_root_and_user(mode), [false, true], "{mode:o}");
        }
        for mode in [0o660, 0o650, 0o644, 0o602, 0o601] {
            assert_eq!(for_root_and_user(mode), [true, true], "{mode:o}");
        }
    }
}

/// The prefix of a revocation that covers all keys of a client. Access policies store this text.
pub const REVOKED_CLIENT: &str = "all keys of client ";

/// The prefix of a revocation that names a key by its id, and applies only if the key belongs to a
/// client. Nodes store this text.
pub const REVOKED_IF_CLIENT: &str = "client key ";
