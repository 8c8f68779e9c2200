//! Reports the state of `serve` to systemd. Without `NOTIFY_SOCKET`, nothing is sent.

use sd_notify::NotifyState;

/// Reports that the node has opened its data and listens.
///
/// This must not wait for a quorum. Founders wait for each other, so `systemctl start` on the first
/// would block the script that starts the second.
pub(crate) fn started() {
    notify(NotifyState::Ready);
}

/// Sets the line that `systemctl status` shows.
pub(crate) fn status(text: &str) {
    // A line break would begin another assignment, and a reason can come from a peer.
    notify(NotifyState::Status(&text.replace(char::is_control, " ")));
}

pub(crate) fn stopping() {
    notify(NotifyState::Stopping);
}

fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "cannot notify the supervisor at NOTIFY_SOCKET");
    }
}
