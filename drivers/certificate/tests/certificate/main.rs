//! Integration tests of certificates, proofs and audits.

mod audit;
mod batches;
mod calls;
mod certificate;
mod common;
mod golden;
