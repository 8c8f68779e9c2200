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

pub mod json;
#[cfg(feature = "server")]
mod server;

/// The version of axum that [`Mount::router`] and [`Port::serve`] use.
#[cfg(feature = "server")]
pub use axum;
/// The version of `prometheus-client` that [`collector`] uses.
#[cfg(feature = "server")]
pub use prometheus_client;
#[cfg(feature = "server")]
pub use server::{
    Connection, Guard, Listener, Mount, OriginError, Port, Principal, Server, ServerError,
    ValidToken, check_tokens, collector, metrics_text,
};

/// Makes the Rust example of the manual a doctest.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/http.md")]
mod manual {}
