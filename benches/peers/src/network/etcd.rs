//! Three etcd processes, and a client for them.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use async_trait::async_trait;
use bytes::Bytes;
use prost::Message;
use tokio::runtime::Runtime;

use super::grpc::Channel;
use super::store::{Connection, Store};
use super::tls::Tls;
use crate::common::cluster::NODES;
use crate::server::{self, Server};

/// How long a member may take to report its status. It does not answer before an election.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts a cluster in `directory`, and opens `connections` to its leader.
pub(super) fn start(
    runtime: &Runtime,
    program: &Path,
    directory: &Path,
    has_tls: bool,
    connections: usize,
) -> Result<Store> {
    let tls = has_tls.then(|| Tls::create(directory)).transpose()?;
    let (tls, addresses) = (tls.as_ref(), free_addresses(2 * NODES)?);
    let (clients, peers) = addresses.split_at(NODES as usize);
    let launch = |member| launch(program, directory, member, peers, tls);
    let mut servers: Vec<_> =
        clients.iter().copied().enumerate().map(launch).collect::<Result<_>>()?;
    let pause = Duration::from_millis(100);
    let leader = server::wait_for(&mut servers, pause, |_| runtime.block_on(leader(clients, tls)))?;
    let connect = |_| Ok(Arc::new(runtime.block_on(Channel::connect(leader, tls))?) as _);
    let connections = (0..connections).map(connect).collect::<Result<_>>()?;
    Ok(Store { connections, servers })
}

/// Starts the member with this index in `peers`, which serves clients at `client`.
pub(crate) fn launch(
    program: &Path,
    directory: &Path,
    (index, client): (usize, SocketAddr),
    peers: &[SocketAddr],
    tls: Option<&Tls>,
) -> Result<Server> {
    let (n, peer, scheme) = (index + 1, peers[index], if tls.is_some() { "https" } else { "http" });
    let members: Vec<_> =
        (1..).zip(peers).map(|(n, peer)| format!("e{n}={scheme}://{peer}")).collect();
    let mut command = server::command(program);
    command
        .arg(format!("--name=e{n}"))
        .arg("--data-dir")
        .arg(directory.join(format!("e{n}")))
        .arg(format!("--listen-client-urls={scheme}://{client}"))
        .arg(format!("--advertise-client-urls={scheme}://{client}"))
        .arg(format!("--listen-peer-urls={scheme}://{peer}"))
        .arg(format!("--initial-advertise-peer-urls={scheme}://{peer}"))
        .arg(format!("--initial-cluster={}", members.join(",")))
        .args(tls.iter().flat_map(|tls| tls.arguments()))
        // Under load, etcd would spend time on a warning for each slow request.
        .arg("--log-level=error");
    Server::start(&mut command, directory.join(format!("e{n}.log")))
}

pub(crate) fn free_addresses(count: u64) -> Result<Vec<SocketAddr>> {
    // Keep all sockets open until the last one is bound, so that the ports differ.
    let bind = |_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
    let sockets: Vec<_> = (0..count).map(bind).collect::<Result<_, _>>()?;
    sockets.iter().map(|socket| Ok(socket.local_addr()?)).collect()
}

/// Returns the address of the leader, if all members answer.
async fn leader(addresses: &[SocketAddr], tls: Option<&Tls>) -> Result<SocketAddr> {
    let mut leader = None;
    for &address in addresses {
        if Channel::connect(address, tls).await?.leads().await? {
            leader = Some(address);
        }
    }
    leader.context("etcd has no leader")
}

#[async_trait]
impl Connection for Channel {
    async fn put(&self, key: Bytes, value: Bytes) -> Result<()> {
        self.call("/etcdserverpb.KV/Put", PutRequest { key, value }).await
    }

    async fn get(&self, key: Bytes) -> Result<Option<Bytes>> {
        let RangeResponse { mut kvs } =
            self.call("/etcdserverpb.KV/Range", RangeRequest { key }).await?;
        Ok(kvs.pop().map(|pair| pair.value))
    }

    async fn leads(&self) -> Result<bool> {
        let status = self.call("/etcdserverpb.Maintenance/Status", ());
        let StatusResponse { header, leader } =
            tokio::time::timeout(STATUS_TIMEOUT, status).await??;
        Ok(header.is_some_and(|header| header.member_id == leader))
    }
}

// The fields that the benchmark needs from etcd's `rpc.proto` and `kv.proto`.

#[derive(Message)]
struct PutRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

/// Linearizable, because `serializable` is not set.
#[derive(Message)]
struct RangeRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
}

#[derive(Message)]
struct RangeResponse {
    #[prost(message, repeated, tag = "2")]
    kvs: Vec<KeyValue>,
}

#[derive(Message)]
struct KeyValue {
    #[prost(bytes = "bytes", tag = "5")]
    value: Bytes,
}

#[derive(Message)]
struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

#[derive(Message)]
struct ResponseHeader {
    #[prost(uint64, tag = "2")]
    member_id: u64,
}
