//! Close codes, and actionable messages for connection errors.

use quinn::{Connection, ConnectionError, VarInt};

use crate::certificate::printable;
use crate::congestion::flush_close;
use crate::tls::ALPN;
use crate::verifier::unwrapped;

/// The machine-readable cause of a close. A human-readable reason accompanies it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CloseCode {
    /// The node is shutting down.
    Closed = 0,
    /// The remote node is not, or no longer, a peer.
    NotAPeer = 1,
    /// A client certificate was presented where a node certificate is required.
    Client = 2,
    /// The hello failed validation.
    Greeting = 3,
    /// The remote end violated the protocol.
    Protocol = 4,
    /// A newer connection of the same pair has taken over.
    Superseded = 5,
    /// Both ends dialled concurrently, and the other connection won.
    Crossed = 6,
    /// The hello is older than the active connection.
    Stale = 7,
    /// The TLS certificate presented in the handshake has expired, or its authority is gone.
    Distrusted = 8,
    /// The node has reached its client limit.
    Full = 9,
}

/// Closes a connection with a code and a reason.
pub(crate) fn close(connection: &Connection, code: CloseCode, reason: &str) {
    connection.close(VarInt::from_u32(code as u32), reason.as_bytes());
    flush_close(connection);
}

/// Returns whether the remote end closed because both ends dialled. This is not a failure, and
/// needs no backoff.
pub(crate) fn is_crossed(error: &ConnectionError) -> bool {
    let crossed = VarInt::from_u32(CloseCode::Crossed as u32);
    matches!(error, ConnectionError::ApplicationClosed(close) if close.error_code == crossed)
}

/// Returns whether the remote end cancelled its dial without an error, because it has another
/// connection or is shutting down.
pub(crate) fn is_cancelled(error: &ConnectionError) -> bool {
    match error {
        ConnectionError::ApplicationClosed(close) => {
            let code = u64::from(close.error_code);
            let is = |unblamed: CloseCode| unblamed as u64 == code;
            is(CloseCode::Superseded)
                || is(CloseCode::Crossed)
                || is(CloseCode::Closed) && close.reason.is_empty()
        }
        ConnectionError::ConnectionClosed(close) => {
            u64::from(close.error_code) == APPLICATION_ERROR
        }
        _ => false,
    }
}

/// The code of an application close during the handshake, which omits the reason (RFC 9000,
/// 10.2.3).
const APPLICATION_ERROR: u64 = 0xc;

/// The QUIC code of the TLS alert for an ALPN mismatch (RFC 9001, 8.1).
const NO_APPLICATION_PROTOCOL: u64 = 0x178;

/// The QUIC code of the TLS alert for a missing certificate (RFC 8446, 6.2).
const CERTIFICATE_REQUIRED: u64 = 0x174;

/// Refused before a handshake (RFC 9000, 20.1).
const CONNECTION_REFUSED: u64 = 0x2;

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
        ConnectionError::ApplicationClosed(close) => {
            format!("{who} closed the connection: {}", reason_text(&close.reason))
        }
        ConnectionError::ConnectionClosed(close) => match u64::from(close.error_code) {
            NO_APPLICATION_PROTOCOL => {
                format!(
                    "{who} does not speak {ours}; upgrade the older node, and check the address"
                )
            }
            CONNECTION_REFUSED => {
                format!(
                    "{who} refused the connection: it is shutting down, or has too many \
                     handshakes in total or from this address"
                )
            }
            code @ 0x100..=0x1ff => format!(
                "{who} refused {me}'s certificate (TLS alert {}): {}",
                code - 0x100,
                reason_text(&close.reason)
            ),
            _ => format!("{who} ended the connection: {}", printable(&close.to_string())),
        },
        ConnectionError::TransportError(error) => match u64::from(error.code) {
            NO_APPLICATION_PROTOCOL => {
                format!("{who} does not speak {ours}; upgrade the older node")
            }
            CERTIFICATE_REQUIRED => {
                format!(
                    "{who} presented no certificate; it needs one from this cluster's authority"
                )
            }
            // Matches the text of rustls, and must not change.
            _ if error.reason == "peer sent no certificates" => {
                format!(
                    "{who} presented no certificate; it needs one from this cluster's authority"
                )
            }
            0x100..=0x1ff => printable(unwrapped(&error.reason)),
            _ => format!("{who} broke the protocol: {}", printable(&error.to_string())),
        },
        ConnectionError::TimedOut => format!("{who} does not answer"),
        ConnectionError::Reset => format!("{who} reset the connection; it was probably restarted"),
        ConnectionError::VersionMismatch => format!("{who} speaks another version of QUIC"),
        ConnectionError::LocallyClosed => format!("{me} closed the connection"),
        ConnectionError::CidsExhausted => "no connection id is left".into(),
    }
}

fn reason_text(reason: &[u8]) -> String {
    let text = String::from_utf8_lossy(reason);
    match unwrapped(&text) {
        "" => "it gave no reason".into(),
        reason => printable(reason),
    }
}
