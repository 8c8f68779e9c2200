//! Integration tests of the suites: correct implementations pass, faulty ones fail.

mod database;
mod engine;
mod engines;
mod example;
mod reference;
mod replicator;
