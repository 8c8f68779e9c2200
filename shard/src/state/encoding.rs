//! Encodes values, commands and replies as MessagePack.
//!
//! Fields and variants are stored by name, so that a later program can add some.

mod canonical;
mod guessed;
mod plain;
pub(super) mod set_aside;
pub(super) mod writer;

use std::cmp::Ordering;

use quorate_replicator::msgpack::{self, MARK};
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use self::guessed::{Site, Trial};
use self::writer::{Writer, Written};
use crate::envelope;
use crate::limits::{REPLY_BYTES_MAX, REQUEST_DEPTH_MAX};

/// The nesting of replies and answers, which a caller decodes on its own stack.
const ANSWER_DEPTH_MAX: usize = 1024;

/// A hash table is too unlikely to keep the order of this many neighbouring entries.
const NEIGHBOURS_AS_PROOF: usize = 128;

/// The form in which a type is sent or stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Encoding {
    /// The form of `rmp-serde`, which protocol version 4 uses. It loses some shapes.
    Plain,
    /// A mark, and then the form that keeps all shapes of JSON, and nested options.
    #[default]
    Marked,
}

/// Decodes bytes, and writes the result again.
pub(super) type Echo<'a> = &'a dyn Fn(&[u8], &mut Writer) -> Written;

impl Encoding {
    /// Returns the encoding that `bytes` have.
    pub const fn of(bytes: &[u8]) -> Self {
        if let [MARK, ..] = bytes { Self::Marked } else { Self::Plain }
    }

    /// Encodes `value`. Equal values give equal bytes, even if they contain hash tables.
    ///
    /// # Errors
    ///
    /// The value's `Serialize` fails, or it is nested too deep. The error continues a sentence.
    pub fn encode<T: Serialize + DeserializeOwned>(self, value: &T) -> Result<Vec<u8>, String> {
        self.encode_with(value, usize::MAX, &echo::<T>)
    }

    /// Like [`encode`](Self::encode), but stops at the size of the largest reply.
    ///
    /// # Errors
    ///
    /// As `encode`, or the value is too large.
    pub fn encode_limited<T>(self, value: &T) -> Result<Vec<u8>, String>
    where
        T: Serialize + DeserializeOwned,
    {
        self.encode_with(value, REPLY_BYTES_MAX, &echo::<T>)
    }

    pub(super) fn encode_with(
        self,
        value: &impl Serialize,
        bytes_max: usize,
        echo: Echo<'_>,
    ) -> Result<Vec<u8>, String> {
        let encoded = match self {
            Self::Plain => plain::encode(value, bytes_max),
            Self::Marked => {
                let write = |writer: &mut Writer| writer.value(value);
                write_marked(&|| Writer::new(bytes_max), &write, echo).map(|it| it.bytes)
            }
        };
        encoded.map_err(|error| error.to_string())
    }
}

/// The [`Echo`] of a type.
pub(super) fn echo<T: Serialize + DeserializeOwned>(bytes: &[u8], writer: &mut Writer) -> Written {
    writer.value(&decode::<T>(bytes).map_err(writer::Error::Custom)?)
}

/// Runs `write`, and runs it again if it has sorted a map whose order turns out to matter.
pub(super) fn write_marked(
    new_writer: &dyn Fn() -> Writer,
    write: &dyn Fn(&mut Writer) -> Written,
    echo: Echo<'_>,
) -> Result<Writer, writer::Error> {
    let run = |trial| {
        let mut writer = new_writer();
        writer.order.trial = trial;
        write(&mut writer).map(|()| writer)
    };
    let round_trip = |site: Site, order| {
        let mut observer = Writer::new(usize::MAX);
        observer.order.trial = Some(Trial::new(site, None));
        echo(&run(Some(Trial::new(site, order))).ok()?.bytes, &mut observer).ok()?;
        observer.order.trial
    };
    let keeps_order = |site| {
        let mut kept = 0;
        for order in [Ordering::Greater, Ordering::Less].into_iter().cycle() {
            // A type that refuses another order depends on its own.
            let Some(seen) = round_trip(site, Some(order)) else { break };
            let Some(neighbours) = seen.neighbours_all_in(order) else { return false };
            kept += neighbours.min(NEIGHBOURS_AS_PROOF / 2);
            if kept >= NEIGHBOURS_AS_PROOF {
                break;
            }
        }
        true
    };
    let (first, mut is_missorted) = (run(None)?, false);
    for &site in first.order.unknown.iter().filter(|site| round_trip(**site, None).is_some()) {
        is_missorted |= site.remember(keeps_order(site));
    }
    if is_missorted { run(None) } else { Ok(first) }
}

/// Decodes what a node has encoded, in either encoding.
///
/// # Errors
///
/// `bytes` does not hold a `T`.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    decode_nested(bytes, ANSWER_DEPTH_MAX)
}

pub(super) fn decode_nested<T: DeserializeOwned>(bytes: &[u8], depth: usize) -> Result<T, String> {
    let decoded = match bytes {
        [MARK, marked @ ..] => msgpack::decode_marked(marked, depth),
        plain => msgpack::decode_first(plain, depth + 1),
    };
    decoded.map_err(|error| match error {
        rmp_serde::decode::Error::DepthLimitExceeded => {
            format!("it is nested deeper than {depth} levels")
        }
        error => error.to_string(),
    })
}

/// Like [`decode`], for the bytes of a client.
///
/// # Errors
///
/// As [`decode`], or the nesting is too deep.
pub fn decode_request<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    // The plain decoder does not limit the depth of enums, so a recursive one could overflow the
    // stack. Each level takes at least one byte.
    if Encoding::of(bytes) == Encoding::Plain
        && bytes.len() > REQUEST_DEPTH_MAX
        && envelope::decode_nested::<IgnoredAny>(bytes, REQUEST_DEPTH_MAX + 1).is_err()
    {
        return Err(format!("it is malformed, or nested deeper than {REQUEST_DEPTH_MAX} levels"));
    }
    decode_nested(bytes, REQUEST_DEPTH_MAX)
}

/// Returns whether `again`, the encoding of what `original` decodes to, has lost nothing.
///
/// The order of the bytes does not count, because an unknown kind of hash table may change it.
pub(super) fn is_read_back(original: &[u8], again: &[u8]) -> bool {
    let counts = |bytes: &[u8]| {
        let mut counts = [0_usize; 256];
        bytes.iter().for_each(|byte| counts[usize::from(*byte)] += 1);
        counts
    };
    original == again || counts(original) == counts(again)
}

/// Ends the message about a value that [is not read back](is_read_back).
pub(super) const CHANGES: &str =
    "decoding changes it, so its `Serialize` and `Deserialize` do not match";
