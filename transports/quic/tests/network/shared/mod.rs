//! Tests that run once for each protocol.

mod certificates;
mod clients;
mod hints;
mod membership;
mod secret;
