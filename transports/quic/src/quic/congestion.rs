//! Congestion control that does not hold back the close of a connection.
//!
//! quinn-proto 0.11.19 applies the congestion window to `CONNECTION_CLOSE` while stream data is
//! pending. A closed connection processes no acknowledgements, so a full window never opens, and
//! the peer waits for its idle timeout. Draining the streams first can take arbitrarily long on a
//! slow link. This controller lifts the window instead, when only the close is left to send.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use quinn::Connection;
use quinn::congestion::{BbrConfig, Controller, ControllerFactory, ControllerMetrics, CubicConfig};
use quinn_proto::RttEstimator;

use crate::CongestionControl;

/// Above `u32::MAX`, quinn also turns pacing off.
const LIFTED_WINDOW_BYTES: u64 = 1 << 40;

/// The initial congestion window. A peer delays its acknowledgement until it has more than ten
/// packets. With the usual window of ten, each first flight of a quiet connection, as to a new
/// leader, would wait for a delayed acknowledgement.
const INITIAL_WINDOW_BYTES: u64 = 32 * 1452;

/// Sends the pending close of a connection. The connection or its endpoint must be closed already.
pub(crate) fn flush_close(connection: &Connection) {
    let controller = connection.congestion_state().into_any().downcast::<UntilClosed>();
    let controller = controller.expect("all connections use this controller");
    controller.closed.store(true, Ordering::Release);
    // Wakes the connection's task, which may have found the window full already.
    connection.set_send_window(0);
}

/// Builds the controller of each connection.
#[derive(Debug)]
pub(crate) struct Factory(pub(crate) CongestionControl);

impl ControllerFactory for Factory {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        let inner = if self.0 == CongestionControl::Bbr {
            let mut bbr = BbrConfig::default();
            bbr.initial_window(INITIAL_WINDOW_BYTES);
            Arc::new(bbr).build(now, current_mtu)
        } else {
            let mut cubic = CubicConfig::default();
            cubic.initial_window(INITIAL_WINDOW_BYTES);
            Arc::new(cubic).build(now, current_mtu)
        };
        Box::new(UntilClosed { inner, closed: Arc::default() })
    }
}

/// One of quinn's controllers, until the connection is closed.
struct UntilClosed {
    inner: Box<dyn Controller>,
    /// Shared, because quinn hands out only clones of a controller.
    closed: Arc<AtomicBool>,
}

#[warn(clippy::missing_trait_methods)]
impl Controller for UntilClosed {
    fn window(&self) -> u64 {
        if self.closed.load(Ordering::Acquire) { LIFTED_WINDOW_BYTES } else { self.inner.window() }
    }

    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet_number: u64) {
        self.inner.on_sent(now, bytes, last_packet_number);
    }

    fn on_ack(
        &mut self,
        now: Instant,
        sent: Instant,
        bytes: u64,
        app_limited: bool,
        rtt: &RttEstimator,
    ) {
        self.inner.on_ack(now, sent, bytes, app_limited, rtt);
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, app_limited: bool, last: Option<u64>) {
        self.inner.on_end_acks(now, in_flight, app_limited, last);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, persistent: bool, lost: u64) {
        self.inner.on_congestion_event(now, sent, persistent, lost);
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.inner.on_mtu_update(new_mtu);
    }

    fn metrics(&self) -> ControllerMetrics {
        self.inner.metrics()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self { inner: self.inner.clone_box(), closed: Arc::clone(&self.closed) })
    }

    fn initial_window(&self) -> u64 {
        self.inner.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}
