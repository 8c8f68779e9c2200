//! Selects the protocol of a test at run time, so that the test is compiled once for both.

use std::cell::Cell;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use quorate_transport_quic::protocol::{Endpoint, Protocol, TaskSet};
use quorate_transport_quic::tcp::Tcp;
use quorate_transport_quic::{Identity, Limits, Quic};
use tokio::runtime::Builder;

thread_local! {
    static USES_TCP: Cell<bool> = const { Cell::new(false) };
}

/// QUIC, or TCP within a test that [`run`] starts with it.
#[derive(Debug)]
pub(crate) struct Tested(Box<dyn Protocol>);

impl Default for Tested {
    fn default() -> Self {
        Self(if USES_TCP.get() { Box::<Tcp>::default() } else { Box::<Quic>::default() })
    }
}

impl Protocol for Tested {
    fn name(&self) -> &'static str {
        self.0.name()
    }

    fn silence_advice(&self) -> &'static str {
        self.0.silence_advice()
    }

    fn bind(
        &self,
        address: SocketAddr,
        identity: &Identity,
        limits: &Limits,
        tasks: Arc<TaskSet>,
    ) -> io::Result<Arc<dyn Endpoint>> {
        self.0.bind(address, identity, limits, tasks)
    }
}

/// Runs `test` with the protocol of this name.
pub(crate) fn run(protocol: &str, threads: usize, test: Pin<&mut dyn Future<Output = ()>>) {
    let uses_tcp = protocol == "tcp";
    USES_TCP.set(uses_tcp);
    assert_eq!(Tested::default().name(), protocol);
    let mut builder =
        if threads == 1 { Builder::new_current_thread() } else { Builder::new_multi_thread() };
    builder.worker_threads(threads).on_thread_start(move || USES_TCP.set(uses_tcp));
    builder.enable_all().build().unwrap().block_on(test);
    USES_TCP.set(false);
}

/// Makes the async function `$test` a test on each of the protocols, by default on both.
macro_rules! test_on_protocols {
    ($test:ident) => { test_on_protocols!($test, threads = 1, quic, tcp); };
    ($test:ident, threads = $threads:literal, $($protocol:ident),+) => {
        mod $test {
            $(#[test]
            fn $protocol() {
                let test = std::pin::pin!(super::$test());
                $crate::protocol::run(stringify!($protocol), $threads, test);
            })+
        }
    };
}
