//! Reads that a node answers for a remote client.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::codecs::Codec;
use super::encoding::error::{DecodeError, EncodeError};
use super::encoding::{Encoding, decode_request};

/// A read of a value of `T` that runs on a node, so that only its answer travels.
///
/// List it in [`Replicated::queries`](super::Replicated::queries). Queries are not logged, and may
/// change freely between versions of a program.
pub trait Query<T>: Serialize + DeserializeOwned + 'static {
    /// The name of the query among those of `T`, which is also part of its HTTP route.
    const NAME: &'static str;

    /// The result, of at most 1 MiB when encoded.
    type Answer: Serialize + DeserializeOwned + 'static;

    /// Reads the value, on a thread that may block. The commands of its group wait meanwhile. A
    /// panic fails only this query.
    fn answer(self, value: &T) -> Self::Answer;
}

/// Why a query of a replicated type has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum QueryError {
    /// The node cannot decode the arguments of the query `name`.
    #[error("query `{name}` cannot be decoded: {source}")]
    Request { name: &'static str, source: DecodeError },
    /// The node cannot encode the answer. The text of `source` completes the sentence.
    #[error("the answer to query `{name}` {source}")]
    Answer { name: &'static str, source: EncodeError },
}

/// Answers an encoded query, with canonical bytes if the flag is set.
type Answer<T> = fn(&T, &[u8], bool) -> Result<Vec<u8>, QueryError>;

/// The queries of a type.
pub struct Queries<T> {
    pub(super) answers: BTreeMap<&'static str, Answer<T>>,
    /// The codecs of each query and of its answer.
    pub(super) codecs: BTreeMap<&'static str, (Codec, Codec)>,
}

impl<T> Queries<T> {
    pub(super) const fn new() -> Self {
        Self { answers: BTreeMap::new(), codecs: BTreeMap::new() }
    }

    /// Adds a query.
    ///
    /// # Panics
    ///
    /// If another query has the same name.
    pub fn add<Q: Query<T>>(&mut self) -> &mut Self {
        let before = self.answers.insert(Q::NAME, |value, query, is_compared| {
            let encoding = Encoding::of(query);
            let query: Q = decode_request(query)
                .map_err(|source| QueryError::Request { name: Q::NAME, source })?;
            encoding
                .encode_read(&query.answer(value), is_compared)
                .map_err(|source| QueryError::Answer { name: Q::NAME, source })
        });
        assert!(before.is_none(), "two queries are named `{}`", Q::NAME);
        self.codecs.insert(Q::NAME, (Codec::of::<Q>(), Codec::of::<Q::Answer>()));
        self
    }
}

impl<T> fmt::Debug for Queries<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.answers.keys()).finish()
    }
}
