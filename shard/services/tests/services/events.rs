//! Event store tests: individual rules, a reference model, malformed input, and the client.

mod archive;
mod client;
mod executor;
mod fork;
mod groups;
mod hostile;
mod model;
mod removal;
mod rules;
mod subscriptions;
mod support;
mod timed;
