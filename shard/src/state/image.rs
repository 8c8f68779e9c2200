//! A value as it was when a checkpoint began, and its pairs.
//!
//! ```text
//! 0 u32 BE | chunk u32 BE    a chunk of the encoded fields, without the entries of their maps
//! number u32 BE | key        an entry of the map with that number, from 1: (key, value)
//! ```
//!
//! Among the fields, a map is its number in the plain encoding, and a placeholder in the marked
//! one.

use std::fmt;
use std::sync::Arc;

use quorate_replicator::msgpack::{MARK, split_at_extensions};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::encoding::writer::{self, Header, Writer, Written};
use super::encoding::{CHANGES, Encoding, decode_nested, is_read_back, write_marked};
use super::stored_map::{self, Encoded, Entry, Frozen, Pairs};
use crate::limits::STORED_DEPTH_MAX;

/// The fields are cut into chunks, because the values of a checkpoint are limited.
const CHUNK_BYTES: usize = 1 << 20;

/// Begins a marked entry: the mark, and the header of a list of two.
const ENTRY_HEAD: [u8; 2] = [MARK, 0x92];

/// Receives the old and the new form of a pair that has changed.
pub(super) type Visit<'a> = &'a mut dyn FnMut(Option<Encoded>, Option<Encoded>);

/// The encoded fields and the frozen maps of a value.
pub(crate) struct Image {
    fields: Vec<u8>,
    maps: Vec<Arc<dyn Frozen>>,
    /// Restores a value of this type, and writes it.
    echo: fn(&[u8], &Arc<Pairs>, &mut Writer) -> Written,
    /// Restores a value of this type, and returns its image.
    reload: fn(&[u8], &Arc<Pairs>) -> Result<Self, String>,
}

impl Image {
    /// Encodes the fields of `value`, and freezes its maps in constant time.
    pub(super) fn of<T>(value: &T, encoding: Encoding) -> Result<Self, String>
    where
        T: Serialize + DeserializeOwned,
    {
        let echo = |fields: &[u8], entries: &Arc<Pairs>, writer: &mut Writer| {
            writer.value(&decode::<T>(fields, entries).map_err(writer::Error::Custom)?)
        };
        let (fields, maps) = if encoding == Encoding::Plain {
            let (fields, maps) = stored_map::collecting(|| encoding.encode(value));
            (fields.map_err(|problem| format!("it {problem}"))?, maps)
        } else {
            let new_writer = || {
                let mut writer = Writer::new(usize::MAX);
                writer.maps = Some(Vec::new());
                writer
            };
            let echo = |fields: &[u8], writer: &mut Writer| echo(fields, &Arc::default(), writer);
            let written = write_marked(&new_writer, &|writer| writer.value(value), &echo);
            let Writer { bytes, maps, .. } = written.map_err(|problem| format!("it {problem}"))?;
            let maps = maps.into_iter().flatten();
            (bytes, maps.map(|map| *map.downcast().expect("a map offers its root")).collect())
        };
        let reload = |fields: &[u8], entries: &Arc<Pairs>| {
            Self::of(&decode::<T>(fields, entries)?, Encoding::of(fields))
        };
        Ok(Self { fields, maps, echo, reload })
    }

    pub(super) fn encoding(&self) -> Encoding {
        Encoding::of(&self.fields)
    }

    /// Visits the pairs that differ between two images, either of which may be absent.
    pub(super) fn compare(
        old: Option<&Self>,
        new: Option<&Self>,
        visit: Visit<'_>,
    ) -> Result<(), String> {
        if old.zip(new).is_some_and(|(old, new)| old.encoding() != new.encoding()) {
            return Self::compare(old, None, visit).and_then(|()| Self::compare(None, new, visit));
        }
        let mut visit = |old, new| {
            if old != new {
                visit(old, new);
            }
        };
        for number in 0.. {
            let [old, new] = [old, new].map(|image| image?.chunk(number));
            if old.is_none() && new.is_none() {
                break;
            }
            visit(old, new);
        }
        let mut failure = None;
        for number in 1.. {
            let maps = [old, new].map(|image| image?.maps.get(number as usize - 1).map(|it| &**it));
            if let [None, None] = maps {
                break;
            }
            stored_map::compare(maps, &mut |before, after| {
                let [old, new] = [old.zip(before), new.zip(after)].map(|side| {
                    let (image, entry) = side.filter(|_| failure.is_none())?;
                    image.entry(number, entry).map_err(|problem| failure = Some(problem)).ok()
                });
                visit(old, new);
            });
        }
        failure.map_or(Ok(()), |problem| Err(format!("an entry of one of its maps {problem}")))
    }

    /// Returns all pairs.
    pub(super) fn pairs(&self) -> Result<Pairs, String> {
        let mut pairs = Pairs::new();
        Self::compare(None, Some(self), &mut |_, new| pairs.extend(new)).map(|()| pairs)
    }

    /// Checks that this program can restore the fields and the `changed` pairs as they are.
    pub(super) fn read_back(&self, mut changed: Pairs) -> Result<(), String> {
        let check = |pairs: Pairs| {
            let pairs = Arc::new(pairs);
            let again = (self.reload)(&self.fields, &pairs)?.pairs()?;
            let joined = |pairs: &Pairs| pairs.values().flatten().copied().collect::<Vec<_>>();
            let is_same = *pairs == again || is_read_back(&joined(&pairs), &joined(&again));
            if is_same { Ok(()) } else { Err(CHANGES.to_owned()) }
        };
        changed.extend((0..).map_while(|number| self.chunk(number)));
        // A type may insist on entries that have not changed.
        check(changed).or_else(|_| check(self.pairs()?))
    }

    fn chunk(&self, number: u32) -> Option<Encoded> {
        let chunk = self.fields.chunks(CHUNK_BYTES).nth(number as usize)?;
        Some(([[0; 4], number.to_be_bytes()].concat(), chunk.to_vec()))
    }

    fn entry(&self, number: u32, entry: &dyn Entry) -> Result<Encoded, String> {
        let prefix = number.to_be_bytes();
        let echo = |entry: &[u8], writer: &mut Writer| {
            (self.echo)(&self.fields, &Arc::new([(prefix.into(), entry.into())].into()), writer)
        };
        let (key, value) = entry.encode(self.encoding(), &echo)?;
        Ok(([&prefix[..], &key].concat(), value))
    }
}

impl fmt::Debug for Image {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Image").field("maps", &self.maps.len()).finish_non_exhaustive()
    }
}

/// Decodes a value from its pairs, and returns it with its image.
pub(super) fn restore<T: Serialize + DeserializeOwned>(
    pairs: &Arc<Pairs>,
) -> Result<(T, Image), String> {
    let fields = stored_map::values_of(pairs, 0).collect::<Vec<_>>().concat();
    let value = decode(&fields, pairs)?;
    Image::of(&value, Encoding::of(&fields)).map(|image| (value, image))
}

fn decode<T: DeserializeOwned>(fields: &[u8], entries: &Arc<Pairs>) -> Result<T, String> {
    match Encoding::of(fields) {
        Encoding::Plain => {
            stored_map::restoring(entries, || decode_nested(fields, STORED_DEPTH_MAX))
        }
        Encoding::Marked => decode_nested(&with_entries(fields, entries)?, STORED_DEPTH_MAX),
    }
}

/// Replaces each placeholder with its map, so that serde finds a map wherever it has written one.
fn with_entries(fields: &[u8], entries: &Pairs) -> Result<Vec<u8>, String> {
    let pieces = split_at_extensions(fields).map_err(|error| error.to_string())?;
    let mut whole = Vec::with_capacity(entries.values().map(Vec::len).sum());
    for (number, piece) in (0..).zip(pieces) {
        if number > 0 {
            Header::Map.write(stored_map::values_of(entries, number).count(), &mut whole);
            for entry in stored_map::values_of(entries, number) {
                whole.extend_from_slice(
                    entry.strip_prefix(&ENTRY_HEAD).ok_or("an entry is malformed")?,
                );
            }
        }
        whole.extend_from_slice(piece);
    }
    Ok(whole)
}
