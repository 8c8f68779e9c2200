//! Identifiers for points in a history.

use std::fmt;
use std::str::FromStr;

use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};

use crate::header::ValueId;
use crate::parse_error::ParseError;

/// A height and its header id, which identify the whole history up to that height.
///
/// The text form is `HEIGHT:HASH`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
#[allow(clippy::exhaustive_structs, reason = "a tip is exactly a height and an id")]
pub struct Tip {
    /// The height, at least 1.
    pub height: u64,
    /// The id of the header.
    pub id: ValueId,
}

impl fmt::Display for Tip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.height, HEXLOWER.encode(&self.id))
    }
}

impl FromStr for Tip {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let parsed = text.split_once(':').and_then(|(height, digits)| {
            let height = height.parse().ok().filter(|height| *height > 0)?;
            Some(Self { height, id: HEXLOWER.decode(digits.as_bytes()).ok()?.try_into().ok()? })
        });
        parsed.ok_or_else(|| ParseError::InvalidTip(text.into()))
    }
}

impl TryFrom<String> for Tip {
    type Error = ParseError;

    fn try_from(text: String) -> Result<Self, ParseError> {
        text.parse()
    }
}

impl From<Tip> for String {
    fn from(tip: Tip) -> Self {
        tip.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tip_round_trips_and_rejects_malformed_text() {
        let tip = Tip { height: 812, id: [0xab; 32] };
        let text = tip.to_string();
        assert_eq!(text.parse(), Ok(tip));
        for wrong in ["", "812", "0:ab", &text[..text.len() - 1], &text.to_uppercase(), &text[3..]]
        {
            let problem = wrong.parse::<Tip>().unwrap_err().to_string();
            assert!(problem.contains("write HEIGHT:HASH"), "{problem}");
        }
    }
}
