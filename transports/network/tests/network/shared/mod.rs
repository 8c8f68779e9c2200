//! Tests that run once for each protocol.

mod certificates;
mod clients;
mod membership;
mod secret;
