//! Signing of proposals, for groups that require it. One signature covers a *run* of frames.
//!
//! ```text
//!   frames of a call:   1   2   3   4   5   6   7          in proposal order
//!                       \_ run 1 _/ \__ run 2 __/          the first frame carries the signature
//! ```
//!
//! 1. A run is decided whole and in order, or not at all. Its signature is valid for nothing else.
//! 2. The session id is derived from the signing key, so only the key's owner can use the session.

use std::{fmt, io};

use bytes::Bytes;

use crate::limits::{RUN_BYTES_MAX, RUN_FRAMES_MAX, SESSION_IDLE_MS};
use crate::{CallSignature, Frame, FrameRole, GroupId, LogTime, SessionId, ShardKey, Status};

/// Signs a run of frames of one group.
type Sign = dyn Fn(GroupId, &[&Frame]) -> io::Result<CallSignature> + Send + Sync;

/// Rewrites the payload of a mutation.
type Rewrite = dyn Fn(&[u8]) -> Bytes + Send + Sync;

/// Recreates a signer from its stored private key.
type Resume = dyn Fn(&[u8]) -> io::Result<Signer> + Send + Sync;

/// The signing key of one session, which numbers the frames of one writer.
///
/// A writer that restarts gets a new session, unless it has stored the [key](Self::key) and resumes
/// the old one.
pub struct Signer {
    session: SessionId,
    /// The number of groups over which namespaces are hashed, to find the group of a frame.
    groups: u32,
    sign: Box<Sign>,
    /// Changes a payload before it is signed, if set; see `with_payloads`.
    rewrite: Option<Box<Rewrite>>,
    /// The private key, and the function that recreates a signer from a stored key. `None` if the
    /// driver cannot resume a session.
    resumable: Option<(Vec<u8>, Box<Resume>)>,
}

impl Signer {
    /// Creates the signer of `session` for a cluster with `groups` [home groups](GroupId::of).
    ///
    /// `sign` receives the frames of one run, which all belong to one group.
    pub fn new(
        session: SessionId,
        groups: u32,
        sign: impl Fn(GroupId, &[&Frame]) -> io::Result<CallSignature> + Send + Sync + 'static,
    ) -> Self {
        Self { session, groups, sign: Box::new(sign), rewrite: None, resumable: None }
    }

    /// Makes the signer rewrite the payload of each mutation before it signs it.
    ///
    /// A frame is signed again for each retry, so `rewrite` must return its own output unchanged.
    #[must_use]
    pub fn with_payloads(self, rewrite: impl Fn(&[u8]) -> Bytes + Send + Sync + 'static) -> Self {
        Self { rewrite: Some(Box::new(rewrite)), ..self }
    }

    /// Lets a writer continue this session after a restart, so that it can safely repeat its
    /// frames. `key` is the private key to store, and `resume` recreates a signer from a stored
    /// key.
    #[must_use]
    pub fn resumable(
        self,
        key: Vec<u8>,
        resume: impl Fn(&[u8]) -> io::Result<Self> + Send + Sync + 'static,
    ) -> Self {
        Self { resumable: Some((key, Box::new(resume))), ..self }
    }

    /// Returns the private key, if the driver can resume a session from it. Keep it secret.
    pub fn key(&self) -> Option<&[u8]> {
        self.resumable.as_ref().map(|(key, _)| &**key)
    }

    /// Recreates the signer of an earlier session from its stored private [key](Self::key), so that
    /// a restarted writer can repeat its frames under their old ids.
    ///
    /// Call it on a new signer from the same backend. `self` only supplies the code that loads the
    /// key; the key of `self` is not used.
    ///
    /// # Errors
    ///
    /// The key is invalid, or the driver cannot resume a session.
    pub fn resume(&self, key: &[u8]) -> io::Result<Self> {
        let (_, resume) = self.resumable.as_ref().ok_or(io::ErrorKind::Unsupported)?;
        resume(key)
    }

    /// Returns the session id derived from the key.
    pub const fn session(&self) -> SessionId {
        self.session
    }

    /// Returns the signed frame that opens this session in the group of `shard`.
    ///
    /// The frame expires after half the session idle timeout. This prevents replay: once the group
    /// has forgotten the session, recorded frames cannot reopen it and be applied again.
    ///
    /// `status` is that of the receiving node, and supplies the log time. In an idle group that
    /// time may be stale, and the frame is rejected as [expired](crate::Rejection::Expired). The
    /// rejection updates the log time, so retry with a new status. After any other outcome, repeat
    /// the same frame or take a new signer: a malicious node may have reported a future time, in
    /// order to replay the session then.
    ///
    /// # Errors
    ///
    /// The system's random source failed.
    pub fn open_session(&self, shard: &ShardKey, status: &Status) -> io::Result<Frame> {
        let group = shard.destination(self.groups);
        let now = status.groups.iter().find(|status| status.group == group);
        let now = now.map_or(LogTime::ZERO, |status| status.log_time);
        let mut open = Frame::open_session(self.session, shard.clone());
        open.valid_until = Some(now.plus_ms(SESSION_IDLE_MS / 2));
        self.sign(std::slice::from_mut(&mut open))?;
        Ok(open)
    }

    /// Signs frames that will be proposed together, using as few runs per group as possible.
    ///
    /// Sign the frames again after any change, including a change of `settled`.
    ///
    /// # Errors
    ///
    /// The system's random source failed.
    pub fn sign(&self, frames: &mut [Frame]) -> io::Result<()> {
        if let Some(rewrite) = &self.rewrite {
            for frame in frames.iter_mut().filter(|frame| frame.role() == FrameRole::Mutation) {
                frame.payload = rewrite(&frame.payload);
            }
        }
        if let [frame] = frames {
            let signed = (self.sign)(frame.shard.destination(self.groups), &[frame])?;
            frame.signed = Some(Box::new(signed));
            return Ok(());
        }
        frames.iter_mut().for_each(|frame| frame.signed = None);
        let mut by_group: Vec<(usize, GroupId)> = frames
            .iter()
            .enumerate()
            .map(|(index, frame)| (index, frame.shard.destination(self.groups)))
            .collect();
        // Stable: the frames of a group stay in their order.
        by_group.sort_by_key(|(_, group)| *group);
        let mut rest = by_group.as_slice();
        while let Some((first, group)) = rest.first().copied() {
            let (mut length, mut bytes) = (0, 0);
            for (index, of) in rest {
                bytes += frames.get(*index).map_or(0, Frame::cost);
                let is_full = length > 0 && (bytes > RUN_BYTES_MAX || length == RUN_FRAMES_MAX);
                if *of != group || is_full {
                    break;
                }
                length += 1;
            }
            let (run, others) = rest.split_at(length);
            let signed: Vec<_> = run.iter().filter_map(|(index, _)| frames.get(*index)).collect();
            let signed = (self.sign)(group, &signed)?;
            if let Some(frame) = frames.get_mut(first) {
                frame.signed = Some(Box::new(signed));
            }
            rest = others;
        }
        Ok(())
    }
}

impl fmt::Debug for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Signer").field("session", &self.session).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::FrameId;

    fn signer(groups: u32) -> Signer {
        Signer::new(SessionId::new([1; 16]), groups, |group, frames| {
            assert!(
                frames
                    .iter()
                    .all(|frame| GroupId::of(&frame.shard, 4) == group || group.number() == 0)
            );
            let serials = frames.iter().flat_map(|frame| frame.id.serial.to_le_bytes());
            let signature = serials.collect::<Vec<_>>().into();
            let frames = u32::try_from(frames.len()).unwrap();
            Ok(CallSignature { frames, key: Bytes::new(), signature })
        })
    }

    fn frame(serial: u64, namespace: u64, bytes: usize) -> Frame {
        let id = FrameId { session: SessionId::new([1; 16]), serial };
        let shard = ShardKey::new("org", &namespace.to_string()).unwrap();
        Frame::new(id, shard, vec![0; bytes])
    }

    /// Returns the serials of each run for `group`.
    fn runs(frames: &[Frame], groups: u32, group: u32) -> Vec<Vec<u64>> {
        let mut of_group =
            frames.iter().filter(|frame| GroupId::of(&frame.shard, groups) == GroupId::new(group));
        let mut runs = Vec::new();
        while let Some(first) = of_group.next() {
            let signed = first.signed.as_ref().expect("a run begins here");
            let count = signed.frames as usize;
            let run: Vec<_> =
                std::iter::once(first).chain(of_group.by_ref().take(count - 1)).collect();
            assert!(run.iter().skip(1).all(|frame| frame.signed.is_none()));
            let serials: Vec<_> = run.iter().map(|frame| frame.id.serial).collect();
            let bytes: Vec<_> = serials.iter().flat_map(|serial| serial.to_le_bytes()).collect();
            assert_eq!(signed.signature, bytes);
            runs.push(serials);
        }
        runs
    }

    #[test]
    fn small_call_is_signed_as_one_run_per_group() {
        let mut frames: Vec<_> = (1..100).map(|serial| frame(serial, serial % 7, 10)).collect();
        signer(4).sign(&mut frames).unwrap();
        let all: Vec<_> = (0..4).map(|group| runs(&frames, 4, group)).collect();
        assert!(all.iter().all(|runs| runs.len() <= 1));
        assert_eq!(all.concat().concat().len(), 99);
        signer(1).sign(&mut frames).unwrap();
        assert_eq!(runs(&frames, 1, 0), [(1..100).collect::<Vec<_>>()]);
    }

    #[test]
    fn runs_are_split_at_frame_and_byte_limits() {
        let count = RUN_FRAMES_MAX as u64 + 1;
        let mut frames: Vec<_> = (1..=count).map(|serial| frame(serial, 0, 0)).collect();
        signer(1).sign(&mut frames).unwrap();
        assert_eq!(runs(&frames, 1, 0), [(1..count).collect(), vec![count]]);
        let largest = crate::limits::FRAME_BYTES_MAX;
        let mut frames = [(1, 7), (2, largest), (3, largest), (4, 7), (5, 7)]
            .map(|(serial, bytes)| frame(serial, 0, bytes));
        signer(1).sign(&mut frames).unwrap();
        assert_eq!(runs(&frames, 1, 0), [vec![1], vec![2], vec![3], vec![4, 5]]);
    }
}
