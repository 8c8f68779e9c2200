//! Sessions sign each attempt, retry an expired opening, and close in every group.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use quorate_conformance::fake::{FakeReplicator, Script};
use quorate_replicator::limits::{self, SESSION_IDLE_MS};
use quorate_replicator::*;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Records proposals and returns scripted results.
#[derive(Debug, Default)]
struct Group(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The actual log time. The next field is the log time in the node's status.
    now: u64,
    reported_now: u64,
    sessions: u8,
    /// The number of groups beyond the first. The next field counts groups that only the status
    /// lists.
    more_groups: u32,
    phantom_groups: u32,
    /// Results for closing frames, popped from the end. Once empty, all are accepted.
    ends: Vec<Result<Decision, ProposeError>>,
    /// Results for mutations, popped from the end. Once empty, all are accepted.
    answers: Vec<Result<Decision, ProposeError>>,
    proposed: Vec<Frame>,
}

impl Group {
    fn with<T>(&self, act: impl FnOnce(&mut State) -> T) -> T {
        act(&mut self.0.lock().unwrap())
    }
}

fn accept() -> Result<Decision, ProposeError> {
    let position = Position::origin(GroupId::new(0));
    Ok(Decision::Accept(Commit { position, reply: Reply::Known(Bytes::new()), proof: None }))
}

/// Returns a fake signature that lists the signed fields.
fn signature(frames: &[&Frame]) -> Bytes {
    format!("{:?}", frames.iter().map(|it| (it.id, it.settled)).collect::<Vec<_>>()).into()
}

#[async_trait]
impl Script for Group {
    async fn propose(&self, frame: Frame, _: Duration) -> Result<Decision, ProposeError> {
        self.with(|state| {
            state.proposed.push(frame.clone());
            // A decision updates the reported log time.
            state.reported_now = state.now;
            match frame.role() {
                FrameRole::OpenSession if frame.valid_until < Some(LogTime::from_ms(state.now)) => {
                    Ok(Decision::Reject(Rejection::Expired))
                }
                FrameRole::Mutation => state.answers.pop().unwrap_or_else(accept),
                FrameRole::CloseSession => state.ends.pop().unwrap_or_else(accept),
                FrameRole::OpenSession => accept(),
            }
        })
    }

    fn group(&self, shard: &ShardKey) -> GroupId {
        GroupId::of(shard, 1 + self.with(|state| state.more_groups))
    }

    fn status(&self) -> Status {
        let mut status = Status::new(NodeId::new(1), "scripted", Durability::Memory, Health::Ready);
        let (reported_now, more) =
            self.with(|state| (state.reported_now, state.more_groups + state.phantom_groups));
        for group in 0..=more {
            let mut group = GroupStatus::new(GroupId::new(group), Role::Leader);
            group.log_time = LogTime::from_ms(reported_now);
            status.groups.push(group);
        }
        status
    }

    fn signer(&self) -> std::io::Result<Option<Signer>> {
        let number = self.with(|state| {
            state.sessions += 1;
            state.sessions
        });
        Ok(Some(Signer::new(SessionId::new([number; 16]), 1, move |_, frames| {
            let count = u32::try_from(frames.len()).unwrap();
            let key = Bytes::copy_from_slice(&[number; 16]);
            Ok(CallSignature { frames: count, key, signature: signature(frames) })
        })))
    }
}

fn shard() -> ShardKey {
    ShardKey::new("org", "ns").unwrap()
}

/// Asserts that each frame is signed, in its final form, by its session's key.
fn assert_all_signed(proposed: &[Frame]) {
    for frame in proposed {
        let signed = frame.signed.as_ref().expect("it is signed");
        assert_eq!((signed.frames, &signed.key[..]), (1, &frame.id.session.as_bytes()[..]));
        assert_eq!(signed.signature, signature(&[frame]), "{}", frame.id);
    }
}

#[tokio::test]
async fn each_attempt_is_signed_with_the_key_of_its_session() {
    let group = FakeReplicator::new(Group::default());
    let session = Session::new(Arc::clone(&group) as _).unwrap();
    let first = session.id();
    // A frame with an unknown outcome keeps its id, even after the session's id changes.
    group.with(|state| state.answers = vec![Ok(Decision::Timeout)]);
    let unknown = session.propose(&shard(), "a", TIMEOUT).await.unwrap_err();
    let SessionError::Unknown { attempt, .. } = unknown else { panic!("{unknown}") };
    session.close(TIMEOUT).await.unwrap();
    session.propose(&shard(), "b", TIMEOUT).await.unwrap();
    assert_ne!(session.id(), first);
    session.resume(*attempt, TIMEOUT).await.unwrap();
    session.propose(&shard(), "c", TIMEOUT).await.unwrap();
    // The group has ended the session, so the next session uses a new key.
    group.with(|state| state.answers = vec![accept(), Err(ProposeError::SessionEnded)]);
    session.propose(&shard(), "d", TIMEOUT).await.unwrap();
    let proposed = group.with(|state| std::mem::take(&mut state.proposed));
    assert_all_signed(&proposed);
    let ids: Vec<_> = proposed.iter().map(|it| it.id.to_string()).collect();
    let expected = [
        (1, "open"),
        (1, "1"),
        (1, "close"),
        (2, "open"),
        (2, "1"),
        (1, "1"),
        (2, "2"),
        (2, "3"),
        (3, "open"),
        (3, "1"),
    ];
    let name = |number| SessionId::new([number; 16]);
    assert_eq!(ids, expected.map(|(number, what)| format!("{}#{what}", name(number))));
}

#[tokio::test]
async fn expired_opening_is_retried_with_the_new_log_time() {
    let group = FakeReplicator::new(Group::default());
    group.with(|state| state.now = 10 * SESSION_IDLE_MS);
    let session = Session::new(Arc::clone(&group) as _).unwrap();
    session.propose(&shard(), "a", TIMEOUT).await.unwrap();
    let proposed = group.with(|state| std::mem::take(&mut state.proposed));
    assert_all_signed(&proposed);
    let until: Vec<_> = proposed.iter().map(|it| it.valid_until.map(LogTime::as_ms)).collect();
    let half = SESSION_IDLE_MS / 2;
    assert_eq!(until, [Some(half), Some(10 * SESSION_IDLE_MS + half), None]);
}

#[tokio::test]
async fn a_session_is_closed_in_each_group_in_which_it_was_used() {
    let group = FakeReplicator::new(Group::default());
    group.with(|state| state.more_groups = 3);
    let session = Session::new(Arc::clone(&group) as _).unwrap();
    assert_eq!(session.close(TIMEOUT).await, Ok(()), "it was used nowhere");
    let used = &group.shard_of_each_group()[1..];
    for shard in used {
        session.propose(shard, "a", TIMEOUT).await.unwrap();
    }
    let id = session.id();
    group.with(|state| state.proposed.clear());
    session.close(TIMEOUT).await.unwrap();
    let closes = group.with(|state| std::mem::take(&mut state.proposed));
    assert_all_signed(&closes);
    assert!(closes.iter().all(|it| it.id == Frame::close_session(id, shard()).id), "{closes:?}");
    let groups = |shards: Vec<&ShardKey>| {
        shards.into_iter().map(|shard| group.group(shard)).collect::<BTreeSet<_>>()
    };
    let closed = groups(closes.iter().map(|it| &it.shard).collect());
    assert_eq!((closes.len(), closed), (3, groups(used.iter().collect())));

    // A group that has already ended the session neither blocks the others nor hides their errors.
    for (ends, closed) in [
        (vec![Err(ProposeError::SessionEnded)], Ok(())),
        (vec![Ok(Decision::Timeout)], Err(SessionCloseError::Timeout)),
        (
            vec![Ok(Decision::Timeout), Err(ProposeError::SessionEnded)],
            Err(SessionCloseError::Timeout),
        ),
    ] {
        for shard in used {
            session.propose(shard, "b", TIMEOUT).await.unwrap();
        }
        group.with(|state| (state.ends, state.proposed) = (ends, Vec::new()));
        assert_eq!(session.close(TIMEOUT).await, closed);
        assert_eq!(group.with(|state| state.proposed.len()), used.len());
    }
}

/// A remote node may report groups that do not exist.
#[test]
fn search_for_a_group_without_shards_terminates() {
    let group = FakeReplicator::new(Group::default());
    group.with(|state| state.phantom_groups = 2);
    assert_eq!(group.shard_of_each_group().len(), 1);
    // The search also succeeds with the maximum number of groups.
    group.with(|state| (state.more_groups, state.phantom_groups) = (limits::GROUPS_MAX - 1, 0));
    assert_eq!(group.shard_of_each_group().len(), limits::GROUPS_MAX as usize);
}

/// Otherwise a leaderless group would prevent settling in all groups until their tables are full.
#[tokio::test]
async fn open_attempt_does_not_block_settling_in_other_groups() {
    let group = FakeReplicator::new(Group::default());
    group.with(|state| state.more_groups = 1);
    let session = Session::new(Arc::clone(&group) as _).unwrap();
    let shards = group.shard_of_each_group();
    let open = session.begin(&shards[1], "a", None);
    for _ in 0..2 {
        session.propose(&shards[0], "b", TIMEOUT).await.unwrap();
    }
    session.propose(&shards[1], "c", TIMEOUT).await.unwrap();
    drop(open);
    session.propose(&shards[1], "d", TIMEOUT).await.unwrap();
    let proposed = group.with(|state| std::mem::take(&mut state.proposed));
    let mutations = proposed.iter().filter(|it| it.role() == FrameRole::Mutation);
    let settled: Vec<_> = mutations.map(|it| (it.id.serial, it.settled)).collect();
    assert_eq!(settled, [(2, 2), (3, 3), (4, 1), (5, 5)]);
}

#[tokio::test]
async fn kept_clone_of_a_decided_attempt_can_be_evicted() {
    let session = Session::new(FakeReplicator::new(Group::default())).unwrap();
    let shard = shard();
    let mut kept = Vec::new();
    for _ in 0..64 {
        let attempt = session.begin(&shard, "a", None);
        session.resume(attempt.clone(), TIMEOUT).await.unwrap();
        kept.push(attempt);
        (1..limits::SESSION_UNSETTLED_MAX).for_each(|_| drop(session.begin(&shard, "b", None)));
    }
    let next = session.begin(&shard, "c", None);
    assert_eq!(next.frame().id.session, kept[0].frame().id.session);
}

#[tokio::test]
async fn error_does_not_suggest_resuming_after_the_session_ended() {
    let group = FakeReplicator::new(Group::default());
    let session = Session::new(Arc::clone(&group) as _).unwrap();
    let unknown = async |answers| {
        group.with(|state| state.answers = answers);
        let error = session.propose(&shard(), "a", TIMEOUT).await.unwrap_err();
        let text = error.to_string();
        let SessionError::Unknown { attempt, .. } = error else { panic!("{error}") };
        (text, attempt)
    };
    let (text, attempt) = unknown(vec![Ok(Decision::Timeout)]).await;
    assert!(text.ends_with("resume the attempt to learn it"), "{text}");
    group.with(|state| state.answers = vec![Err(ProposeError::SessionEnded)]);
    let ended = session.resume(*attempt, TIMEOUT).await.unwrap_err().to_string();
    assert!(ended.starts_with("outcome unknown permanently: "), "{ended}");
    assert!(ended.ends_with("read the state to see whether it happened"), "{ended}");
}

#[tokio::test]
async fn maximum_timeout_does_not_overflow() {
    let session = Session::new(FakeReplicator::new(Group::default())).unwrap();
    session.propose(&shard(), "a", Duration::MAX).await.unwrap();
}
