//! Verifies the proofs of accepted frames against the genesis validators and their successors.
//!
//! ```text
//!   proposed frame == frame in the proof --path--> header <--signed-- a quorum of validators
//! ```
//!
//! A proof shows that a frame was decided at its position. Replies and reads have no proof,
//! but can be [confirmed](crate::confirm).

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_certificate::{
    BodyKind, CallFrame, CallKey, Decided, DecidedFrame, FrameProof, Genesis, Header, HistoryError,
    ProvenFrame, Tip, ValidatorHistory,
};
use quorate_replicator::{
    CallSignature, Commit, DecidedBatch, Decision, Frame, FrameRole, GroupId, LogTime, NodeId,
    Proof, ReadError, SessionId, Signer,
};
use quorate_shard::access::PrincipalKey;
use tokio::time::Instant;

use crate::heights::{ReportedHeight, VerifiedHeight};
use crate::link::Link;
use crate::proof_error::{ChangesError, InvalidProof};
use crate::protocol::{self, Request};

/// Why the proof of an accepted frame could not be verified.
#[derive(Debug)]
pub(crate) enum VerifyError {
    /// The proof is invalid: the node is malicious, or is behind this client.
    Invalid(Box<InvalidProof>),
    /// No usable proof exists, though the node may be honest: the log was trimmed, or the signers
    /// are no longer validators.
    Unproved,
}

impl From<InvalidProof> for VerifyError {
    fn from(problem: InvalidProof) -> Self {
        Self::Invalid(Box::new(problem))
    }
}

/// The validators of a cluster, as far as a client knows them.
#[derive(Debug)]
pub(crate) struct Trust {
    genesis: Genesis,
    /// One trusted validator change per group.
    known_changes: Vec<Tip>,
    groups: Mutex<BTreeMap<GroupId, Validators>>,
    /// The key that proves the name of this client.
    principal_key: Option<PrincipalKey>,
}

/// The validators of one group.
#[derive(Clone, Debug)]
struct Validators {
    history: ValidatorHistory,
    /// The batches that changed the validator set.
    changes: Vec<DecidedBatch>,
    /// The common prefix of the proofs of all frames that this set decides.
    proof: Bytes,
}

impl Trust {
    pub(crate) fn new(genesis: Genesis, known_changes: Vec<Tip>) -> Self {
        Self { genesis, known_changes, groups: Mutex::default(), principal_key: None }
    }

    pub(crate) fn with_principal_key(self, principal_key: Option<PrincipalKey>) -> Self {
        Self { principal_key, ..self }
    }

    /// Returns a signer with a new key, or `None` if the cluster does not require signed frames.
    pub(crate) fn signer(&self, groups: u32) -> io::Result<Option<Signer>> {
        if !self.genesis.signed_frames() {
            return Ok(None);
        }
        let key = CallKey::generate(&self.genesis).map_err(io::Error::other)?;
        signer(key, self.principal_key.clone(), groups).map(Some)
    }

    fn of<T>(&self, group: GroupId, look: impl FnOnce(&mut Validators) -> T) -> T {
        let mut groups = self.groups.lock();
        look(groups.entry(group).or_insert_with(|| Validators::new(&self.genesis, group)))
    }

    /// Returns the newest validators of `group`.
    pub(crate) fn validators(&self, group: GroupId) -> Vec<NodeId> {
        self.of(group, |Validators { history, .. }| {
            // The set in force at the greatest possible height is the newest one.
            history.at(u64::MAX).validators().iter().map(|it| NodeId::new(it.node)).collect()
        })
    }

    /// Returns whether an honest validator of `group` must be among `nodes`.
    pub(crate) fn includes_honest(&self, group: GroupId, nodes: &[NodeId]) -> bool {
        let (power, total) = self.power(group, nodes);
        self.genesis.fault_model().has_honest(power, total)
    }

    pub(crate) fn is_quorum(&self, group: GroupId, nodes: &[NodeId]) -> bool {
        let (power, total) = self.power(group, nodes);
        self.genesis.fault_model().is_quorum(power, total)
    }

    /// Returns the power of `nodes` among the newest validators, and the total power.
    fn power(&self, group: GroupId, nodes: &[NodeId]) -> (u64, u64) {
        self.of(group, |Validators { history, .. }| {
            let newest = history.at(u64::MAX);
            let validators = nodes.iter().filter_map(|node| newest.get(node.number()));
            (validators.map(|validator| validator.power).sum(), newest.total_power())
        })
    }

    /// Returns whether each group's validator changes are proved up to the one in `known_changes`.
    pub(crate) fn has_known_changes(&self) -> bool {
        let mut known = (0..).map(GroupId::new).zip(&self.known_changes);
        known.all(|(group, known)| self.of(group, |it| it.history.changed()) >= known.height)
    }

    /// Fetches the known validator changes that are still missing, and the new ones of `group`.
    pub(crate) async fn catch_up(
        &self,
        group: GroupId,
        link: &Link,
        within: Duration,
    ) -> Result<(), ChangesError> {
        if !self.has_known_changes() {
            self.knows_changes(link, within).await?;
        }
        self.learn(group, link, within).await.map(drop)
    }

    /// Verifies that `frame` was decided at the position in `commit`, and stores the full proof in
    /// `commit`. May fetch validator changes over `link`.
    ///
    /// # Errors
    ///
    /// Fails if the proof is invalid or no longer usable.
    pub(crate) async fn verify(
        &self,
        frame: &Frame,
        commit: &mut Commit,
        path: &Bytes,
        link: &Link,
        within: Duration,
    ) -> Result<(), VerifyError> {
        let position = commit.position;
        let proof =
            FrameProof::decode_with(path, &frame.payload).map_err(InvalidProof::Malformed)?;
        let reported = link.calls.heights().get(position.group, position.index);
        let reported = reported.ok_or(InvalidProof::NoHeader)?;
        let verified = reported
            .verified
            .get_or_try_init(|| self.verify_height(&reported, link, within))
            .await?;
        let proven = proof.verify(&verified.header.body).map_err(InvalidProof::Malformed)?;
        if proven.slot != position.slot || !is_match(frame, &proven) {
            return Err(InvalidProof::OtherFrame.into());
        }
        let [validators, height] = verified.pieces.clone();
        commit.proof = Some(Proof::of([validators, height, proof.encode().into()]));
        Ok(())
    }

    /// Verifies that the validators decided a height.
    async fn verify_height(
        &self,
        reported: &ReportedHeight,
        link: &Link,
        within: Duration,
    ) -> Result<VerifiedHeight, VerifyError> {
        let group = reported.height.group;
        let verified = self.of(group, |it| it.verify_height(reported));
        let Err(VerifyError::Invalid(problem)) = verified else { return verified };
        // The validator set may have changed.
        match self.learn(group, link, within).await {
            Ok(true) => self.of(group, |it| it.verify_height(reported)),
            Ok(false) => Err(VerifyError::Invalid(problem)),
            Err(cause) => {
                Err(InvalidProof::ChangesUnknown { problem, cause: Box::new(cause) }.into())
            }
        }
    }

    /// Checks that the node of `link` can prove the validator change that the setting
    /// `known_changes` lists for each group.
    ///
    /// # Errors
    ///
    /// Names the first change that the node does not prove.
    pub(crate) async fn knows_changes(
        &self,
        link: &Link,
        within: Duration,
    ) -> Result<(), ChangesError> {
        for (group, known) in (0..).map(GroupId::new).zip(&self.known_changes) {
            self.learn(group, link, within).await?;
            // `changed` is the height (batch index) of the last change that the client has
            // verified.
            if self.of(group, |it| it.history.changed()) < known.height {
                return Err(ChangesError::Missing { node: link.node, group, known: *known });
            }
        }
        Ok(())
    }

    /// Fetches the validator changes that follow the last verified one, verifies them, and updates
    /// the validators of `group`. Returns whether there were any.
    async fn learn(
        &self,
        group: GroupId,
        link: &Link,
        within: Duration,
    ) -> Result<bool, ChangesError> {
        let after = self.of(group, |it| it.history.changed());
        let deadline = Instant::now() + within;
        let answer = link.pages.ask(&Request::MemberBatches { group, after }, deadline).await;
        let answer = answer.map_err(|_| ChangesError::NoAnswer)?;
        let changes: Result<Vec<DecidedBatch>, ReadError> = protocol::decode(&answer)?;
        let changes = changes?;
        if changes.is_empty() {
            return Ok(false);
        }
        // The new changes must not contradict the one that the configuration lists.
        let known = self.known_changes.get(group.number() as usize);
        self.of(group, |validators| {
            *validators = validators.after(&self.genesis, changes, known)?;
            Ok(true)
        })
    }
}

impl Validators {
    fn new(genesis: &Genesis, group: GroupId) -> Self {
        let history = ValidatorHistory::new(genesis, group.number());
        let proof = DecidedFrame::encode_validators(genesis, group.number(), [].into_iter());
        Self { history, changes: Vec::new(), proof: proof.into() }
    }

    fn verify_height(&self, reported: &ReportedHeight) -> Result<VerifiedHeight, VerifyError> {
        let (head, proof) = (&reported.height.head, &reported.height.proof);
        let header = self.history.verify_recent(head, proof).map_err(|error| match error {
            HistoryError::Left { .. } => VerifyError::Unproved,
            error => InvalidProof::History(error).into(),
        })?;
        let (height, kind) = (header.height, header.kind);
        if height != reported.height.index {
            let expected = reported.height.index;
            return Err(InvalidProof::OtherHeight { expected, found: height }.into());
        }
        if kind != BodyKind::Frames {
            return Err(InvalidProof::NoFrames { height, kind }.into());
        }
        Ok(VerifiedHeight::new(header, self.proof.clone(), &reported.height))
    }

    /// Returns the validators after `changes`, verifying each change against the previous set.
    ///
    /// If the changes reach the height of `known`, they must include it.
    fn after(
        &self,
        genesis: &Genesis,
        changes: Vec<DecidedBatch>,
        known: Option<&Tip>,
    ) -> Result<Self, ChangesError> {
        let mut next = self.clone();
        for change in changes {
            let header = Header::decode(&change.head)?;
            // A concurrent call may have applied this change already.
            let before = next.history.changed();
            if header.height <= before {
                continue;
            }
            if let Some(known) = known
                && (before + 1..=header.height).contains(&known.height)
                && (header.height, header.id()) != (known.height, known.id)
            {
                return Err(ChangesError::Conflict { known: *known });
            }
            next.history.push(decided(&change))?;
            next.changes.push(change);
        }
        let (group, changes) = (next.history.group(), next.changes.iter().map(decided));
        next.proof = DecidedFrame::encode_validators(genesis, group, changes).into();
        Ok(next)
    }
}

/// Creates the signer with which a session signs its calls, in a cluster of `groups` groups.
///
/// `key` belongs to this session, and determines its id. `principal_key`, if given, also proves the
/// client's name in the access rules.
fn signer(key: CallKey, principal_key: Option<PrincipalKey>, groups: u32) -> io::Result<Signer> {
    let (session, key) = (SessionId::new(key.session()), Arc::new(key));
    let (bytes, template, principal) = (key.to_bytes(), Arc::clone(&key), principal_key.clone());
    let sign = move |group: GroupId, frames: &[&Frame]| {
        let calls = frames.iter().map(|frame| call_frame(frame));
        let signature = key.sign(group.number(), calls).map_err(io::Error::other)?;
        Ok(CallSignature {
            frames: u32::try_from(frames.len()).map_err(io::Error::other)?,
            key: Bytes::copy_from_slice(key.public().as_bytes()),
            signature: Bytes::copy_from_slice(signature.as_bytes()),
        })
    };
    // To resume a saved session, rebuild its signer from the saved private key. `template` only
    // supplies the cluster for which that key signs.
    let plain = Signer::new(session, groups, sign).resumable(bytes, move |bytes| {
        signer(template.with_bytes(bytes).map_err(io::Error::other)?, principal.clone(), groups)
    });
    match principal_key {
        Some(key) => key.attach(plain),
        None => Ok(plain),
    }
}

fn call_frame(frame: &Frame) -> CallFrame<'_> {
    CallFrame {
        session: frame.id.session.as_bytes(),
        serial: frame.id.serial,
        settled: frame.settled,
        shard: frame.shard.as_str(),
        payload: &frame.payload,
        valid_until_ms: frame.valid_until.map(LogTime::as_ms),
    }
}

/// Returns whether the proven frame is the proposed one.
fn is_match(frame: &Frame, proven: &ProvenFrame) -> bool {
    let has_id = proven.session == frame.id.session.bytes() && proven.serial == frame.id.serial;
    let has_content = proven.shard == frame.shard.as_str()
        && proven.payload == frame.payload
        && proven.valid_until_ms == frame.valid_until.map(LogTime::as_ms);
    // Reopening a session through any shard of the group returns the position of the first opening.
    has_id && (has_content || frame.role() == FrameRole::OpenSession)
}

fn decided(batch: &DecidedBatch) -> Decided<'_> {
    Decided { header: &batch.head, body: &batch.body, certificate: &batch.proof }
}

/// The answer to a proposal: one decision per frame.
pub(crate) trait Decisions: Debug {
    /// The decisions, in the order of the frames.
    fn decisions(&mut self) -> &mut [Decision];

    fn has_timeout(&self) -> bool;
}

impl Decisions for Decision {
    fn decisions(&mut self) -> &mut [Decision] {
        std::slice::from_mut(self)
    }

    fn has_timeout(&self) -> bool {
        matches!(self, Self::Timeout)
    }
}

impl Decisions for Vec<Decision> {
    fn decisions(&mut self) -> &mut [Decision] {
        self
    }

    fn has_timeout(&self) -> bool {
        self.iter().any(Decision::has_timeout)
    }
}
