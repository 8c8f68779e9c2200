//! A command or query on its way to nodes whose program may be older than the caller's.
//!
//! If a node refuses a field that it does not know, the caller retries without that field. It does
//! so only if the field has its default value, so that the request means the same.

use quorate_replicator::support::frozen_text::{FrozenText, LACKS_FIELD};
use quorate_replicator::{Error, ErrorKind};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::codecs::Codec;
use super::encoding::Encoding;
use super::encoding::draft::Draft;
use super::encoding::error::{DecodeError, EncodeError};
use super::fields::{Fields, Without, is_blank};
use crate::msgpack::Outline;

/// A hash table is very unlikely to keep its order through this many decodings.
const DECODINGS_AS_PROOF: usize = 64;

/// An encoded request that is known to decode to what the caller has passed.
#[derive(Clone, Debug)]
pub struct Request {
    codec: Codec,
    bytes: Vec<u8>,
}

impl Request {
    /// Encodes a request.
    ///
    /// # Errors
    ///
    /// The request cannot be encoded, or decoding would change it.
    pub fn of<T: Serialize + DeserializeOwned + 'static>(request: &T) -> Result<Self, Error> {
        let draft = Draft::write(usize::MAX, |writer| writer.value(request));
        let invalid = |problem| Error::new(ErrorKind::Invalid, format!("the request {problem}"));
        Self::checked(Codec::of::<T>(), draft.map_err(invalid)?)
    }

    /// Like [`of`](Self::of), for the result of [`Codec::encode`].
    ///
    /// # Errors
    ///
    /// Decoding would change the request.
    pub fn encoded(codec: Codec, bytes: Vec<u8>) -> Result<Self, Error> {
        Self::checked(codec, Draft { bytes, findings: Default::default() })
    }

    fn checked(codec: Codec, draft: Draft) -> Result<Self, Error> {
        let Err(problem) = draft.read_back(&codec.echo) else {
            return Ok(Self { codec, bytes: draft.bytes });
        };
        let refused = "the request was not sent, because it cannot be read back";
        Err(Error::new(ErrorKind::Invalid, format!("{refused}: it {:.500}", problem.to_string())))
    }

    /// Rebuilds a request from bytes that were already sent, without checking them again.
    pub fn sent(codec: Codec, bytes: &[u8]) -> Self {
        Self { codec, bytes: bytes.into() }
    }

    /// Returns the codec of its type.
    pub const fn codec(&self) -> Codec {
        self.codec
    }

    /// Returns the bytes to send.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the encoding without the fields that have their default values. The result stays the
    /// same when a later program adds such fields.
    pub fn without_defaults(&self) -> Vec<u8> {
        let bytes = self.repeatable().unwrap_or_else(|| self.bytes.clone());
        let Ok(fields) = Fields::of(self.codec, &bytes) else { return bytes.clone() };
        let declared = self.codec.fields(&self.bytes);
        let names = declared.iter().filter_map(|name| rmp_serde::from_slice::<&str>(name).ok());
        let keys = names.flat_map(|name| fields.named(name));
        fields
            .omit(&Vec::from_iter(keys.filter(|it| fields.without(it) == Without::Same).flatten()))
    }

    /// Returns an encoding that is the same for each repeat of the request. Idempotency keys
    /// outlive an upgrade, so it is the encoding of release 0.1.2, unless that has a random order.
    fn repeatable(&self) -> Option<Vec<u8>> {
        let convert = |encoding| self.codec.convert(&self.bytes, encoding);
        let guessed = convert(Encoding::Guessed);
        // Without a hidden collection, no other bytes would be more stable.
        if !self.codec.draft(&self.bytes).ok()?.findings.need_echo() {
            return guessed;
        }
        let canonical = convert(Encoding::Marked);
        let is_stable = || (0..DECODINGS_AS_PROOF).all(|_| convert(Encoding::Guessed) == guessed);
        if guessed != canonical && is_stable() { guessed } else { canonical }
    }

    /// Removes the field that a node has refused as unknown, if the field has its default value.
    ///
    /// `reason` is the node's refusal, which names the field. Returns whether the field was
    /// removed.
    pub fn omit_lacking_field(&mut self, reason: &str) -> bool {
        let Some(FrozenText::LacksField(name)) = FrozenText::parse(reason) else { return false };
        // `without` returns the shorter encoding only if that still decodes to the same request.
        self.without(name).map(|bytes| self.bytes = bytes).is_some()
    }

    fn without(&self, name: &str) -> Option<Vec<u8>> {
        let fields = Fields::of(self.codec, &self.bytes).ok()?;
        let keys = fields.named(name).find(|keys| fields.without(keys) == Without::Same)?;
        Some(fields.omit(&keys))
    }
}

/// Why this program cannot read all fields of a command. The check decodes the command and encodes
/// it again, to find a field that the Rust type would silently ignore.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FieldCheckError {
    /// The type cannot decode the command and encode it again.
    #[error("it {0}")]
    Unreadable(#[from] EncodeError),
    /// The command cannot be split into its fields.
    #[error(transparent)]
    Malformed(#[from] DecodeError),
    /// The type would ignore a field. Clients parse this text, so it must not change.
    #[error("{LACKS_FIELD}{name}`")]
    LacksField {
        /// The first 128 characters of the field's name.
        name: String,
    },
}

/// Refuses a command that has a field which this program would ignore.
///
/// Only commands in the marked encoding are checked. Commands in the plain encoding come from older
/// clients, which cannot retry without the field.
///
/// # Errors
///
/// The reason of the refusal.
pub fn check_received(codec: Codec, command: &[u8]) -> Result<(), FieldCheckError> {
    if Encoding::of(command) == Encoding::Plain {
        return Ok(());
    }
    ignored(codec, command, |_| true)?
        .map_or(Ok(()), |name| Err(FieldCheckError::LacksField { name }))
}

/// Returns the name of a field of a command that this program would ignore, if there is one. A
/// field that is zero, false, absent or empty probably has its default, and does not count.
///
/// # Errors
///
/// The command cannot be decoded.
pub fn ignored_field(codec: Codec, command: &[u8]) -> Result<Option<String>, FieldCheckError> {
    ignored(codec, command, |value| !is_blank(value))
}

fn ignored(
    codec: Codec,
    command: &[u8],
    matters: fn(&Outline<'_>) -> bool,
) -> Result<Option<String>, FieldCheckError> {
    let again = codec.draft(command)?.bytes;
    if again == command {
        return Ok(None);
    }
    Ok(Fields::of(codec, command)?.ignored(&again, matters).map(|name| format!("{name:.128}")))
}
