//! A value as it was when a checkpoint began, and its pairs.
//!
//! ```text
//! 0 u32 BE | chunk u32 BE    a chunk of the encoded fields, without the entries of their maps
//! number u32 BE | key        an entry of the map with that number, from 1: (key, value)
//! ```
//!
//! In the encoded fields, a number stands for each `Map` in the plain encoding, and a placeholder
//! in the marked one.

mod entries;

use std::any::{Any, TypeId};
use std::borrow::Cow;
use std::collections::HashSet;
use std::fmt;
use std::sync::{Arc, OnceLock};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::catalog::short_hash;
use super::encoding::draft::Draft;
use super::encoding::error::{DecodeError, EncodeError};
use super::encoding::findings::Findings;
use super::encoding::legacy::protocol_5;
use super::encoding::tree::Tree;
use super::encoding::unstable::Unstable;
use super::encoding::writer::{Header, Writer, Written};
use super::encoding::{Encoding, decode_nested, difference};
use super::image_error::ImageError;
use super::panics::catching;
use super::stored_map::{self, EntryEcho, Frozen, Pairs, pair_key};
use crate::limits::STORED_DEPTH_MAX;
use crate::msgpack::{MARK, split_at_extensions};

/// The fields are cut into chunks, because the values of a checkpoint are limited.
const CHUNK_BYTES: usize = 1 << 20;

/// Begins a marked entry: the mark, and the header of a list of two.
const ENTRY_HEAD: [u8; 2] = [MARK, 0x92];

/// Receives the old and the new form of a pair that has changed.
pub(super) type Visit<'a> = &'a mut dyn FnMut(Option<Encoded>, Option<Encoded>);

/// The hashes that the entries of a value's maps had when they were stored.
pub(super) type EntryHashes = HashSet<u64>;

/// One of the key-value pairs in which a checkpoint stores a value.
#[derive(PartialEq, Eq)]
pub(super) struct Encoded {
    pub(super) key: Vec<u8>,
    pub(super) value: Vec<u8>,
    /// The pair's contribution to the value's digest. `None` means the hash of the pair itself.
    pub(super) digest: Option<u64>,
    /// The hash to record in [`EntryHashes`], if the pair is an entry of a map.
    pub(super) entry_hash: Option<u64>,
}

/// An [`Image`] whose fields may still have unsorted hash tables. Commands wait while a sketch is
/// made, but not while it is finished.
#[derive(Debug)]
pub(crate) struct Sketch {
    image: Image,
    findings: Findings,
}

impl Sketch {
    /// Encodes the fields of `value`, and freezes its maps in constant time.
    pub(super) fn of<T>(value: &T, encoding: Encoding) -> Result<Self, ImageError>
    where
        T: Serialize + DeserializeOwned,
    {
        let echo = |fields: &[u8], entries: &Arc<Pairs>, writer: &mut Writer| {
            writer.value(&decode::<T>(fields, entries).map_err(EncodeError::Undecodable)?)
        };
        let (fields, maps, findings) = if encoding == Encoding::Plain {
            let (fields, maps) = stored_map::collecting(|| encoding.encode(value));
            (fields.map_err(ImageError::Value)?, maps, Findings::default())
        } else {
            let new_writer = || {
                let mut writer = Writer::new(usize::MAX);
                writer.maps = Some(Vec::new());
                writer
            };
            let written = if encoding == Encoding::Guessed {
                let echo = |fields: &[u8], it: &mut Writer| echo(fields, &Arc::default(), it);
                protocol_5::write(&new_writer, &|writer| writer.value(value), &echo)
            } else {
                let mut writer = new_writer();
                writer.value(value).map(|()| writer)
            };
            let Writer { bytes, maps, findings, .. } = written.map_err(ImageError::Value)?;
            let root = |map: Box<dyn Any>| *map.downcast().expect("a map offers its root");
            (bytes, maps.into_iter().flatten().map(root).collect(), findings)
        };
        let reload = |fields: &[u8], entries: &Arc<Pairs>, encoding| {
            Self::of(&decode::<T>(fields, entries)?, encoding)
        };
        let (digest, entry_echoes) = Default::default();
        let image = Image { encoding, fields, digest, maps, entry_echoes, echo, reload };
        Ok(Self { image, findings })
    }

    /// Reports a map that was encoded with the fields, because its entries contain a lock and so
    /// cannot be frozen.
    pub(super) fn locked_map(&self) -> Option<Unstable> {
        let offset = self.findings.locked_maps.first()?;
        Some(Unstable::Lock { path: Tree::of(&self.image.fields).ok()?.path(*offset) })
    }

    /// Sorts the hash tables among the fields.
    pub(super) fn finish(self) -> Result<Image, ImageError> {
        let (Self { mut image, findings }, mut respelt) = (self, None);
        if image.encoding != Encoding::Marked {
            return Ok(image);
        }
        if findings.need_echo() {
            let ((entries, _), echo) = (image.reload_sample()?, image.echo);
            let echo = |fields: &[u8], writer: &mut Writer| {
                writer.maps = Some(Vec::new());
                echo(fields, &entries, writer)
            };
            let draft = Draft { bytes: image.fields, findings };
            image.fields = draft.sorted(&echo).map_err(ImageError::Value)?;
            respelt = draft.respelt(&image.fields, &echo);
        }
        image.digest = Some(short_hash(&[respelt.as_ref().unwrap_or(&image.fields)]));
        Ok(image)
    }
}

/// Restores a value of one type from its fields and entries, and encodes it.
type Reload = fn(&[u8], &Arc<Pairs>, Encoding) -> Result<Sketch, ImageError>;

/// The encoded fields and the frozen maps of a value.
pub(crate) struct Image {
    encoding: Encoding,
    fields: Vec<u8>,
    /// The hash of the canonical fields, unless the encoding is an older one.
    digest: Option<u64>,
    maps: Vec<Box<dyn Frozen>>,
    /// One for each type of map. Most types never need them.
    entry_echoes: OnceLock<Result<Vec<(TypeId, EntryEcho)>, ImageError>>,
    /// Restores a value of this type, and writes it.
    echo: fn(&[u8], &Arc<Pairs>, &mut Writer) -> Written,
    reload: Reload,
}

impl Image {
    pub(super) const fn encoding(&self) -> Encoding {
        self.encoding
    }

    /// Visits the pairs that differ between two images of one encoding, either of which may be
    /// absent. Fails if an entry of `old` no longer has its `stored` hash.
    pub(super) fn compare(
        [old, new]: [Option<&Self>; 2],
        stored: Option<&EntryHashes>,
        visit: Visit<'_>,
    ) -> Result<(), ImageError> {
        let mut visit = |[old, new]: [_; 2]| {
            if old != new {
                visit(old, new);
            }
        };
        for number in 0.. {
            match [old, new].map(|image| image?.chunk(number)) {
                [None, None] => break,
                chunks => visit(chunks),
            }
        }
        let mut compared = Ok(());
        for number in 1.. {
            let maps = [old, new].map(|image| image?.maps.get(number as usize - 1).map(|it| &**it));
            if let [None, None] = maps {
                break;
            }
            stored_map::compare(maps, &mut |before, after| {
                if compared.is_ok() {
                    let sides = [old.zip(before), new.zip(after)];
                    compared = Self::changed_entry(number, sides, stored).map(&mut visit);
                }
            });
        }
        compared
    }

    /// Returns all pairs.
    pub(super) fn pairs(&self) -> Result<Pairs, ImageError> {
        let mut pairs = Pairs::new();
        let mut add = |_, new: Option<Encoded>| pairs.extend(new.map(|it| (it.key, it.value)));
        Self::compare([None, Some(self)], None, &mut add).map(|()| pairs)
    }

    /// Checks that this program can restore the value: decoding and encoding it again must give the
    /// same content.
    ///
    /// A checkpoint stores a value as key-value pairs: one for each entry of its `Map`s, and a few
    /// chunks with the rest of the value, `self.fields`. To save time, the check first tries only
    /// those chunks and `changed`, the entries that have changed since the last checkpoint.
    ///
    /// Returns `Some` as a warning if nothing is lost but the bytes vary. It names the part that
    /// varies, such as a hash table that the encoder has not recognised and so has not sorted.
    pub(super) fn read_back(&self, mut changed: Pairs) -> Result<Option<Unstable>, ImageError> {
        // Decodes a value, and encodes it as pairs again.
        let reload = |fields: &[u8], entries: &Arc<Pairs>| {
            (self.reload)(fields, entries, self.encoding)?.finish()?.pairs()
        };
        let check = |pairs: Pairs| {
            let pairs = Arc::new(pairs);
            let again = reload(&self.fields, &pairs)?;
            if *pairs == again {
                return Ok(None);
            }
            // The bytes differ, but perhaps only in the order of a hash table. The older encodings
            // have their own test for that, which cannot name the field that differs.
            if self.encoding != Encoding::Marked {
                let joined = |pairs: &Pairs| pairs.values().flatten().copied().collect::<Vec<_>>();
                let is_same = protocol_5::is_read_back(&joined(&pairs), &joined(&again));
                return if is_same { Ok(None) } else { Err(ImageError::Changes) };
            }
            // Join the pairs of each value into one encoding, and compare the two. `echo` lets the
            // comparison decode and encode further bytes, to tell hash tables from ordered
            // collections.
            let whole = |pairs: &Pairs| with_entries(&fields_of(pairs), pairs);
            let echo = |bytes: &[u8]| {
                catching(|| whole(&reload(bytes, &Arc::default()).ok()?).ok()).ok()?
            };
            difference::check(&whole(&pairs)?, &whole(&again)?, &echo).map_err(ImageError::Value)
        };
        // Add all chunks of the encoded fields.
        changed.extend((0..).map_while(|number| self.chunk(number)).map(|it| (it.key, it.value)));
        // The type may fail to decode without its unchanged entries, so retry with all pairs.
        check(changed).or_else(|_| check(self.pairs()?))
    }

    fn chunk(&self, number: u32) -> Option<Encoded> {
        let value = self.fields.chunks(CHUNK_BYTES).nth(number as usize)?.to_vec();
        let digest = self.digest.map(|digest| if number == 0 { digest } else { 0 });
        Some(Encoded { key: pair_key(0, &number.to_be_bytes()), value, digest, entry_hash: None })
    }
}

impl fmt::Debug for Image {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Image").field("maps", &self.maps.len()).finish_non_exhaustive()
    }
}

/// Joins the checkpoint pairs of one value. Returns the value's encoding, and the bytes to pass to
/// [`decode_joined`]. Those bytes include the entries of its maps, except in the plain encoding.
///
/// `marked` is the variant of the marked encoding that this checkpoint uses. A value's own bytes
/// show only whether it is plain or marked.
pub(super) fn whole(pairs: &Pairs, marked: Encoding) -> Result<(Encoding, Vec<u8>), DecodeError> {
    let fields = fields_of(pairs);
    Ok(match Encoding::of(&fields) {
        Encoding::Plain => (Encoding::Plain, fields),
        _ => (marked, with_entries(&fields, pairs)?),
    })
}

fn fields_of(pairs: &Pairs) -> Vec<u8> {
    stored_map::values_of(pairs, 0).collect::<Vec<_>>().concat()
}

fn decode<T: DeserializeOwned>(fields: &[u8], entries: &Arc<Pairs>) -> Result<T, DecodeError> {
    decode_joined(&joined(fields, entries)?, entries)
}

/// Returns marked fields with their entries, and plain ones as they are.
fn joined<'a>(fields: &'a [u8], entries: &Pairs) -> Result<Cow<'a, [u8]>, DecodeError> {
    match Encoding::of(fields) {
        Encoding::Plain => Ok(fields.into()),
        _ => with_entries(fields, entries).map(Cow::from),
    }
}

/// Decodes a stored value from the bytes that `whole` has returned.
///
/// In the plain encoding, those bytes have only a number for each `Map`, which then looks up its
/// content in `entries`. The marked encoding has the content in place, and ignores `entries`.
pub(super) fn decode_joined<T: DeserializeOwned>(
    whole: &[u8],
    entries: &Arc<Pairs>,
) -> Result<T, DecodeError> {
    let decode = || decode_nested(whole, STORED_DEPTH_MAX);
    match Encoding::of(whole) {
        Encoding::Plain => stored_map::restoring(entries, decode),
        _ => decode(),
    }
}

/// Replaces each placeholder with its map, so that serde finds a map wherever it has written one.
fn with_entries(fields: &[u8], entries: &Pairs) -> Result<Vec<u8>, DecodeError> {
    let pieces = split_at_extensions(fields)?;
    let mut whole = Vec::with_capacity(entries.values().map(Vec::len).sum());
    for (number, piece) in (0..).zip(pieces) {
        if number > 0 {
            Header::Map.write(stored_map::values_of(entries, number).count(), &mut whole);
            for entry in stored_map::values_of(entries, number) {
                whole.extend_from_slice(
                    entry.strip_prefix(&ENTRY_HEAD).ok_or(DecodeError::MalformedEntry)?,
                );
            }
        }
        whole.extend_from_slice(piece);
    }
    Ok(whole)
}
