//! Every error of the facade has a kind, and converts into `quorate::Error`.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use quorate::ErrorKind::{
    Closed, Conflict, Denied, Fault, Full, Invalid, OutcomeUnknown, ReplyLost, Unavailable,
};
use quorate::access::Denial;
use quorate::error::{AdminError, ProposeError, ReadError, Resource};
use quorate::events::{ExecuteError, SubscriptionError};
use quorate::frame::Moved;
use quorate::kv::{KvError, KvReadError, PutOptions};
use quorate::lock::LockError;
use quorate::moves::MoveError;
use quorate::shard::Refusal;
use quorate::{
    Config, Error, ErrorKind, GroupId, Node, Position, Rejection, SessionError, ShardKey,
    SubscribeError,
};

/// The sources whose public errors all reach the user.
const EXPORTED: [&str; 6] = [
    "src",
    "replicator/src",
    "shard/store/src",
    "shard/services/src",
    "client/src",
    "server/backup/src",
];

/// The sources of which the facade exports only the items that it names.
const PARTLY_EXPORTED: [&str; 3] =
    ["host/runtime/src", "transports/memory/src", "transports/quic/src"];

/// Public errors that only other crates of quorate get, and `Resource`, which is a part of one.
const INTERNAL: [&str; 10] = [
    "CodecError",
    "DatabaseError",
    "DecodeError",
    "EffectError",
    "EncodeError",
    "FieldCheckError",
    "ForeignFrame",
    "ImageError",
    "Panic",
    "Resource",
];

/// Returns the text of all Rust files under `path`, without white space.
fn source(path: &Path) -> String {
    match fs::read_dir(path) {
        Ok(entries) => entries.map(|entry| source(&entry.unwrap().path())).collect(),
        Err(_) if path.extension().is_some_and(|it| it == "rs") => {
            fs::read_to_string(path).unwrap().split_whitespace().collect()
        }
        Err(_) => String::new(),
    }
}

fn first_word(text: &str) -> &str {
    text.split(|it: char| !it.is_alphanumeric()).next().unwrap_or_default()
}

/// Returns the public types of `source` that derive or implement `std::error::Error`.
fn public_errors(source: &str) -> BTreeSet<&str> {
    let derived = source.split("#[derive(").filter_map(|rest| {
        let (traits, rest) = rest.split_once(")]")?;
        let item = ["pubenum", "pubstruct"].map(|it| rest.split_once(it));
        let (before, name) = item.into_iter().flatten().min_by_key(|(before, _)| before.len())?;
        let is_private = before.contains("enum") || before.contains("struct");
        (traits.contains("Error") && !is_private).then(|| first_word(name))
    });
    let implemented = source.split("error::Errorfor").skip(1).map(first_word).filter(|name| {
        ["pubenum", "pubstruct"].iter().any(|it| source.contains(&format!("{it}{name}")))
    });
    derived.chain(implemented).collect()
}

#[test]
fn every_public_error_converts_into_the_common_one() {
    let read = |path| source(&Path::new(env!("CARGO_MANIFEST_DIR")).join(path));
    let facade = read("src");
    let exports: Vec<_> =
        facade.split("pubuse").skip(1).filter_map(|it| it.split(';').next()).collect();
    let exempt = INTERNAL.into_iter().chain(["Error"]).map(str::to_owned);
    let (mut checked, mut missing) = (BTreeSet::from_iter(exempt), vec![]);
    for path in EXPORTED.into_iter().chain(PARTLY_EXPORTED) {
        let source = read(path);
        for name in public_errors(&source) {
            let is_exported = EXPORTED.contains(&path)
                || exports.iter().any(|it| it.split([',', '{', '}', ':']).any(|it| it == name));
            let forms = [format!("into_error!({name})"), format!("into_error!({name},")];
            let converts = forms.iter().any(|it| source.contains(it))
                || source.contains(&format!("From<{name}<E>>forError"));
            if is_exported && checked.insert(name.to_owned()) && !converts {
                missing.push(format!("{name} in {path}"));
            }
        }
    }
    for name in ["KvError", "BadLine", "SwitchError", "ExecuteError", "BackupIdError"] {
        assert!(checked.contains(name), "the search has missed {name}: {checked:?}");
    }
    assert!(missing.is_empty(), "add `kind()` and `into_error!` to {missing:?}");
}

#[track_caller]
fn assert_kind(error: impl Into<Error>, kind: ErrorKind) {
    let error = error.into();
    assert_eq!(error.kind(), kind, "{error}");
}

#[test]
fn denial_has_one_kind_in_every_error_that_carries_it() {
    for (text, kind) in [
        ("access denied: ann has no right", Denied),
        ("rate limit exceeded: ann; retry in 5 ms", Unavailable),
        ("size limit exceeded: acme/orders", Full),
        ("unsafe policy change: no admin is left", Invalid),
    ] {
        let denial = Denial::from_reason(text).unwrap();
        let refusal = Refusal::from(denial.clone());
        assert_kind(denial, kind);
        assert_kind(KvReadError::Refused(refusal.clone()), kind);
        assert_kind(LockError::from(KvError::Refused(refusal)), kind);
        let invalid = ProposeError::Invalid { reason: text.into() };
        assert_kind(KvError::from(SessionError::Propose(invalid)), kind);
        assert_kind(SessionError::Rejected(Rejection::Refused { reason: text.into() }), kind);
        assert_kind(ReadError::Unreachable { problem: text.into() }, kind);
        assert_kind(SubscribeError::Unreachable { problem: text.into() }, kind);
        assert_kind(AdminError::Refused { reason: text.into() }, kind);
    }
}

#[test]
fn proposal_has_an_unknown_outcome_exactly_if_it_may_commit() {
    let faulted = |submitted| ProposeError::Faulted { cause: "disk".into(), submitted };
    for (error, kind) in [
        (ProposeError::Overloaded { resource: Resource::Frames, limit: 1 }, Unavailable),
        (ProposeError::NotLeader { leader: None }, Unavailable),
        (ProposeError::Unreachable { problem: "down".into() }, Unavailable),
        (ProposeError::StorageFull, Full),
        (ProposeError::TooLarge { what: "payload".into(), size: 2, limit: 1 }, Invalid),
        (ProposeError::Invalid { reason: "no access denied: here".into() }, Invalid),
        (ProposeError::SessionEnded, Closed),
        (ProposeError::Closed { submitted: false }, Closed),
        (ProposeError::Closed { submitted: true }, OutcomeUnknown),
        (faulted(false), Fault),
        (faulted(true), OutcomeUnknown),
    ] {
        assert_eq!(error.may_commit(), kind == OutcomeUnknown, "{error}");
        assert_kind(error, kind);
    }
}

#[test]
fn kinds_of_writes_reads_and_services_are_pinned() {
    let position = Position::origin(GroupId::new(0));
    let moved = Moved::to(GroupId::new(1)).to_string();
    let unreachable = || SessionError::Propose(ProposeError::NotLeader { leader: None });
    assert_kind(KvError::CompareFailed { revision: 2, actual: 1 }, Conflict);
    assert_kind(KvError::ReplyForgotten { position }, ReplyLost);
    assert_kind(SessionError::Propose(ProposeError::SessionEnded), Unavailable);
    assert_kind(Rejection::Expired, Unavailable);
    assert_kind(Rejection::IdReused, Invalid);
    assert_kind(Rejection::Refused { reason: moved }, Unavailable);
    assert_kind(Refusal::StateFull { limit: 1 }, Full);
    assert_kind(Refusal::KeyEmpty, Invalid);
    assert_kind(Refusal::BatchRepliesTooLarge { limit: 1 }, Unavailable);
    assert_kind(Refusal::Other { code: 1000, detail: "access denied: forged".into() }, Conflict);
    assert_kind(ReadError::Timeout, Unavailable);
    assert_kind(ReadError::NotJoined { problem: "waiting".into() }, Unavailable);
    assert_kind(ReadError::Forgotten, OutcomeUnknown);
    assert_kind(ReadError::Faulted { cause: "disk".into() }, Fault);
    assert_kind(AdminError::Unfinished { reason: "copying".into() }, OutcomeUnknown);
    assert_kind(LockError::Held { by: "ann".into(), left: Duration::ZERO }, Conflict);
    assert_kind(LockError::RefusedLater(KvError::Refused(Refusal::KeyEmpty)), OutcomeUnknown);
    assert_kind(MoveError::Step(unreachable().into()), OutcomeUnknown);
    assert_kind(ExecuteError::Rejected("overdrawn"), Conflict);
    assert_kind(ShardKey::new("", "").unwrap_err(), Invalid);
    assert_kind(io::Error::from(io::ErrorKind::StorageFull), Full);
    assert_kind(io::Error::other("unknown"), Fault);
}

#[test]
fn subscription_retries_a_rate_limit_but_not_a_missing_right() {
    let denied = |text| KvError::Refused(Denial::from_reason(text).unwrap().into());
    assert!(SubscriptionError::Group(denied("rate limit exceeded: ann")).is_transient());
    assert!(!SubscriptionError::Group(denied("access denied: ann")).is_transient());
    assert!(SubscriptionError::Read(ReadError::Timeout.into()).is_transient());
    assert!(!SubscriptionError::Read(ReadError::Closed.into()).is_transient());
}

#[tokio::test]
async fn question_mark_keeps_the_message_and_the_original_error() {
    async fn write_after_close() -> Result<(), Error> {
        let node = Node::open(Config::in_memory()).await?;
        let orders = ShardKey::new("acme", "orders")?;
        node.kv().put(&orders, b"a", b"1", PutOptions::default()).await?;
        node.close().await?;
        node.kv().put(&orders, b"a", b"2", PutOptions::default()).await?;
        Ok(())
    }
    let error = write_after_close().await.unwrap_err();
    assert_eq!(format!("{error:?}"), "Closed: the node is closed");
    assert!(!error.downcast_ref::<KvError>().unwrap().may_commit());
}
