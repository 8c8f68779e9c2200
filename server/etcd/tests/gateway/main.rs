//! The gateway, through its port. `server/etcd/check` runs the clients of others against it.

mod access;
mod cluster;
mod election;
mod grpc;
mod harness;
mod import;
mod json;
mod keys;
mod refusals;
mod tls;
mod watch;
