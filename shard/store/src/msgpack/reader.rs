//! Splits MessagePack into tokens. Nothing here is generic, so it is compiled once.

use std::io;

use rmp::Marker;
use rmp_serde::decode::Error;

/// A scalar, or the beginning of a nested value.
#[derive(Clone, Copy)]
pub(super) enum Token<'de> {
    Nil,
    Bool(bool),
    U8(u8),
    U16(u16),
    U32(u32),
    U64(u64),
    I8(i8),
    I16(i16),
    I32(i32),
    I64(i64),
    F32(f32),
    F64(f64),
    Str(&'de str),
    /// A byte string, or a string that is not UTF-8.
    Bytes(&'de [u8]),
    List(Rest<'de>),
    Map(Rest<'de>),
    /// An extension type, which serde sees as a newtype around a list of its tag and its data.
    Extension,
}

impl Token<'_> {
    #[inline]
    pub(super) fn integer(self) -> Option<i128> {
        Some(match self {
            Self::U8(number) => number.into(),
            Self::U16(number) => number.into(),
            Self::U32(number) => number.into(),
            Self::U64(number) => number.into(),
            Self::I8(number) => number.into(),
            Self::I16(number) => number.into(),
            Self::I32(number) => number.into(),
            Self::I64(number) => number.into(),
            _ => return None,
        })
    }
}

/// What a type has asked for.
#[derive(Clone, Copy)]
pub(super) enum Wanted {
    Number,
    /// A list, a tuple or a struct. A byte string then counts as a list of numbers.
    List,
    Any,
}

/// The items of a list or map that have not been read.
#[derive(Clone, Copy)]
pub(super) enum Rest<'de> {
    Encoded { length: u32, left: u32 },
    Bytes(&'de [u8]),
    TagAndData(u32),
    Data(u32),
}

impl Rest<'_> {
    pub(super) fn len(&self) -> usize {
        match *self {
            Self::Encoded { left, .. } => left as usize,
            Self::Bytes(bytes) => bytes.len(),
            Self::TagAndData(_) => 2,
            Self::Data(_) => 1,
        }
    }
}

#[derive(Clone)]
pub(super) struct Reader<'de> {
    rest: &'de [u8],
    depth_left: usize,
    /// The next token, if it is part of a byte string or an extension type, and so has no marker.
    pub(super) unmarked: Option<Token<'de>>,
}

impl<'de> Reader<'de> {
    pub(super) fn new(bytes: &'de [u8], depth_max: usize) -> Self {
        Self { rest: bytes, depth_left: depth_max, unmarked: None }
    }

    pub(super) fn rest(&self) -> &'de [u8] {
        self.rest
    }

    pub(super) fn is_at_end(&self) -> bool {
        self.rest.is_empty()
    }

    /// Reads a string of up to 31 bytes, if one follows. This is a fast path for names of fields
    /// and variants, which avoids building a `Token`.
    #[inline]
    pub(super) fn short_text(&mut self) -> Option<&'de str> {
        let ([marker @ 0xa0..=0xbf, rest @ ..], None) = (self.rest, &self.unmarked) else {
            return None;
        };
        let (text, rest) = rest.split_at_checked(usize::from(marker & 0x1f))?;
        str::from_utf8(text).ok().inspect(|_| self.rest = rest)
    }

    pub(super) fn token(&mut self, wanted: Wanted) -> Result<Token<'de>, Error> {
        use Marker as M;
        if let Some(token) = self.unmarked.take() {
            return Ok(token);
        }
        let marker = self.marker()?;
        Ok(match marker {
            M::Null => Token::Nil,
            M::True => Token::Bool(true),
            M::False => Token::Bool(false),
            M::FixPos(number) => Token::U8(number),
            M::FixNeg(number) => Token::I8(number),
            M::U8 => Token::U8(u8::from_be_bytes(self.array()?)),
            M::U16 => Token::U16(u16::from_be_bytes(self.array()?)),
            M::U32 => Token::U32(u32::from_be_bytes(self.array()?)),
            M::U64 => Token::U64(u64::from_be_bytes(self.array()?)),
            M::I8 => Token::I8(i8::from_be_bytes(self.array()?)),
            M::I16 => Token::I16(i16::from_be_bytes(self.array()?)),
            M::I32 => Token::I32(i32::from_be_bytes(self.array()?)),
            M::I64 => Token::I64(i64::from_be_bytes(self.array()?)),
            M::F32 => Token::F32(f32::from_be_bytes(self.array()?)),
            M::F64 => Token::F64(f64::from_be_bytes(self.array()?)),
            _ if matches!(wanted, Wanted::Number) => return Err(Error::TypeMismatch(marker)),
            M::FixStr(_) | M::Str8 | M::Str16 | M::Str32 => {
                let bytes = self.content(marker)?;
                str::from_utf8(bytes).map_or(Token::Bytes(bytes), Token::Str)
            }
            M::Bin8 | M::Bin16 | M::Bin32 => match (self.content(marker)?, wanted) {
                (bytes, Wanted::List) => Token::List(Rest::Bytes(bytes)),
                (bytes, _) => Token::Bytes(bytes),
            },
            M::FixArray(_) | M::Array16 | M::Array32 => Token::List(self.begin_items(marker)?),
            M::FixMap(_) | M::Map16 | M::Map32 => Token::Map(self.begin_items(marker)?),
            _ => {
                self.begin_extension(marker)?;
                // It counts as a level, but nothing in it is nested.
                self.check_depth()?;
                Token::Extension
            }
        })
    }

    /// Reads an integer of 128 bits, which is a byte string unless it fits a narrower type.
    pub(super) fn wide_integer(&mut self) -> Result<i128, Error> {
        let marker = self.peek()?;
        if let Marker::Bin8 | Marker::FixArray(_) = marker {
            self.marker()?;
            return match self.length(marker)? {
                16 => self.array().map(i128::from_be_bytes),
                _ => Err(Error::LengthMismatch(16)),
            };
        }
        self.token(Wanted::Number)?.integer().ok_or(Error::TypeMismatch(marker))
    }

    /// Moves to the name of an enum's variant, and returns whether content follows the name.
    pub(super) fn begin_variant(&mut self) -> Result<bool, Error> {
        let (Marker::FixMap(_) | Marker::Map16 | Marker::Map32) = self.peek()? else {
            return Ok(false);
        };
        let marker = self.marker()?;
        match self.length(marker)? {
            1 => Ok(true),
            length => Err(Error::LengthMismatch(length)),
        }
    }

    pub(super) fn begin_extension(&mut self, marker: Marker) -> Result<(), Error> {
        let length = match marker {
            Marker::FixExt1 => 1,
            Marker::FixExt2 => 2,
            Marker::FixExt4 => 4,
            Marker::FixExt8 => 8,
            Marker::FixExt16 => 16,
            Marker::Ext8 | Marker::Ext16 | Marker::Ext32 => self.length(marker)?,
            _ => return Err(Error::TypeMismatch(marker)),
        };
        self.unmarked = Some(Token::List(Rest::TagAndData(length)));
        Ok(())
    }

    fn begin_items(&mut self, marker: Marker) -> Result<Rest<'de>, Error> {
        let length = self.length(marker)?;
        self.check_depth()?;
        self.depth_left -= 1;
        Ok(Rest::Encoded { length, left: length })
    }

    /// Moves to the next item, and returns whether there is one.
    #[inline]
    pub(super) fn next_item(&mut self, rest: &mut Rest<'de>) -> Result<bool, Error> {
        let (token, after) = match *rest {
            Rest::Encoded { left: 0, .. } | Rest::Bytes([]) => return Ok(false),
            Rest::Encoded { ref mut left, .. } => {
                *left -= 1;
                return Ok(true);
            }
            Rest::Bytes([first, others @ ..]) => (Token::U8(*first), Rest::Bytes(others)),
            Rest::TagAndData(length) => {
                (Token::I8(i8::from_be_bytes(self.array()?)), Rest::Data(length))
            }
            Rest::Data(length) => (Token::Bytes(self.take(length)?), Rest::Bytes(&[])),
        };
        (self.unmarked, *rest) = (Some(token), after);
        Ok(true)
    }

    /// Fails if the type has left items of an array or map unread.
    pub(super) fn end_items(&mut self, rest: Rest<'de>) -> Result<(), Error> {
        let Rest::Encoded { length, left } = rest else {
            self.unmarked = None;
            return Ok(());
        };
        self.depth_left += 1;
        if left == 0 { Ok(()) } else { Err(Error::LengthMismatch(length - left)) }
    }

    /// Reads the next marker if it is `marker`.
    pub(super) fn skip(&mut self, marker: Marker) -> Result<bool, Error> {
        Ok(self.peek()? == marker && self.marker().is_ok())
    }

    pub(super) fn marker(&mut self) -> Result<Marker, Error> {
        let marker = self.peek()?;
        self.rest = &self.rest[1..];
        Ok(marker)
    }

    fn peek(&self) -> Result<Marker, Error> {
        match self.rest {
            [first, ..] => Ok(Marker::from_u8(*first)),
            [] => Err(Error::InvalidMarkerRead(io::ErrorKind::UnexpectedEof.into())),
        }
    }

    fn check_depth(&self) -> Result<(), Error> {
        if self.depth_left > 1 { Ok(()) } else { Err(Error::DepthLimitExceeded) }
    }

    /// Reads the length that `marker` holds or announces.
    #[inline]
    fn length(&mut self, marker: Marker) -> Result<u32, Error> {
        use Marker as M;
        Ok(match marker {
            M::FixStr(length) | M::FixArray(length) | M::FixMap(length) => length.into(),
            M::Str8 | M::Bin8 | M::Ext8 => u8::from_be_bytes(self.array()?).into(),
            M::Str16 | M::Bin16 | M::Ext16 | M::Array16 | M::Map16 => {
                u16::from_be_bytes(self.array()?).into()
            }
            _ => u32::from_be_bytes(self.array()?),
        })
    }

    #[inline]
    fn content(&mut self, marker: Marker) -> Result<&'de [u8], Error> {
        let length = self.length(marker)?;
        self.take(length)
    }

    fn take(&mut self, length: u32) -> Result<&'de [u8], Error> {
        self.rest.split_off(..length as usize).ok_or_else(truncated)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let (array, rest) = self.rest.split_first_chunk().ok_or_else(truncated)?;
        self.rest = rest;
        Ok(*array)
    }
}

fn truncated() -> Error {
    Error::InvalidDataRead(io::ErrorKind::UnexpectedEof.into())
}
