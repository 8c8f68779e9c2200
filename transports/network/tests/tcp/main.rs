//! Integration tests of the TCP transport.

#[path = "../cluster/mod.rs"]
mod cluster;
#[path = "../shared/mod.rs"]
mod shared;

mod strangers;

type Tested = quorate_transport_tcp::Tcp;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn passes_the_public_suite() {
    quorate_conformance::transport::transport(cluster::Factory(cluster::limits())).await;
}
