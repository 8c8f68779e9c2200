//! The operations of clients that contend for a few locks.

use bytes::Bytes;
use quorate_replicator::FrameId;
use quorate_services::lock::protocol;
use quorate_shard::envelope::encode_op;

use super::model::LockModel;

/// The names of the locks. One is a prefix of another, because queues are keyed by name.
pub(super) const NAMES: [&str; 3] = ["job", "jobs", "leader"];

/// Any client may use any of these names, as a restarted process that resumes its lock does.
pub(super) const HOLDERS: [&str; 5] = ["ann", "bob", "cat", "dan", "eve"];

/// Clients create no lease while there are this many, so that each gets several claims.
const LEASES_MAX: usize = 2;

/// Returns an operation. Its token or lease is often stale by the time that it is applied.
pub(super) fn draw(model: &LockModel, rng: &mut fastrand::Rng, id: FrameId) -> Bytes {
    let name = NAMES[rng.usize(..NAMES.len())];
    let holder = HOLDERS[rng.usize(..HOLDERS.len())];
    let (priority, metadata) = (rng.i32(-1..=1), id.serial.to_string());
    // The model does not know the tokens of future grants, so clients must not guess them.
    let token = model.grant_of(name).and_then(|grant| grant.token).filter(|_| rng.u8(..5) > 0);
    let token = token.unwrap_or_else(|| rng.u64(..=model.newest_token));
    let lease = rng.choice(model.leases.keys()).copied().unwrap_or(model.newest_lease);
    let waits = rng.u8(..5) > 0;
    match rng.u8(..100) {
        0..30 => {
            let (ttl_ms, wait_ms) = (time_ms(rng), if waits { time_ms(rng) } else { 0 });
            encode_op(protocol::ACQUIRE, &(name, holder, ttl_ms, wait_ms, priority, metadata))
        }
        30..38 => encode_op(protocol::RENEW, &(name, token, time_ms(rng))),
        38..50 => encode_op(protocol::RELEASE, &(name, token)),
        50..56 => encode_op(protocol::LEAVE, &(name, holder)),
        56..60 => encode_op(protocol::SET_METADATA, &(name, token, metadata)),
        60..61 => encode_op(protocol::CLOCK, &()),
        61..69 if model.leases.len() < LEASES_MAX => {
            encode_op(protocol::GRANT_LEASE, &(time_ms(rng), ""))
        }
        61..74 => encode_op(protocol::KEEP_ALIVE, &lease),
        74..77 => encode_op(protocol::REVOKE_LEASE, &lease),
        _ => {
            encode_op(protocol::ACQUIRE_IN_LEASE, &(name, holder, lease, waits, priority, metadata))
        }
    }
}

/// Returns a TTL or a time to wait: from less than one commit to more than an election.
fn time_ms(rng: &mut fastrand::Rng) -> u64 {
    let max = [30, 300, 1500][rng.usize(..3)];
    rng.u64(1..=max)
}
