//! Close codes, and actionable messages for connection errors.

use std::fmt;

use crate::certificate::printable;
use crate::protocol::{CloseCode, ConnectionError};
use crate::tls::ALPN;
use crate::verifier::unwrapped;

impl fmt::Display for ConnectionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&lost_by("this end", "the other end", self))
    }
}

/// Returns whether the remote end has closed the connection with the code `cause`.
pub(crate) fn is_closed_with(error: &ConnectionError, cause: CloseCode) -> bool {
    matches!(error, ConnectionError::Closed { code, .. } if *code == cause as u64)
}

/// Returns whether the remote end cancelled its dial without an error, because it has another
/// connection or is shutting down.
pub(crate) fn is_cancelled(error: &ConnectionError) -> bool {
    match error {
        ConnectionError::Closed { code, reason } => {
            let is = |unblamed: CloseCode| unblamed as u64 == *code;
            is(CloseCode::Superseded)
                || is(CloseCode::Crossed)
                || is(CloseCode::Closed) && reason.is_empty()
        }
        other => *other == ConnectionError::Cancelled,
    }
}

/// The TLS alert for an ALPN mismatch (RFC 7301, 3.2).
const NO_APPLICATION_PROTOCOL: u8 = 120;

/// How a node refers to itself in error messages.
pub(crate) const THIS_NODE: &str = "this node";

/// Describes why this node's connection to `who` ended or could not be established.
pub(crate) fn lost(who: &str, error: &ConnectionError) -> String {
    lost_by(THIS_NODE, who, error)
}

/// Like `lost`, with `me` naming the local end.
pub(crate) fn lost_by(me: &str, who: &str, error: &ConnectionError) -> String {
    let ours = String::from_utf8_lossy(ALPN);
    match error {
        ConnectionError::Closed { reason, .. } => {
            format!("{who} closed the connection: {}", reason_text(reason))
        }
        ConnectionError::LocallyClosed => format!("{me} closed the connection"),
        ConnectionError::Cancelled => format!("{who} ended the connection during the handshake"),
        ConnectionError::Refused => format!(
            "{who} refused the connection: it is shutting down, or has too many handshakes in \
             total or from this address"
        ),
        ConnectionError::AlertReceived { alert: NO_APPLICATION_PROTOCOL, .. } => {
            format!("{who} does not speak {ours}; upgrade the older node, and check the address")
        }
        ConnectionError::AlertReceived { alert, reason } => {
            format!("{who} refused {me}'s certificate (TLS alert {alert}): {}", reason_text(reason))
        }
        ConnectionError::AlertSent { is_other_version: true, .. } => {
            format!("{who} does not speak {ours}; upgrade the older node")
        }
        // Matches the text of rustls, and must not change.
        ConnectionError::AlertSent { reason, .. } if reason == "peer sent no certificates" => {
            format!("{who} presented no certificate; it needs one from this cluster's authority")
        }
        ConnectionError::AlertSent { reason, .. } => printable(unwrapped(reason)),
        ConnectionError::Broken(how) => format!("{who} broke the protocol: {}", printable(how)),
        ConnectionError::TimedOut => format!("{who} does not answer"),
        ConnectionError::Reset => format!("{who} reset the connection; it was probably restarted"),
        ConnectionError::Other(phrase) => format!("{who} {}", printable(phrase)),
    }
}

fn reason_text(reason: &str) -> String {
    match unwrapped(reason) {
        "" => "it gave no reason".into(),
        reason => printable(reason),
    }
}
