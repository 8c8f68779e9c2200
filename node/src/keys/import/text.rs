//! Reads a file in any encoding as UTF-8.

use std::io::{self, BufRead, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding};

/// The size of the buffer for decoded text.
const PIECE_BYTES: usize = 64 << 10;

/// The byte that replaces undecodable input. It is invalid UTF-8, so the record's parser reports
/// the error, with a line number.
const INVALID: u8 = 0xff;

pub(super) const INVALID_TEXT: &str = "has bytes that are invalid in the file's encoding; name that with \
     --encoding, such as windows-1252";

pub(super) struct Text<R> {
    raw: R,
    /// `None` after the end of the file.
    decoder: Option<Decoder>,
    piece: Box<[u8]>,
    unread: std::ops::Range<usize>,
}

impl<R: BufRead> Text<R> {
    /// A byte order mark takes precedence over `encoding`, and is removed.
    pub(super) fn new(raw: R, encoding: &'static Encoding) -> Self {
        let (decoder, piece) = (Some(encoding.new_decoder()), vec![0; PIECE_BYTES].into());
        Self { raw, decoder, piece, unread: 0..0 }
    }

    fn decode(&mut self) -> io::Result<()> {
        while self.unread.is_empty()
            && let Some(decoder) = &mut self.decoder
        {
            let (input, room) = (self.raw.fill_buf()?, &mut self.piece[..PIECE_BYTES - 1]);
            let is_last = input.is_empty();
            let (result, read, written) =
                decoder.decode_to_utf8_without_replacement(input, room, is_last);
            self.raw.consume(read);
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
        for (raw, encoding, expected) in [
            (&b"\xff\xfea\0\x3d\xd8\x00\xde"[..], SHIFT_JIS, "a😀".as_bytes()),
            (b"\xff\xfea\0\x3d\xd8b\0c", UTF_8, b"a\xffb\xff"),
            (b"\x93\xfa\x93", SHIFT_JIS, b"\xe6\x97\xa5\xff"),
            (b"M\xfcller\n\xc3\xbc", UTF_8, b"M\xffller\n\xc3\xbc"),
        ] {
            for capacity in 1..=4 {
                let (raw, mut text) = (io::BufReader::with_capacity(capacity, raw), Vec::new());
                Text::new(raw, encoding).read_to_end(&mut text).unwrap();
                assert_eq!(text, expected);
            }
        }
    }
}
