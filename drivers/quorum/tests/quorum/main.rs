//! Integration tests of the validators' engine.

mod attacks;
mod conformance;
mod harness;
mod log_time;
mod lost_disks;
mod members;
mod proposals;
mod seam;
mod signed;
mod slow_proposers;
