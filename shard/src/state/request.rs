//! A command or query on its way to nodes whose program may be older than the caller's.
//!
//! The caller first sends the marked encoding. If a node refuses that, or one of the fields, the
//! caller sends a form that the node can read, but only if that form means the same.

use quorate_replicator::{Error, ErrorKind};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::catalog::{MARKED_FROM_PROTOCOL, NOT_ACTIVE};
use super::codecs::Codec;
use super::encoding::{CHANGES, Encoding, is_read_back};
use super::fields::{Fields, Without};

/// Callers recognise these parts of a refusal, so they must not change.
const NEEDS_PROTOCOL: &str = "it needs protocol version 5, so upgrade all nodes";
const LACKS_FIELD: &str = "the program of the node lacks the field `";

/// What a node of release c047a83a says about a short and about a long marked request.
const MARK_UNKNOWN: [&str; 2] = ["marker Reserved", "it is malformed, or nested deeper"];

/// An encoded request that is known to decode to what the caller has passed.
#[derive(Debug)]
pub struct Request {
    codec: Codec,
    bytes: Vec<u8>,
}

impl Request {
    /// Encodes a request.
    ///
    /// # Errors
    ///
    /// It cannot be encoded, or would not arrive as it is.
    pub fn of<T: Serialize + DeserializeOwned + 'static>(request: &T) -> Result<Self, Error> {
        let encoded = Encoding::Marked.encode(request);
        let invalid = |problem| Error::new(ErrorKind::Invalid, format!("the request {problem}"));
        Self::encoded(Codec::of::<T>(), encoded.map_err(invalid)?)
    }

    /// Like [`of`](Self::of), for the result of [`Codec::encode`].
    ///
    /// # Errors
    ///
    /// It would not arrive as it is.
    pub fn encoded(codec: Codec, bytes: Vec<u8>) -> Result<Self, Error> {
        let problem = match codec.convert(&bytes, Encoding::Marked) {
            Ok(again) if is_read_back(&bytes, &again) => return Ok(Self { codec, bytes }),
            Ok(_) => CHANGES.into(),
            Err(problem) => problem,
        };
        let problem =
            format!("the request was not sent, because it cannot be read back: {problem:.500}");
        Err(Error::new(ErrorKind::Invalid, problem))
    }

    /// Takes back the bytes of a request that was sent.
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

    /// Returns the bytes without the fields that have their defaults. A later program, which has
    /// more such fields, gets the same.
    pub fn without_defaults(&self) -> Vec<u8> {
        let Ok(fields) = Fields::of(self.codec, &self.bytes) else { return self.bytes.clone() };
        let declared = self.codec.fields(&self.bytes);
        let names = declared.iter().filter_map(|name| rmp_serde::from_slice::<&str>(name).ok());
        let keys = names.flat_map(|name| fields.named(name));
        fields
            .omit(&Vec::from_iter(keys.filter(|it| fields.without(it) == Without::Same).flatten()))
    }

    /// Changes the bytes after a node has refused them for `reason`. Returns whether it could.
    pub fn adapt(&mut self, reason: &str) -> bool {
        let adapted = match reason.split_once(LACKS_FIELD) {
            _ if Encoding::of(&self.bytes) == Encoding::Plain => None,
            Some((_, name)) => self.without(name.trim_end_matches('`')),
            None if reason.contains(NEEDS_PROTOCOL)
                || MARK_UNKNOWN.iter().any(|it| reason.contains(it)) =>
            {
                self.plain()
            }
            None => None,
        };
        adapted.map(|bytes| self.bytes = bytes).is_some()
    }

    fn plain(&self) -> Option<Vec<u8>> {
        let plain = self.codec.convert(&self.bytes, Encoding::Plain).ok()?;
        let [meant, read] =
            [&self.bytes, &plain].map(|it| self.codec.convert(it, Encoding::Marked));
        is_read_back(&meant.ok()?, &read.ok()?).then_some(plain)
    }

    fn without(&self, name: &str) -> Option<Vec<u8>> {
        let fields = Fields::of(self.codec, &self.bytes).ok()?;
        let keys = fields.named(name).find(|keys| fields.without(keys) == Without::Same)?;
        Some(fields.omit(&keys))
    }
}

/// Refuses what only members with the marked encoding know, if the group may have others.
pub(crate) fn check_protocol(protocol: u8) -> Result<(), String> {
    if protocol < MARKED_FROM_PROTOCOL {
        Err(format!("{NOT_ACTIVE}{NEEDS_PROTOCOL}, and unset node.protocol_max"))
    } else {
        Ok(())
    }
}

/// Refuses a marked command that other members might not decode, or of which this program would
/// ignore a part. A released client sends plain commands, and could not leave a field out.
///
/// # Errors
///
/// A reason for [`Request::adapt`].
pub fn check_received(codec: Codec, command: &[u8], protocol: u8) -> Result<(), String> {
    if Encoding::of(command) == Encoding::Plain {
        return Ok(());
    }
    check_protocol(protocol)?;
    if codec.convert(command, Encoding::Marked)? == command {
        return Ok(());
    }
    match Fields::of(codec, command)?.ignored() {
        Some(name) => Err(format!("{LACKS_FIELD}{name:.128}`")),
        None => Ok(()),
    }
}
