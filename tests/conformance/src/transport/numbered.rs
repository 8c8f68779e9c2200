//! Messages that carry a number, so that a case can detect reordering and corruption.

use bytes::Bytes;

/// Returns a message that encodes `number`. Its length is `bytes`, but at least 8.
pub(super) fn numbered(number: u64, bytes: usize) -> Bytes {
    let mut message = number.to_be_bytes().to_vec();
    message.resize(bytes.max(8), (number % 251) as u8);
    message.into()
}

/// Returns the number in a [`numbered`] message, or `None` if the message is corrupt.
pub(super) fn number(message: &Bytes) -> Option<u64> {
    let (head, rest) = message.split_first_chunk::<8>()?;
    let number = u64::from_be_bytes(*head);
    rest.iter().all(|byte| *byte == (number % 251) as u8).then_some(number)
}
