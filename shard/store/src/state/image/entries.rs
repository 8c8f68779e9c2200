//! Encodes the entries of a value's frozen maps, and checks that they have stayed frozen.

use std::any::Any;
use std::sync::Arc;

use super::{Encoded, EntryHashes, Image, Sketch, with_entries};
use crate::state::catalog::short_hash;
use crate::state::encoding::Encoding;
use crate::state::encoding::draft::{Draft, Echo};
use crate::state::encoding::findings::Findings;
use crate::state::encoding::tree::{Tree, local_hash};
use crate::state::encoding::writer::Writer;
use crate::state::image_error::ImageError;
use crate::state::stored_map::{Entry, Frozen, Pairs, pair_key};

/// How many entries of each map a checkpoint encodes again, to detect changes that bypassed the
/// map.
const RECHECKED_ENTRIES: usize = 1024;

impl Image {
    /// Checks that a sample of each map's entries still have their `stored` hashes. `turn` selects
    /// the sample, so that successive checkpoints cover all entries.
    pub(crate) fn recheck(&self, stored: &EntryHashes, turn: usize) -> Result<(), ImageError> {
        for (number, map) in (1..).zip(&self.maps).filter(|_| self.encoding == Encoding::Marked) {
            let first = turn % map.len().div_ceil(RECHECKED_ENTRIES).max(1) * RECHECKED_ENTRIES;
            for entry in map.entries().skip(first).take(RECHECKED_ENTRIES) {
                self.draft(number, entry, Some(stored))?;
            }
        }
        Ok(())
    }

    /// Returns the old and the new pair of an entry, or neither if it is known to be unchanged.
    pub(super) fn changed_entry(
        number: u32,
        [old, new]: [Option<(&Self, &dyn Entry)>; 2],
        stored: Option<&EntryHashes>,
    ) -> Result<[Option<Encoded>; 2], ImageError> {
        let [old, new] = [(old, stored), (new, None)].map(|(side, stored)| {
            side.map(|(image, entry)| image.draft(number, entry, stored).map(|it| (image, it)))
        });
        let [old, new] = match [old.transpose()?, new.transpose()?] {
            [Some((_, (old, _))), Some((_, (new, _)))] if old == new => return Ok([None, None]),
            sides => sides.map(|side| side.map(|(image, draft)| image.sort(number, draft))),
        };
        Ok([old.transpose()?, new.transpose()?])
    }

    /// Returns the pair of an entry, whose value is still a draft.
    fn draft(
        &self,
        number: u32,
        entry: &dyn Entry,
        stored: Option<&EntryHashes>,
    ) -> Result<(Encoded, Findings), ImageError> {
        let pair = |key: &[u8], value, entry_hash| Encoded {
            key: pair_key(number, key),
            value,
            digest: None,
            entry_hash,
        };
        if self.encoding != Encoding::Marked {
            let echo = |entry: &[u8], writer: &mut Writer| {
                (self.echo)(&self.fields, &Arc::new(only_entry(number, entry)), writer)
            };
            let [key, value] = entry.encode(self.encoding, &echo).map_err(ImageError::Entry)?;
            return Ok((pair(&key, value, None), Findings::default()));
        }
        let [key, draft] = entry.drafts().map_err(ImageError::Entry)?;
        let hash = local_hash((number, &key.bytes, draft.local_hash().map_err(ImageError::Entry)?));
        if stored.is_some_and(|stored| !stored.contains(&hash)) {
            let path = self.path_of_entry(number, &draft.bytes)?;
            return Err(ImageError::SharedEntry { path });
        }
        Ok((pair(&key.bytes, draft.bytes, Some(hash)), draft.findings))
    }

    /// Sorts the hash tables in the draft of an entry, and adds its digest.
    fn sort(
        &self,
        number: u32,
        (mut pair, findings): (Encoded, Findings),
    ) -> Result<Encoded, ImageError> {
        let mut respelt = None;
        if findings.need_echo()
            && let Some(echo) = self.entry_echo(number)?
        {
            let draft = Draft { bytes: pair.value, findings };
            pair.value = draft.sorted(echo).map_err(ImageError::Entry)?;
            respelt = draft.respelt(&pair.value, echo);
        }
        let canonical = respelt.as_ref().unwrap_or(&pair.value);
        pair.digest = self.digest.map(|_| short_hash(&[&number.to_be_bytes(), canonical]));
        Ok(pair)
    }

    /// Returns the echo of a map's entries, unless the type decodes that map in its own way.
    fn entry_echo(&self, number: u32) -> Result<Option<Echo<'_>>, ImageError> {
        let type_of = |map: &dyn Frozen| (map as &dyn Any).type_id();
        let echoes = self.entry_echoes.get_or_init(|| {
            let mut maps = self.reload_sample()?.1.image.maps;
            maps.sort_by_key(|map| (type_of(&**map), map.echo().is_none()));
            maps.dedup_by_key(|map| type_of(&**map));
            Ok(maps.iter().filter_map(|map| Some((type_of(&**map), map.echo()?))).collect())
        });
        let wanted = type_of(&*self.maps[number as usize - 1]);
        let echoes = echoes.as_ref().map_err(Clone::clone)?;
        Ok(echoes.iter().find(|(own, _)| *own == wanted).map(|(_, echo)| &**echo as _))
    }

    /// Restores the value with one entry of each map, or with all if the type insists on them.
    pub(super) fn reload_sample(&self) -> Result<(Arc<Pairs>, Sketch), ImageError> {
        let with = |count| {
            let mut entries = Pairs::new();
            for (number, map) in (1..).zip(&self.maps) {
                for entry in map.entries().take(count) {
                    let (Encoded { key, value, .. }, _) = self.draft(number, entry, None)?;
                    entries.insert(key, value);
                }
            }
            let entries = Arc::new(entries);
            (self.reload)(&self.fields, &entries, self.encoding).map(|it| (entries, it))
        };
        with(1).or_else(|_| with(usize::MAX))
    }

    fn path_of_entry(&self, number: u32, entry: &[u8]) -> Result<String, ImageError> {
        let empty = with_entries(&self.fields, &Pairs::new())?;
        let whole = with_entries(&self.fields, &only_entry(number, entry))?;
        let header = empty.iter().zip(&whole).take_while(|(one, other)| one == other).count();
        Ok(Tree::of(&whole).map_err(ImageError::Value)?.path(header + 1))
    }
}

fn only_entry(number: u32, entry: &[u8]) -> Pairs {
    [(pair_key(number, &[]), entry.into())].into()
}
