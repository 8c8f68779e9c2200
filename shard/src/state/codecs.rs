//! Converts between the encoding of a type and any other serde format, for gateways.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::encoding::writer::{Writer, Written};
use super::encoding::{Encoding, decode, decode_request, echo};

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

type Source<'a, 'de> = &'a mut dyn erased_serde::Deserializer<'de>;
type Decoded = Box<dyn erased_serde::Serialize>;

/// The conversions of one Rust type.
#[derive(Clone, Copy, Debug)]
pub struct Codec {
    encode: fn(Source<'_, '_>) -> Result<Vec<u8>, String>,
    decode: fn(&[u8]) -> Result<Decoded, String>,
    convert: fn(&[u8], Encoding) -> Result<Vec<u8>, String>,
    echo: fn(&[u8], &mut Writer) -> Written,
}

impl Codec {
    /// Returns the conversions of `T`.
    pub fn of<T: Serialize + DeserializeOwned + 'static>() -> Self {
        Self {
            encode: |source| {
                let value = erased_serde::deserialize::<T>(source).map_err(|it| it.to_string())?;
                Encoding::Marked.encode(&value).map_err(|problem| format!("it {problem}"))
            },
            decode: |bytes| Ok(Box::new(decode::<T>(bytes)?)),
            convert: |bytes, encoding| encoding.encode(&decode_request::<T>(bytes)?),
            echo: echo::<T>,
        }
    }

    /// Decodes a request, and encodes it again.
    pub(super) fn convert(self, request: &[u8], to: Encoding) -> Result<Vec<u8>, String> {
        (self.convert)(request, to)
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
    pub fn encode<'de>(self, source: impl serde::Deserializer<'de>) -> Result<Vec<u8>, String> {
        (self.encode)(&mut <dyn erased_serde::Deserializer<'_>>::erase(source))
    }

    /// Decodes what a node has encoded.
    ///
    /// # Errors
    ///
    /// `bytes` does not hold the type.
    pub fn decode(self, bytes: &[u8]) -> Result<impl Serialize + use<>, String> {
        (self.decode)(bytes)
    }
}
