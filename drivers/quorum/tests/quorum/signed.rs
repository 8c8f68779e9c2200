//! If the genesis requires signed frames, a proposer can neither forge nor modify a client's
//! frames.

use bytes::Bytes;
use quorate_certificate::{Genesis, Scheme};
use quorate_conformance::harness::batch_of;
use quorate_driver_api::DecodedBatch;
use quorate_replicator::{
    CallSignature, Durability, Frame, FrameId, Health, LogTime, NodeId, SessionId, ShardKey,
    Signer, Status, limits,
};

use crate::harness::{Harness, Validators as _};

const ALL: [u64; 5] = [1, 2, 3, 4, 5];

fn shard(name: &str) -> ShardKey {
    ShardKey::new("org", name).unwrap()
}

fn harness() -> Harness {
    Harness::with(Genesis::with_signed_frames)
}

fn signer(harness: &Harness) -> Signer {
    harness.inspector(1).signer(1).unwrap().expect("frames have to be signed")
}

fn frame(session: SessionId, serial: u64, payload: &'static str) -> Frame {
    Frame { settled: 1, ..Frame::new(FrameId { session, serial }, shard("ns"), payload) }
}

/// Returns a signed call of three frames, followed by a one-frame call of another session.
fn call(harness: &Harness) -> Vec<Frame> {
    let (one, other) = (signer(harness), signer(harness));
    let mut call: Vec<_> =
        (1..=3).zip(["a", "b", "c"]).map(|(it, text)| frame(one.session(), it, text)).collect();
    one.sign(&mut call).unwrap();
    let mut alone = frame(other.session(), 1, "d");
    other.sign(std::slice::from_mut(&mut alone)).unwrap();
    call.push(alone);
    call
}

fn signed(frames: &mut [Frame]) -> &mut CallSignature {
    frames[0].signed.as_mut().expect("it was signed")
}

/// Returns labelled ways in which a proposer could tamper with those two calls.
fn attempts(harness: &Harness) -> Vec<(&'static str, Vec<Frame>)> {
    let honest = call(harness);
    let forger = signer(harness);
    let foreign = Harness::with(|genesis| {
        let validators = genesis.validators().validators().to_vec();
        let (model, scheme) = (genesis.fault_model(), Scheme::Ed25519);
        Genesis::new([8; 16], model, scheme, 500, validators).unwrap().with_signed_frames()
    });
    let with = |change: &dyn Fn(&mut Vec<Frame>)| {
        let mut frames = honest.clone();
        change(&mut frames);
        frames
    };
    let session = honest[0].id.session;
    vec![
        ("a frame with no signature", with(&|it| it.push(frame(session, 4, "made up")))),
        (
            "a frame signed with the wrong key",
            with(&|it| {
                let mut made_up = [frame(session, 4, "made up")];
                forger.sign(&mut made_up).unwrap();
                it.extend(made_up);
            }),
        ),
        (
            "a frame in another one's call",
            with(&|it| {
                it.insert(3, frame(session, 4, "made up"));
                signed(it).frames = 4;
            }),
        ),
        ("another payload", with(&|it| it[3].payload = Bytes::from_static(b"other"))),
        ("another serial", with(&|it| it[3].id.serial = 2)),
        ("another session", with(&|it| it[3].id.session = session)),
        ("another shard", with(&|it| it[1].shard = shard("other"))),
        ("another settled serial", with(&|it| it[2].settled = 3)),
        ("another expiry", with(&|it| it[0].valid_until = Some(LogTime::ZERO))),
        ("the end of a call that is cut off", with(&|it| drop(it.remove(2)))),
        (
            "a truncated call with a matching frame count",
            with(&|it| {
                it.remove(2);
                signed(it).frames = 2;
            }),
        ),
        (
            "a call that is split",
            with(&|it| {
                let mut rest = signed(it).clone();
                (signed(it).frames, rest.frames) = (1, 2);
                it[1].signed = Some(Box::new(rest));
            }),
        ),
        (
            "the beginning of a call that is left out",
            with(&|it| {
                let head = it.remove(0).signed;
                it[0].signed = head;
                signed(it).frames = 2;
            }),
        ),
        (
            "a call in another order",
            with(&|it| {
                it.swap(1, 2);
            }),
        ),
        ("another frame within a call", with(&|it| it.swap(2, 3))),
        (
            "a frame twice in its call",
            with(&|it| {
                it[2] = it[1].clone();
            }),
        ),
        ("no signatures", with(&|it| it.iter_mut().for_each(|frame| frame.signed = None))),
        ("a call of another cluster", call(&foreign)),
    ]
}

#[test]
fn honest_validators_reject_forged_frames() {
    let asked = harness();
    for (what, frames) in attempts(&asked) {
        let batch = batch_of(&frames);
        assert!(DecodedBatch::decode(&batch).is_ok(), "{what}: it can be read");
        // Use a new cluster each time, because an attempt makes the validators suspect the
        // proposer.
        let mut harness = harness();
        assert!(
            !harness.inspector(2).admits_batch(&batch),
            "{what}: the batch must not be admitted"
        );
        harness.forge(batch.clone());
        let honest = batch_of(&call(&harness));
        assert!(harness.inspector(2).admits_batch(&honest), "{what}");
        harness.offer_batch(honest);
        harness.settle(&ALL);
        assert_eq!(harness.delivered(&batch), 0, "{what}");
        harness.audit(1);
    }
}

/// Control: without signed frames the same batches are decided, so only the signatures stop them.
#[test]
fn forged_frames_are_decided_if_signatures_are_not_required() {
    let asked = harness();
    for (what, frames) in attempts(&asked) {
        let batch = batch_of(&frames);
        let mut harness = Harness::new(Scheme::Ed25519);
        assert!(harness.inspector(1).signer(1).unwrap().is_none());
        assert!(harness.inspector(2).admits_batch(&batch), "{what}");
        harness.forge(batch.clone());
        harness.offer();
        harness.settle(&ALL);
        assert_eq!(harness.delivered(&batch), ALL.len(), "{what}");
    }
}

#[test]
fn admission_error_explains_signature_problem() {
    let harness = harness();
    let inspector = harness.inspector(1);
    let session = SessionId::new([1; 16]);
    let problem = inspector.admits(&[frame(session, 1, "x")]).unwrap_err();
    assert!(problem.contains("not signed") && problem.contains("Session"), "{problem}");
    let mut call = call(&harness);
    assert_eq!(inspector.admits(&call), Ok(()));
    call[3].settled = 0;
    let problem = inspector.admits(&call).unwrap_err();
    assert!(problem.contains("is invalid"), "{problem}");
}

#[test]
fn signed_session_opening_has_expiry() {
    let harness = harness();
    let status = Status::new(NodeId::new(1), "quorum", Durability::Memory, Health::Ready);
    let open = signer(&harness).open_session(&shard("ns"), &status).unwrap();
    assert_eq!(open.valid_until, Some(LogTime::from_ms(limits::SESSION_IDLE_MS / 2)));
    assert_eq!(harness.inspector(1).admits(&[open]), Ok(()));
}
