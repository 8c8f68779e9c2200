//! Converts between the encoding of a type and any other serde format, for gateways.
//!
//! A *gateway* is a server that accepts requests in another format, such as JSON over HTTP. A
//! *codec* does the conversion for one Rust type, which the gateway need not know.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::encoding::draft::Draft;
use super::encoding::error::{DecodeError, EncodeError};
use super::encoding::legacy::protocol_5;
use super::encoding::unstable::Unstable;
use super::encoding::writer::{Writer, Written};
use super::encoding::{Encoding, decode, decode_request};
use super::panics::catching;

/// How often a sample is decoded to detect a random order. A hash table with two entries keeps its
/// order through all decodings in one of 10,000 cases.
const SAMPLE_DECODINGS: usize = 16;

/// The codecs of everything that a type sends or receives.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Codecs {
    /// For its commands.
    pub command: Codec,
    /// For their replies.
    pub reply: Codec,
    /// For a whole value.
    pub value: Codec,
    /// For each query and its answer, by name.
    pub queries: BTreeMap<&'static str, (Codec, Codec)>,
}

/// Why [`Codec::encode`] has failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CodecError {
    /// The input cannot be deserialized as the Rust type.
    #[error(transparent)]
    Source(#[from] erased_serde::Error),
    /// The deserialized value cannot be encoded.
    #[error("it {0}")]
    Encode(#[from] EncodeError),
}

type ErasedDeserializer<'a, 'de> = &'a mut dyn erased_serde::Deserializer<'de>;
type Decoded = Box<dyn erased_serde::Serialize>;

/// The conversions of one Rust type.
#[derive(Clone, Copy, Debug)]
pub struct Codec {
    encode: fn(ErasedDeserializer<'_, '_>) -> Result<Vec<u8>, CodecError>,
    decode: fn(&[u8]) -> Result<Decoded, DecodeError>,
    convert: fn(&[u8], Encoding) -> Option<Vec<u8>>,
    pub(super) echo: fn(&[u8], &mut Writer) -> Written,
}

impl Codec {
    /// Returns the conversions of `T`.
    pub fn of<T: Serialize + DeserializeOwned + 'static>() -> Self {
        Self {
            encode: |source| {
                let value = erased_serde::deserialize::<T>(source)?;
                Ok(Encoding::Marked.encode(&value)?)
            },
            decode: |bytes| Ok(Box::new(decode::<T>(bytes)?)),
            convert: |bytes, encoding| encoding.encode(&decode_request::<T>(bytes).ok()?).ok(),
            echo: echo_request::<T>,
        }
    }

    /// Decodes a request, and encodes it again. Returns `None` if either step fails.
    pub(super) fn convert(self, request: &[u8], to: Encoding) -> Option<Vec<u8>> {
        (self.convert)(request, to)
    }

    /// Like [`convert`](Self::convert) to the marked encoding, but takes no time for sorting.
    pub(super) fn draft(self, request: &[u8]) -> Result<Draft, EncodeError> {
        Draft::write(usize::MAX, |writer| (self.echo)(request, writer))
    }

    /// Returns a part of `bytes` whose order changes by chance.
    #[cold]
    pub(super) fn find_unstable(self, bytes: &[u8]) -> Option<Unstable> {
        let draft = catching(|| self.draft(bytes)).ok()?.ok()?;
        // Decode a large reply only once, because commands wait meanwhile. It probably has a large
        // hash table if it has any, and one decoding reveals that.
        let decodings = if bytes.len() < 4 << 10 { SAMPLE_DECODINGS } else { 1 };
        (0..decodings).map_while(|_| draft.read_back(&self.echo).ok()).flatten().next()
    }

    /// Returns the encoded names of the fields in a request, as opposed to the keys of its maps.
    pub(super) fn fields(self, request: &[u8]) -> BTreeSet<Vec<u8>> {
        let mut writer = Writer::new(usize::MAX);
        writer.fields = Some(BTreeSet::new());
        (self.echo)(request, &mut writer).ok().and(writer.fields).unwrap_or_default()
    }

    /// Reads the type from `source`, and returns it as nodes encode it.
    ///
    /// # Errors
    ///
    /// `source` does not hold the type.
    pub fn encode<'de>(self, source: impl serde::Deserializer<'de>) -> Result<Vec<u8>, CodecError> {
        (self.encode)(&mut <dyn erased_serde::Deserializer<'_>>::erase(source))
    }

    /// Decodes what a node has encoded.
    ///
    /// # Errors
    ///
    /// `bytes` does not hold the type.
    pub fn decode(self, bytes: &[u8]) -> Result<impl Serialize + use<>, DecodeError> {
        (self.decode)(bytes)
    }
}

fn echo_request<T: Serialize + DeserializeOwned>(bytes: &[u8], writer: &mut Writer) -> Written {
    writer.value(&decode_request::<T>(bytes).map_err(EncodeError::Undecodable)?)
}

/// Encodes an effect or a default value to bytes that are equal on all nodes. Fails if decoding
/// would change the value.
pub(super) fn replicable<T: Serialize + DeserializeOwned>(
    value: &T,
    encoding: Encoding,
) -> Option<(Vec<u8>, Option<Unstable>)> {
    if encoding == Encoding::Guessed {
        let bytes = encoding.encode(value).ok()?;
        let again = encoding.encode(&decode_request::<T>(&bytes).ok()?).ok()?;
        return protocol_5::is_read_back(&bytes, &again).then_some((bytes, None));
    }
    let draft = Draft::write(usize::MAX, |writer| writer.value(value)).ok()?;
    let unstable = draft.read_back(&echo_request::<T>).ok()?;
    Some((draft.canonical(&echo_request::<T>).ok()?, unstable))
}
