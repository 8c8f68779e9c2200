//! How batches of protocol versions before 6 differ. Each function returns whether its rule applies
//! to a given version.

use crate::ProtocolVersion;

/// Returns whether batches of this version record no calendar time.
pub(crate) fn lacks_dates(protocol: ProtocolVersion) -> bool {
    protocol < ProtocolVersion::V4
}
