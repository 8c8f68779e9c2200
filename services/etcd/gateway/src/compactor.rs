//! Compacts a key space by age.
//!
//! Revisions have no time, so the gateway notes the revision at intervals. It acts with the rights
//! of a principal that has written through it.

use std::collections::VecDeque;
use std::sync::Weak;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use quorate::etcd::protocol;
use tonic::Status;

use crate::errors::{COMPACTED, DENIED};
use crate::tenant::Tenant;

/// The number of notes within the age. A revision stays for up to one interval longer.
const NOTES: usize = 10;

pub(crate) async fn run(tenant: Weak<Tenant>, age: Duration) {
    let mut notes = VecDeque::new();
    loop {
        tokio::time::sleep(age / NOTES as u32).await;
        let Some(tenant) = tenant.upgrade() else { return };
        if tenant.has_written.load(Relaxed) {
            let mut failure = step(&tenant, &mut notes).await.err();
            if failure.take_if(|status| DENIED.is(status)).is_some() {
                // The principal is no writer any more.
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
        // Otherwise another gateway was faster.
        Err(status) if !COMPACTED.is(&status) => Err(status),
        _ => Ok(()),
    }
}
