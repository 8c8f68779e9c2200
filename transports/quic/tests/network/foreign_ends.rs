//! Diallers and listeners that are no nodes.

use std::time::Duration;

use quorate_replicator::Transport as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::cluster::receiver::{Receiver, refused, until};
use crate::cluster::{Cluster, limits};

test_on_protocols!(stranger_is_disconnected_with_the_reason, threads = 1, tcp);
async fn stranger_is_disconnected_with_the_reason() {
    let mut limits = limits();
    limits.handshake_timeout = Duration::from_millis(1500);
    let node = Cluster::new(limits).node(1, 1);
    let _receiver = Receiver::at(&node);
    // Records with the start of a TLS hello of 60 KiB.
    let record = [&[22, 3, 1, 0x20, 0, 1, 0, 0xf0, 0][..], &[0; 0x2000 - 4]].concat();
    for (input, reason) in [
        (&b"GET / HTTP/1.1\r\n\r\n"[..], "does not speak TLS"),
        (&record.repeat(4), "the handshake has more than 24576 bytes"),
        (&record[..9], "sent no hello within"),
    ] {
        let mut stranger = TcpStream::connect(node.local_addr()).await.unwrap();
        stranger.write_all(input).await.unwrap();
        let _ = stranger.read_to_end(&mut Vec::new()).await;
        drop(stranger);
        refused(&node, reason).await;
    }
    node.close().await;
}

test_on_protocols!(health_check_of_a_proxy_is_no_refusal, threads = 1, tcp);
async fn health_check_of_a_proxy_is_no_refusal() {
    let node = Cluster::new(limits()).node(1, 1);
    let _receiver = Receiver::at(&node);
    let probe = TcpStream::connect(node.local_addr()).await.unwrap();
    until("the probe is accepted", || node.status().handshakes == 1).await;
    drop(probe);
    until("and is gone", || node.status().handshakes == 0).await;
    assert_eq!(node.status().refused, 0);
    node.close().await;
}

test_on_protocols!(client_explains_a_closed_port_and_a_web_server, threads = 1, tcp);
async fn client_explains_a_closed_port_and_a_web_server() {
    let client = Cluster::new(limits()).client("ops");
    let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = server.local_addr().unwrap().to_string();
    let answer = async {
        let (mut stream, _) = server.accept().await.unwrap();
        stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
        stream
    };
    let (dialled, _stream) = tokio::join!(client.connect(&address), answer);
    let error = dialled.unwrap_err().to_string();
    assert!(error.contains("not one for HTTP"), "{error}");
    // A socket that is bound keeps the port from other tests, but does not listen.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let error = client.connect(&closed.local_addr().unwrap().to_string()).await.unwrap_err();
    assert!(error.to_string().contains("does not listen; check that it runs"), "{error}");
    client.close().await;
}
