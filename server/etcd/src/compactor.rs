//! Compacts a key space by age.
//!
//! Revisions have no timestamps, so the gateway notes the current revision at intervals. It
//! compacts with the rights of a principal that has written through this gateway.

use std::collections::VecDeque;
use std::sync::Weak;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use quorate_services::etcd::protocol;
use tonic::Status;

use crate::errors::{COMPACTED, DENIED};
use crate::tenant::Tenant;

/// How often the revision is noted per `compact_after`. A revision can outlive that age by one
/// interval.
const NOTES: usize = 10;

pub(crate) async fn run(tenant: Weak<Tenant>, age: Duration) {
    let mut notes = VecDeque::new();
    loop {
        tokio::time::sleep(age / NOTES as u32).await;
        let Some(tenant) = tenant.upgrade() else { return };
        if tenant.has_written.load(Relaxed) {
            let mut failure = step(&tenant, &mut notes).await.err();
            if failure.take_if(|status| DENIED.is(status)).is_some() {
                // The principal has lost its right to write, so stop compacting in its name.
                tenant.has_written.store(false, Relaxed);
            }
            tenant.shared.report(&format!("compact {}", tenant.shard), failure.as_ref());
        }
    }
}

async fn step(tenant: &Tenant, notes: &mut VecDeque<i64>) -> Result<(), Status> {
    let (revision, summary) = tenant.summary(true).await?;
    notes.truncate(NOTES);
    notes.push_front(revision);
    let Some(old) = notes.get(NOTES).filter(|old| **old > summary.compacted) else { return Ok(()) };
    match tenant.call::<()>(protocol::COMPACT, old).await {
        // `COMPACTED` is no failure: another gateway has compacted first.
        Err(status) if !COMPACTED.is(&status) => Err(status),
        _ => Ok(()),
    }
}
