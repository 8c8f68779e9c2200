//! The encodings of typed events and their snapshots.

use quorate_replicator::support::msgpack;
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};

/// Why a value could not be encoded or decoded.
pub type CodecError = Box<dyn std::error::Error + Send + Sync>;

/// Converts between values and the data of events or snapshots.
pub trait Codec {
    /// Encodes a value.
    ///
    /// # Errors
    ///
    /// The format cannot express the value.
    fn encode(value: &impl Serialize) -> Result<Vec<u8>, CodecError>;

    /// Decodes a value.
    ///
    /// # Errors
    ///
    /// The data is not a `T`.
    fn decode<T: DeserializeOwned>(data: &[u8]) -> Result<T, CodecError>;
}

/// MessagePack with field names, so that a type can gain fields with defaults.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct MessagePack;

impl Codec for MessagePack {
    fn encode(value: &impl Serialize) -> Result<Vec<u8>, CodecError> {
        Ok(rmp_serde::to_vec_named(value)?)
    }

    fn decode<T: DeserializeOwned>(data: &[u8]) -> Result<T, CodecError> {
        /// As in `serde_json`.
        const DEPTH_MAX: usize = 128;
        // The decoder's depth limit ignores enum variants, so a recursive enum could overflow the
        // stack. `IgnoredAny` counts them. Its limit is doubled, because a variant may hold a list.
        msgpack::decode_first::<IgnoredAny>(data, 2 * DEPTH_MAX)?;
        Ok(msgpack::decode_first(data, DEPTH_MAX)?)
    }
}

/// JSON, which the command line and the HTTP API show as text. Needs the feature `json`.
#[cfg(feature = "json")]
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Json;

#[cfg(feature = "json")]
impl Codec for Json {
    fn encode(value: &impl Serialize) -> Result<Vec<u8>, CodecError> {
        Ok(serde_json::to_vec(value)?)
    }

    fn decode<T: DeserializeOwned>(data: &[u8]) -> Result<T, CodecError> {
        Ok(serde_json::from_slice(data)?)
    }
}
