//! The structure of a plain or marked value, without its type.

use rmp::Marker;
use rmp_serde::decode::Error;

use super::reader::{Reader, Token, Wanted};

/// One encoded value, parsed without knowing its Rust type.
#[derive(Debug)]
pub struct Outline<'a> {
    /// Its encoding.
    pub bytes: &'a [u8],
    /// Its content, without marks.
    pub form: Form<'a>,
}

/// The content of an [`Outline`].
#[derive(Debug)]
#[allow(missing_docs, reason = "these are the types of MessagePack")]
pub enum Form<'a> {
    Nil,
    Integer(i128),
    Text(&'a str),
    List(Vec<Outline<'a>>),
    Map(Vec<[Outline<'a>; 2]>),
    Other,
}

impl<'a> Outline<'a> {
    /// Reads the first value of `bytes`.
    pub fn of(bytes: &'a [u8], depth_max: usize) -> Result<Self, Error> {
        Self::read(&mut Reader::new(bytes, depth_max + 1))
    }

    /// Returns the text, if this is a string.
    pub const fn text(&self) -> Option<&'a str> {
        if let Form::Text(text) = self.form { Some(text) } else { None }
    }

    fn read(reader: &mut Reader<'a>) -> Result<Self, Error> {
        let bytes = reader.rest();
        let form = match next_token(reader)? {
            Token::Nil => Form::Nil,
            Token::Str(text) => Form::Text(text),
            token @ (Token::List(mut rest) | Token::Map(mut rest)) => {
                let (is_map, mut items, mut entries) =
                    (matches!(token, Token::Map(_)), vec![], vec![]);
                while reader.next_item(&mut rest)? {
                    match is_map {
                        true => entries.push([Self::read(reader)?, Self::read(reader)?]),
                        false => items.push(Self::read(reader)?),
                    }
                }
                reader.end_items(rest)?;
                if is_map { Form::Map(entries) } else { Form::List(items) }
            }
            token => token.integer().map_or(Form::Other, Form::Integer),
        };
        Ok(Self { bytes: &bytes[..bytes.len() - reader.rest().len()], form })
    }
}

/// A scalar, or the header of a list or map with the number of its items.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Head<'a> {
    Integer(i128),
    Float(f64),
    Text(&'a str),
    List(usize),
    Map(usize),
    Other,
}

impl<'a> Head<'a> {
    /// Reads the first head in `bytes`. Also returns its encoded length, including preceding marks.
    #[inline]
    pub(crate) fn of(bytes: &'a [u8]) -> Result<(Self, usize), Error> {
        let mut reader = Reader::new(bytes, usize::MAX);
        // Fast path: decode the common cases without building a `Token`.
        match bytes.first().copied().map(Marker::from_u8) {
            Some(Marker::FixPos(number)) => return Ok((Self::Integer(number.into()), 1)),
            Some(Marker::FixMap(count)) => return Ok((Self::Map(count.into()), 1)),
            _ => {}
        }
        if let Some(text) = reader.short_text() {
            return Ok((Self::Text(text), 1 + text.len()));
        }
        let head = match next_token(&mut reader)? {
            Token::F32(number) => Self::Float(number.into()),
            Token::F64(number) => Self::Float(number),
            Token::Str(text) => Self::Text(text),
            Token::List(items) => Self::List(items.len()),
            Token::Map(entries) => Self::Map(entries.len()),
            token => token.integer().map_or(Self::Other, Self::Integer),
        };
        Ok((head, bytes.len() - reader.rest().len()))
    }
}

/// Returns the bytes before, between and after the values of an extension type.
pub(crate) fn split_at_extensions(bytes: &[u8]) -> Result<Vec<&[u8]>, Error> {
    let (mut reader, mut pieces, mut piece) = (Reader::new(bytes, usize::MAX), Vec::new(), bytes);
    while !reader.is_at_end() {
        let before = reader.rest().len();
        if !reader.skip(Marker::Reserved)? && matches!(next_token(&mut reader)?, Token::Extension) {
            pieces.push(&piece[..piece.len() - before]);
            piece = reader.rest();
        }
    }
    pieces.push(piece);
    Ok(pieces)
}

/// Reads a token. Skips the marks before it, and the content of an extension type.
fn next_token<'a>(reader: &mut Reader<'a>) -> Result<Token<'a>, Error> {
    while reader.skip(Marker::Reserved)? {}
    let token = reader.token(Wanted::Any)?;
    if let Some(Token::List(mut rest)) = reader.unmarked {
        while reader.next_item(&mut rest)? {}
        reader.end_items(rest)?;
    }
    Ok(token)
}
