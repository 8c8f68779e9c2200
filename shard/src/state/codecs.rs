//! Converts between the encoding of a type and any other serde format, for gateways.

use std::collections::BTreeMap;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::encoding::{decode, encode};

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
}

impl Codec {
    pub(super) fn of<T: Serialize + DeserializeOwned + 'static>() -> Self {
        Self {
            encode: |source| {
                encode(&erased_serde::deserialize::<T>(source).map_err(|it| it.to_string())?)
            },
            decode: |bytes| Ok(Box::new(decode::<T>(bytes)?)),
        }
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
