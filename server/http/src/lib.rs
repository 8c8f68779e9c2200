//! The HTTP server of a quorate node. `docs/http.md` describes its routes.
//!
//! ```text
//!  accept --> slot --> TLS --> Host and Origin --> principal --> routes --> Node
//!  connection.rs, slots.rs     origin.rs           auth.rs       routes.rs
//! ```
//!
//! 1. Every route except the health checks needs a [`Principal`], and has only its rights.
//! 2. The server has its own threads, so that its load does not delay the node's heartbeats.
//! 3. Connections, request sizes and the time to send a request are bounded.
//! 4. A connection or a request ends when its credentials are no longer valid.
//!
//! An application with a server of its own uses [`Mount`] in place of [`Listener`]. One with a
//! protocol of its own, such as gRPC, gets the same TLS, tokens and limits from a [`Port`].
//!
//! ```
//! # tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
//! use std::sync::Arc;
//!
//! use quorate::{Config, HttpTls, Node};
//! use quorate_http::Listener;
//!
//! let mut config = Config::in_memory();
//! config.http.listen = "127.0.0.1:0".into();
//! config.http.tls = HttpTls::Off;
//! let listener = Listener::bind(&config)?;
//! let node = Arc::new(Node::open(config).await?);
//! let server = listener.serve(Arc::clone(&node))?;
//! println!("serving {}", server.url());
//! server.close().await;
//! node.close().await?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! # })?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod auth;
mod coalesce;
mod connection;
mod credentials;
mod error;
mod gate;
mod guard;
mod health;
mod location;
mod metrics;
mod mount;
mod observation;
mod origin;
mod page;
mod port;
mod refused_certificates;
mod routes;
mod served;
mod server;
mod server_error;
mod services;
mod slots;
mod stall;
mod state;
mod threads;
mod tokens;
mod upload;
mod v1;

pub use auth::Principal;
/// The version of axum that [`Mount::router`] and [`Port::serve`] use.
pub use axum;
pub use credentials::ValidToken;
#[doc(hidden)]
pub use guard::Guard;
pub use metrics::{collector, metrics_text};
pub use mount::Mount;
pub use port::{Connection, Port};
/// The version of `prometheus-client` that [`collector`] uses.
pub use prometheus_client;
pub use server::{Listener, Server};
pub use server_error::ServerError;
pub use tokens::check_tokens;

/// Makes the Rust example of the manual a doctest.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/http.md")]
mod manual {}
