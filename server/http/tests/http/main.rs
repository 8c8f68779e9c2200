//! The HTTP server, tested through sockets against nodes in this process.

mod access;
mod bank;
mod cluster;
mod connections;
#[allow(dead_code, reason = "the tests do not run its `main`")]
#[path = "../../../../examples/custom_transport.rs"]
mod custom_transport;
mod events;
mod fairness;
mod frames;
mod harness;
mod headers;
mod idempotency;
mod keys;
mod locks;
mod manual;
mod monitoring;
mod mount;
mod openapi;
mod revocation;
mod rules;
mod schema;
mod tls;
mod values;
mod watch;
