//! `quorate events follow` and `quorate events groups`.

use std::time::Duration;

use quorate::error::ReadError;
use quorate::events::{
    Batch, Consumer, Filter, Group, GroupOptions, Place, Start, SubscriptionError,
};
use quorate::kv::KvReadError;
use serde_json::json;
use tokio::sync::watch;

use super::arguments::{EventsFollowArgs, EventsGroupsArgs};
use super::calls::{Calls, REPEAT, problem};
use super::lines::{Lines, position};
use crate::exit::{Exit, Failure};
use crate::process::signals::{Caught, Signals};
use crate::terminal::output::{print_as, print_done, text_column};
use crate::terminal::stderr::eprint_line;

/// How long a node may hold a request while it has no events.
const WAIT: Duration = Duration::from_secs(5);

/// The pause after a node has refused to hold a request.
const OVERLOAD_PAUSE: Duration = Duration::from_millis(100);

/// How long a member may take to leave its group after a signal. A second signal ends it at once.
const LEAVE_WITHIN: Duration = Duration::from_secs(5);

/// The part of that time for which a member waits for a full pipe.
const PRINT_WITHIN: Duration = Duration::from_secs(1);

/// The result of a poll.
enum Polled {
    Batch(Batch),
    Lost,
    Overloaded,
}

pub(super) async fn follow(
    calls: &Calls<'_>,
    arguments: &EventsFollowArgs,
) -> Result<Exit, Failure> {
    let EventsFollowArgs { shard, after, new, limit, long, .. } = arguments;
    let mut filter = Filter::default().prefix(arguments.prefix.clone().unwrap_or_default());
    filter.stream.clone_from(&arguments.stream);
    filter.event_types.clone_from(&arguments.event_types);
    filter.label.clone_from(&arguments.label);
    let start = if *new { Start::Now } else { Start::After(after.unwrap_or_default()) };
    let mut follower = Follower { calls, is_long: *long, left: limit.unwrap_or(u64::MAX) };
    if let Some(group) = &arguments.group {
        let options = GroupOptions::default().filter(filter).start(start).lease(arguments.lease);
        let mut signal =
            Signals::terminating().map_err(Failure::service)?.terminate_after(LEAVE_WITHIN);
        let mut consumer = calls.write(calls.store.join(shard, group, options), REPEAT).await?;
        let result = follower.consume(&mut consumer, &mut signal).await;
        // Without a cluster, leaving would only wait once more. The lease ends in any case.
        if !matches!(&result, Err(Failure { exit: Exit::Service, .. })) {
            drop(calls.write(consumer.leave(), REPEAT).await);
        }
        if let Some(caught) = *signal.borrow() {
            caught.terminate();
        }
        return result;
    }
    let mut subscription = calls.read(false, calls.store.subscribe(shard, filter, start)).await?;
    while follower.left > 0 {
        let is_at_first_event = after.is_none() && subscription.position() == Place::default();
        match follower.poll(subscription.poll(follower.wait())).await? {
            Polled::Batch(batch) => {
                let has_more = batch.more;
                follower.print(batch).await?;
                if !has_more && !calls.is_remote() {
                    break;
                }
            }
            Polled::Lost if is_at_first_event => {
                eprint_line("warning: older events were trimmed, archived or deleted\n");
            }
            Polled::Lost => {
                return Err(problem(
                    "events that were not printed yet have been trimmed, archived or deleted, or a \
                     restore has undone printed ones; `quorate events read` prints what remains of \
                     a stream"
                        .into(),
                ));
            }
            Polled::Overloaded => {}
        }
    }
    Ok(Exit::Done)
}

struct Follower<'a> {
    calls: &'a Calls<'a>,
    is_long: bool,
    /// The number of events that may still be printed.
    left: u64,
}

impl Follower<'_> {
    async fn consume(
        &mut self,
        consumer: &mut Consumer,
        signal: &mut watch::Receiver<Option<Caught>>,
    ) -> Result<Exit, Failure> {
        while self.left > 0 {
            // A member that has crashed keeps its streams until its lease ends.
            let wait = if consumer.is_settled() { self.wait() } else { WAIT };
            let polled = tokio::select! {
                biased;
                _ = signal.wait_for(Option::is_some) => break,
                polled = self.poll(consumer.poll(wait)) => polled?,
            };
            match polled {
                Polled::Batch(batch) if !batch.events.is_empty() => {
                    let printed = tokio::select! {
                        biased;
                        printed = self.print(batch) => printed?,
                        // A reader that takes the events gets them committed.
                        _ = async {
                            let _ = signal.wait_for(Option::is_some).await;
                            tokio::time::sleep(PRINT_WITHIN).await;
                        } => break,
                    };
                    let advice = "the group may get the last events again";
                    self.calls.write(consumer.commit(printed), advice).await?;
                }
                Polled::Batch(batch) => {
                    if !batch.more && !self.calls.is_remote() && consumer.is_settled() {
                        break;
                    }
                }
                Polled::Lost => eprint_line(&format!("warning: {}\n", SubscriptionError::Lost)),
                Polled::Overloaded => {}
            }
        }
        Ok(Exit::Done)
    }

    fn wait(&self) -> Duration {
        if self.calls.is_remote() { WAIT } else { Duration::ZERO }
    }

    async fn poll(
        &self,
        poll: impl Future<Output = Result<Batch, SubscriptionError>>,
    ) -> Result<Polled, Failure> {
        let Calls { target, within, .. } = self.calls;
        match within.unless_majority_lost(target, WAIT, poll).await.map_err(Failure::service)? {
            Ok(batch) => Ok(Polled::Batch(batch)),
            Err(SubscriptionError::Lost) => Ok(Polled::Lost),
            Err(SubscriptionError::Read(KvReadError::Read(ReadError::Overloaded { .. }))) => {
                tokio::time::sleep(OVERLOAD_PAUSE).await;
                Ok(Polled::Overloaded)
            }
            Err(SubscriptionError::Read(error)) => Err(self.calls.read_failure(error)),
            Err(SubscriptionError::Group(error)) => Err(self.calls.write_failure(error, REPEAT)),
            Err(error) => Err(Failure::service(error)),
        }
    }

    /// Prints a batch within the limit. Returns the position after the printed events.
    ///
    /// Another thread writes, so that a full pipe does not keep a member from leaving its group.
    async fn print(&mut self, mut batch: Batch) -> Result<Place, Failure> {
        batch.events.truncate(self.left.try_into().unwrap_or(usize::MAX));
        self.left -= batch.events.len() as u64;
        let last = batch.events.last().filter(|_| self.left == 0);
        let printed = last.map_or(batch.next, |(_, event)| event.place());
        let mut lines = Lines::new(self.calls.output, self.is_long);
        let write = move || {
            batch.events.iter().try_for_each(|(stream, event)| lines.feed_event(stream, event))?;
            lines.flush()
        };
        tokio::task::spawn_blocking(write).await.map_err(Failure::service)??;
        Ok(printed)
    }
}

pub(super) async fn groups(
    calls: &Calls<'_>,
    arguments: &EventsGroupsArgs,
) -> Result<Exit, Failure> {
    let EventsGroupsArgs { shard, remove } = arguments;
    if let Some(group) = remove {
        if !calls.write(calls.store.remove_group(shard, group), REPEAT).await? {
            return Err(problem(format!("no consumer group {group:?} in {shard}")));
        }
        print_done(
            calls.output,
            || json!({ "removed": group }),
            || format!("removed {}", text_column(group)),
        );
        return Ok(Exit::Done);
    }
    for group in calls.read(false, calls.store.groups(shard, calls.options(false))).await? {
        let Group { name, filter, members, .. } = &group;
        let position = position(group.position);
        let Filter { stream, prefix, event_types, label, .. } = filter;
        let filter =
            json!({ "stream": stream, "prefix": prefix, "types": event_types, "label": label });
        let json =
            || json!({ "group": name, "members": members, "position": position, "filter": filter });
        print_as(calls.output, json, || format!("{}\t{members}\t{position}", text_column(name)))?;
    }
    Ok(Exit::Done)
}
