//! Turns what the [`Writer`] has written into bytes that are equal on all nodes.

use super::difference;
use super::error::EncodeError;
use super::findings::Findings;
use super::tree::{Tree, local_hash};
use super::trials;
use super::unstable::Unstable;
use super::writer::{Writer, Written};
use crate::limits::REQUEST_DEPTH_MAX;
use crate::state::panics::{catching, on_deep_stack};

/// Decodes bytes, and writes the result again.
pub(crate) type Echo<'a> = &'a (dyn Fn(&[u8], &mut Writer) -> Written + Sync);

/// A marked encoding that decodes correctly, but may have hash tables in any order.
#[derive(Clone, Debug)]
pub(crate) struct Draft {
    pub(crate) bytes: Vec<u8>,
    pub(crate) findings: Findings,
}

impl Draft {
    #[inline]
    pub(crate) fn write(
        bytes_max: usize,
        write: impl FnOnce(&mut Writer) -> Written,
    ) -> Result<Self, EncodeError> {
        let mut writer = Writer::new(bytes_max);
        write(&mut writer).map(|()| Self { bytes: writer.bytes, findings: writer.findings })
    }

    fn echo_of(bytes: &[u8], echo: Echo<'_>) -> Result<Self, EncodeError> {
        catching(|| Self::write(usize::MAX, |it| echo(bytes, it)))
            .map_err(|panic| EncodeError::Undecodable(panic.into()))?
    }

    /// Returns the bytes for an answer that is not hashed, so hash tables may stay unsorted.
    pub(super) fn unsorted(self, echo: Echo<'_>) -> Result<Vec<u8>, EncodeError> {
        if self.findings.extensions.is_empty() { Ok(self.bytes) } else { self.canonical(echo) }
    }

    /// Returns the bytes for a checkpoint: hash tables are sorted, and each scalar is as written.
    pub(crate) fn sorted(&self, echo: Echo<'_>) -> Result<Vec<u8>, EncodeError> {
        if !self.findings.extensions.is_empty() {
            self.check_extensions(&Self::echo_of(&self.bytes, echo)?)?;
        }
        if self.findings.doubts.is_empty() {
            return Ok(self.bytes.clone());
        }
        let echo = |bytes: &[u8]| Some(Self::echo_of(bytes, echo).ok()?.bytes);
        Ok(trials::sort(&Tree::of(&self.bytes)?, &self.findings.doubts, &echo))
    }

    /// Returns the bytes to hash. Hash tables are sorted, and each negative zero has the form that
    /// it takes after decoding, as on a node that has restarted.
    #[inline]
    pub(crate) fn canonical(self, echo: Echo<'_>) -> Result<Vec<u8>, EncodeError> {
        if !self.findings.need_echo() {
            return Ok(self.bytes);
        }
        let finish = || self.sorted(echo).map(|it| self.respelt(&it, echo).unwrap_or(it));
        if self.findings.depth > REQUEST_DEPTH_MAX { on_deep_stack(finish) } else { finish() }
    }

    /// Decodes and encodes the `sorted` bytes again if they contain a negative zero, whose sign may
    /// get lost in decoding.
    pub(crate) fn respelt(&self, sorted: &[u8], echo: Echo<'_>) -> Option<Vec<u8>> {
        let again = self.findings.has_negative_zero.then(|| sorted_echo(sorted, echo))??;
        difference::check(sorted, &again, &|it| sorted_echo(it, echo)).ok().and(Some(again))
    }

    /// Checks that decoding loses nothing.
    pub(crate) fn read_back(&self, echo: Echo<'_>) -> Result<Option<Unstable>, EncodeError> {
        let again = Self::echo_of(&self.bytes, echo)?;
        self.check_extensions(&again)?;
        if self.bytes == again.bytes
            || difference::is_shuffled(&self.bytes, &again.bytes, &self.findings.doubts)?
        {
            return Ok(None);
        }
        difference::check(&self.sorted(echo)?, &again.sorted(echo)?, &|it| sorted_echo(it, echo))
    }

    /// An extension type is written as a list of two. A type that accepts anything keeps the list.
    fn check_extensions(&self, again: &Self) -> Result<(), EncodeError> {
        let (own, kept) = (&self.findings.extensions, &again.findings.extensions);
        match own.iter().find(|at| own.len() > kept.len() && kept.binary_search(at).is_err()) {
            Some(lost) => Err(EncodeError::Extension { path: Tree::of(&self.bytes)?.path(*lost) }),
            None => Ok(()),
        }
    }

    /// Returns a hash that ignores the order of hash tables. It is valid only within this process.
    pub(crate) fn local_hash(&self) -> Result<u64, EncodeError> {
        Ok(match self.findings.doubts.is_empty() {
            true => local_hash(&self.bytes),
            false => local_hash((self.bytes.len(), Tree::of(&self.bytes)?.root().fingerprint())),
        })
    }
}

fn sorted_echo(bytes: &[u8], echo: Echo<'_>) -> Option<Vec<u8>> {
    Draft::echo_of(bytes, echo).ok()?.sorted(echo).ok()
}
