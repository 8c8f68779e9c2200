//! The rules of the protocol versions before 6, as functions of the version.

use crate::ProtocolVersion;

/// A batch has no date.
pub(crate) fn lacks_dates(protocol: ProtocolVersion) -> bool {
    protocol < ProtocolVersion::V4
}
