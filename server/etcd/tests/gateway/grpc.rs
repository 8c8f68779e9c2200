//! What gRPC clients expect of any server.

use quorate_etcd_gateway::messages::*;
use tonic::Code;

use crate::harness::*;

#[tokio::test]
async fn port_has_the_health_service_gzip_and_deadlines() {
    let (_served, client) = Served::start().await;
    for method in ["Health/Check", "Health/Watch"] {
        assert_eq!(client.call::<HealthResponse>(method, Empty {}).await.unwrap().status, 1);
    }
    let put_of_a = [
        1, 0, 0, 0, 23, 31, 139, 8, 0, 0, 0, 0, 0, 2, 3, 227, 98, 76, 4, 0, 75, 60, 120, 209, 3, 0,
        0, 0,
    ];
    let packed = client.with("grpc-encoding", "gzip");
    packed.open::<PutResponse>("KV/Put", Vec::<u8>::from(put_of_a).into()).await.unwrap();
    assert_eq!(packed.range(all()).await.unwrap().kvs[0].key, "a");
    assert_fails(
        client.with("grpc-encoding", "zstd").range(all()).await,
        Code::Unimplemented,
        "gzip",
    );

    let lock = || Campaign { name: "job".into(), ..Default::default() };
    client.call::<Locked>("Lock/Lock", lock()).await.unwrap();
    for method in ["Lock/Lock", "Watch/Watch"] {
        let request = if method == "Lock/Lock" { lock() } else { Campaign::default() };
        let ended = client.with("grpc-timeout", "50m").call::<Empty>(method, request).await;
        assert_fails(ended, Code::DeadlineExceeded, "exceeded");
    }
}
