//! Reads a file in any encoding as UTF-8.

use std::io::{self, BufRead, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding};

/// The size of the buffer for decoded text.
const PIECE_BYTES: usize = 64 << 10;

/// The byte that replaces undecodable input. It is invalid UTF-8, so the record's parser reports
/// the error, with a line number.
const INVALID: u8 = 0xff;

/// The end of the error message for a record or a field that contains undecodable bytes.
pub(super) const INVALID_TEXT: &str = "has bytes that are invalid in the file's encoding; name that with \
     --encoding, such as windows-1252";

/// A reader that decodes `raw` to UTF-8. Each undecodable sequence becomes the byte 0xff.
pub(super) struct Text<R> {
    raw: R,
    /// `None` after the end of the file.
    decoder: Option<Decoder>,
    /// The buffer for decoded text.
    piece: Box<[u8]>,
    /// The part of `piece` that the caller has not consumed yet.
    unread: std::ops::Range<usize>,
}

impl<R: BufRead> Text<R> {
    /// Decodes `raw` from `encoding`. A byte order mark takes precedence over it, and is removed.
    pub(super) fn new(raw: R, encoding: &'static Encoding) -> Self {
        let (decoder, piece) = (Some(encoding.new_decoder()), vec![0; PIECE_BYTES].into());
        Self { raw, decoder, piece, unread: 0..0 }
    }

    /// Decodes input until the buffer has unread text, or the file has ended.
    fn decode(&mut self) -> io::Result<()> {
        while self.unread.is_empty()
            && let Some(decoder) = &mut self.decoder
        {
            // Leave the buffer's last byte free for the `INVALID` marker.
            let (input, room) = (self.raw.fill_buf()?, &mut self.piece[..PIECE_BYTES - 1]);
            let is_last = input.is_empty();
            let (result, read, written) =
                decoder.decode_to_utf8_without_replacement(input, room, is_last);
            self.raw.consume(read);
            // The decoder stops at malformed input. Always write the marker after the text, but
            // include it in `unread` only in that case.
            self.piece[written] = INVALID;
            self.unread = 0..written + usize::from(matches!(result, DecoderResult::Malformed(..)));
            if is_last && result == DecoderResult::InputEmpty {
                self.decoder = None;
            }
        }
        Ok(())
    }
}

impl<R: BufRead> BufRead for Text<R> {
    #[inline]
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.unread.is_empty() {
            self.decode()?;
        }
        Ok(&self.piece[self.unread.clone()])
    }

    fn consume(&mut self, bytes: usize) {
        self.unread.start += bytes;
    }
}

impl<R: BufRead> Read for Text<R> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let read = self.fill_buf()?.read(to)?;
        self.consume(read);
        Ok(read)
    }
}

impl<R> std::fmt::Debug for Text<R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Text").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use encoding_rs::{SHIFT_JIS, UTF_8};

    use super::*;

    #[test]
    fn invalid_input_stays_invalid_wherever_the_buffer_ends() {
        // The cases: a UTF-16 byte order mark overrides the encoding; UTF-16 with a lone surrogate
        // and an odd last byte; truncated Shift JIS; and a Latin-1 byte in UTF-8.
        for (raw, encoding, expected) in [
            (&b"\xff\xfea\0\x3d\xd8\x00\xde"[..], SHIFT_JIS, "a😀".as_bytes()),
            (b"\xff\xfea\0\x3d\xd8b\0c", UTF_8, b"a\xffb\xff"),
            (b"\x93\xfa\x93", SHIFT_JIS, b"\xe6\x97\xa5\xff"),
            (b"M\xfcller\n\xc3\xbc", UTF_8, b"M\xffller\n\xc3\xbc"),
        ] {
            // Tiny input buffers split each multi-byte sequence at every position.
            for capacity in 1..=4 {
                let (raw, mut text) = (io::BufReader::with_capacity(capacity, raw), Vec::new());
                Text::new(raw, encoding).read_to_end(&mut text).unwrap();
                assert_eq!(text, expected);
            }
        }
    }
}
