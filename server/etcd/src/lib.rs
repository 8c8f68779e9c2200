//! The etcd v3 API of a quorate cluster, over gRPC and JSON. `docs/etcd.md` is the manual.
//!
//! ```text
//!   Port --> front.rs --> routes.rs --> kv.rs, range.rs, lease.rs, --> tenant.rs --> Kv
//!            principal    wire.rs       watch.rs, election.rs, ...     key space
//! ```
//!
//! The *gateway* keeps no data. It turns each request into the operations and queries of
//! [`quorate_services::etcd`], with the rights of the request's principal.
//!
//! ```
//! # tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
//! use std::sync::Arc;
//!
//! use quorate::{Config, HttpTls, Node};
//! use quorate_etcd_gateway::Gateway;
//!
//! let mut config = Config::in_memory();
//! config.etcd.listen = "127.0.0.1:0".into();
//! config.etcd.tls = HttpTls::Off;
//! config.etcd.anonymous_principal = "app".into();
//! let gateway = Gateway::bind(&config)?;
//! let node = Arc::new(Node::open(config).await?);
//! let server = gateway.serve(Arc::clone(&node))?;
//! println!("etcdctl --endpoints {} put colour green", server.url());
//! server.close().await;
//! node.close().await?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! # })?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

pub mod fuzzing;
pub mod import;
pub mod messages;

mod announce;
mod anonymous_limit;
mod compactor;
mod election;
mod errors;
mod front;
mod gateway;
mod health;
mod json;
mod kv;
mod leader;
mod lease;
mod maintenance;
mod range;
mod respond;
mod revocations;
mod routes;
mod schema;
mod stats;
mod tenant;
mod txn;
mod unfinished_imports;
mod unsent;
mod watch;
mod wire;

pub use gateway::{Gateway, GatewayError};
