//! `quorate lock show` and `lock stats`.

use std::time::Duration;

use quorate::kv::KvReadError;
use quorate::lock::limits::PAGE_LOCKS_MAX;
use quorate::lock::{Durations, LockFilter, LockInfo, LockPage, WaiterInfo};
use quorate::{LogTime, ShardKey};
use quorate_http::json::{Lock, LockStatistics};
use serde_json::{Value, json};

use crate::cli::Output;
use crate::exit::{Exit, Failure};
use crate::locks::lock_args::{FilterArgs, LockShowArgs};
use crate::locks::lock_client::LockClient;
use crate::terminal::output::{escaped, json_with, print_as};

const PAGE: u32 = PAGE_LOCKS_MAX as u32;

/// The present log time, if it is known. Other log times mean little to a reader without it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Now(Option<LogTime>);

impl Now {
    /// Reads the log time, if the cluster can report it.
    pub(crate) async fn read(client: &LockClient<'_>, shard: &ShardKey) -> Self {
        Self(log_time(client, shard).await.ok())
    }

    /// Reads the log time if the locks show that all nodes know that operation.
    async fn for_locks(client: &LockClient<'_>, shard: &ShardKey, locks: &[LockInfo]) -> Self {
        let is_known = locks.iter().any(|info| info.since.is_some());
        if is_known { Self::read(client, shard).await } else { Self(None) }
    }

    fn ms_since(self, time: Option<LogTime>) -> Option<u64> {
        Some(self.0?.as_ms().saturating_sub(time?.as_ms()))
    }

    pub(crate) fn ms_until(self, time: LogTime) -> Option<u64> {
        Some(time.as_ms().saturating_sub(self.0?.as_ms()))
    }

    fn since(self, time: Option<LogTime>) -> String {
        match (self.ms_since(time), time) {
            (Some(ms), _) => format!("for {}", duration(ms)),
            (None, Some(time)) => format!("since log time {time}"),
            (None, None) => "for an unknown time".into(),
        }
    }

    pub(crate) fn until(self, time: LogTime) -> String {
        match self.ms_until(time) {
            Some(ms) => format!("in {}", duration(ms)),
            None => format!("at log time {time}"),
        }
    }
}

async fn log_time(client: &LockClient<'_>, shard: &ShardKey) -> Result<LogTime, Failure> {
    client.read(client.target.kv().log_time(shard, client.read_options())).await
}

/// Formats a duration, in whole seconds from ten on.
pub(crate) fn duration(ms: u64) -> String {
    let ms = if ms < 10_000 { ms } else { ms - ms % 1000 };
    humantime::format_duration(Duration::from_millis(ms)).to_string()
}

pub(crate) async fn show(
    client: &LockClient<'_>,
    LockShowArgs { shard, name, filter }: &LockShowArgs,
    output: Output,
) -> Result<Exit, Failure> {
    if let Some(name) = name {
        let found = client.read(client.locks.inspect(shard, name, client.read_options())).await?;
        let free = || Failure { exit: Exit::Problems, message: format!("{name} is free") };
        let info = found.ok_or_else(free)?;
        let now = Now::for_locks(client, shard, std::slice::from_ref(&info)).await;
        print_as(output, || lock_json(&info, now), || details(&info, now))?;
        return Ok(Exit::Done);
    }
    let filter = lock_filter(client, shard, filter).await?;
    let mut after: Option<String> = None;
    loop {
        let page = client.read(page(client, shard, &filter, after.as_deref())).await?;
        let now = Now::for_locks(client, shard, &page.locks).await;
        for info in &page.locks {
            print_as(output, || lock_json(info, now), || line(info, now))?;
        }
        after = page.next;
        if after.is_none() {
            return Ok(Exit::Done);
        }
    }
}

async fn lock_filter(
    client: &LockClient<'_>,
    shard: &ShardKey,
    arguments: &FilterArgs,
) -> Result<LockFilter, Failure> {
    let FilterArgs { prefix, holder, lease, metadata, contested, expires_before, expires_after } =
        arguments;
    let mut filter = LockFilter::default()
        .prefix(prefix.clone().unwrap_or_default())
        .metadata(metadata.clone().unwrap_or_default());
    (filter.holder, filter.lease, filter.contested) = (holder.clone(), *lease, *contested);
    if expires_before.is_some() || expires_after.is_some() {
        let now = log_time(client, shard).await?;
        let at = |time: Duration| now.plus_ms(u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
        filter.expires_before = expires_before.map(at);
        filter.expires_after = expires_after.map(at);
    }
    Ok(filter)
}

async fn page(
    client: &LockClient<'_>,
    shard: &ShardKey,
    filter: &LockFilter,
    after: Option<&str>,
) -> Result<LockPage, KvReadError> {
    client.locks.find(shard, filter, after, PAGE, client.read_options()).await
}

/// `since_ms` and `expires_ms` are the released names of the log times.
fn lock_json(info @ LockInfo { lock, since, waiters, .. }: &LockInfo, now: Now) -> Value {
    let waiter = |WaiterInfo { since, expires, .. }: &WaiterInfo| {
        json!({
            "since_ms": since.map(LogTime::as_ms), "expires_ms": expires.as_ms(),
            "waited_ms": now.ms_since(*since),
        })
    };
    let own = json!({
        "since_ms": since.map(LogTime::as_ms), "expires_ms": lock.expires.as_ms(),
        "held_ms": now.ms_since(*since), "left_ms": now.ms_until(lock.expires),
        "waiters": waiters.iter().map(waiter).collect::<Vec<_>>(),
    });
    json_with(Lock::from(info.clone()), own)
}

/// Scripts rely on the first three columns.
fn line(LockInfo { lock, since, waiters, .. }: &LockInfo, now: Now) -> String {
    let [name, metadata, holder] = [&lock.name, &lock.metadata, &lock.holder].map(escaped);
    let (token, held, expires) = (lock.token, now.since(*since), now.until(lock.expires));
    let waiting =
        if waiters.is_empty() { "".into() } else { format!("\t{} waiting", waiters.len()) };
    format!("{name}\t{token}\t{metadata}\t{holder}\theld {held}\texpires {expires}{waiting}")
}

fn details(LockInfo { lock, since, lease, waiters, .. }: &LockInfo, now: Now) -> String {
    let mut rows = vec![
        ("lock".into(), escaped(&lock.name)),
        ("holder".into(), escaped(&lock.holder)),
        ("token".into(), lock.token.to_string()),
        ("held".into(), now.since(*since)),
        ("expires".into(), now.until(lock.expires)),
    ];
    rows.extend(lease.map(|id| ("lease".into(), id.to_string())));
    if !lock.metadata.is_empty() {
        rows.push(("metadata".into(), escaped(&lock.metadata)));
    }
    for (place, WaiterInfo { waiter, since, lease, .. }) in (1..).zip(waiters) {
        let mut facts = vec![escaped(&waiter.holder), format!("priority {}", waiter.priority)];
        facts.push(format!("waiting {}", now.since(*since)));
        facts.extend(lease.map(|id| format!("lease {id}")));
        facts.extend((!waiter.metadata.is_empty()).then(|| escaped(&waiter.metadata)));
        rows.push((format!("waiter {place}"), facts.join(", ")));
    }
    let rows = rows.iter().map(|(name, value): &(String, String)| format!("{name:<12} {value}"));
    rows.collect::<Vec<_>>().join("\n")
}

pub(crate) async fn statistics(
    client: &LockClient<'_>,
    shard: &ShardKey,
    output: Output,
) -> Result<Exit, Failure> {
    let all = client.read(client.locks.statistics(shard, client.read_options())).await?;
    let times = |times: Durations| match times.mean() {
        Some(mean) => {
            format!(
                "mean {}, longest {}",
                duration(mean.as_millis() as u64),
                duration(times.max_ms)
            )
        }
        None => "none yet".into(),
    };
    let text = || {
        let lines = [
            format!(
                "locks        {} held, {} released, {} expired",
                all.held, all.released, all.expired
            ),
            format!(
                "waiters      {} waiting, {} granted, {} cancelled, {} expired",
                all.waiters, all.waiting.count, all.waiters_cancelled, all.waiters_expired
            ),
            format!("leases       {} alive, {} expired", all.leases, all.leases_expired),
            format!("holding time {}", times(all.holding)),
            format!("waiting time {}", times(all.waiting)),
        ];
        lines.join("\n")
    };
    print_as(output, || json!(LockStatistics::from(all.clone())), text)?;
    Ok(Exit::Done)
}
