//! Lets a standalone gateway, which runs without a node, refuse the certificates that the cluster
//! has revoked.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate::ShardKey;
use quorate::kv::{Kv, ReadOptions};
use quorate_client::{LifeCycle, Stage};
use quorate_http::Guard;
use quorate_shard::READ_REVOCATIONS;
use tokio::sync::watch;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const POLL_TIMEOUT: Duration = Duration::from_secs(3);

/// Starts a task that polls the revocations until the returned `Guard` is dropped. The port serves
/// only while its list of revocations is recent.
pub(crate) fn follow(kv: Kv, name: String) -> Guard {
    let (life, all) = (LifeCycle::new(Stage::CatchingUp), watch::Sender::new(BTreeSet::new()));
    let guard = Guard { life: life.clone(), revocations: Some(all.subscribe()), identities: None };
    let (shard, mut known) = (ShardKey::new("quorate", "ready").expect("both names are valid"), 0);
    let mut has_warned = false;
    tokio::spawn(async move {
        while !all.is_closed() {
            let (asked, options) = ((&name, known), ReadOptions::default().within(POLL_TIMEOUT));
            let answer =
                kv.ask::<(u64, Vec<String>)>(&shard, READ_REVOCATIONS, &asked, options).await;
            let may_serve = answer.is_ok();
            match answer {
                Ok((version, _)) if version == known => has_warned = false,
                Ok((version, revoked)) => {
                    all.send_modify(|all| all.extend(revoked));
                    known = version;
                }
                Err(error) if !std::mem::replace(&mut has_warned, true) => {
                    tracing::warn!("cannot learn the revoked certificates: {error}");
                }
                Err(_) => {}
            }
            life.enter(if may_serve {
                Stage::Serving { awaits_vote: false }
            } else {
                Stage::CatchingUp
            });
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    });
    guard
}
