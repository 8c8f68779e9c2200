//! A whole shard as bytes: its checkpoint pairs in order, without the shard's prefix.
//!
//! ```text
//! image = pair...
//! pair  = key length u32 LE | key | value length u32 LE | value
//! ```

use quorate_replicator::{RestoreError, ShardKey};

use crate::checkpoint::shard_loader::{ShardLoader, damaged};
use crate::extension::extensions::Extensions;
use crate::store::deadline::Deadline;
use crate::store::layout::{self, CHANGES, HEAD, Part};
use crate::store::shard::ShardState;

/// Encodes a warm state. Equal states give equal bytes on all nodes.
pub(crate) fn encode(state: &ShardState) -> Vec<u8> {
    // The charge for each item exceeds its overhead here.
    let mut image = Vec::with_capacity(usize::try_from(state.bytes).unwrap_or(0));
    push_pair(&mut image, HEAD, &[], &layout::encode_head(&state.head()));
    for (table, row) in state.all_rows() {
        push_pair(&mut image, table, row.key(), row.stored());
    }
    for (number, change) in (state.changes.first()..).zip(state.changes.iter()) {
        push_pair(&mut image, CHANGES, &number.to_be_bytes(), &layout::encode_change(change));
    }
    image
}

/// Decodes a state with the checks of a restore, and adds its rows' deadlines to `deadlines`.
pub(crate) fn decode(
    shard: &ShardKey,
    mut image: &[u8],
    extensions: &Extensions,
    deadlines: &mut Vec<Deadline>,
) -> Result<ShardState, RestoreError> {
    let Some((Part::Head, head)) = take_pair(&mut image) else {
        return Err(damaged("head", shard));
    };
    let mut loader = ShardLoader::new(shard.clone(), head, extensions)?;
    while !image.is_empty() {
        match take_pair(&mut image) {
            Some((Part::Row { table, key }, value)) => loader.row(table, key, value, deadlines)?,
            Some((Part::Change { number }, value)) => loader.change(number, value)?,
            Some((Part::Head, _)) | None => return Err(damaged("row", shard)),
        }
    }
    loader.finish()
}

fn push_pair(image: &mut Vec<u8>, table: u8, key: &[u8], value: &[u8]) {
    let length = |bytes: usize| u32::try_from(bytes).expect("a row is below 4 GiB").to_le_bytes();
    image.extend_from_slice(&length(1 + key.len()));
    image.push(table);
    image.extend_from_slice(key);
    image.extend_from_slice(&length(value.len()));
    image.extend_from_slice(value);
}

fn take_pair<'a>(image: &mut &'a [u8]) -> Option<(Part<'a>, &'a [u8])> {
    Some((layout::parse_part(take_field(image)?)?, take_field(image)?))
}

fn take_field<'a>(image: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, rest) = image.split_first_chunk()?;
    let (field, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    *image = rest;
    Some(field)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::extension::rules::RuleBook;
    use crate::kv::KvExtension;
    use crate::rows::Cell;
    use crate::rows::mark::Mark;
    use crate::rows::row::Row;
    use crate::rows::table::KV_TABLE;
    use crate::store::changes::{Change, Written};
    use crate::store::shard::row_cost;

    #[test]
    fn image_round_trips_and_no_corruption_panics() {
        let extensions = Extensions::new(vec![Arc::new(KvExtension)], RuleBook::default());
        let shard = ShardKey::new("acme", "orders").unwrap();
        let decode = |image: &[u8]| decode(&shard, image, &extensions, &mut Vec::new());
        let mut state = ShardState::new();
        for key in [b"a", b"b"] {
            state.revision += 1;
            let (row, mark) = (Row::new(key, &[1; 30]), Mark::NEW);
            let written = Written::Put(row.clone());
            let change = Change { revision: state.revision, table: KV_TABLE, written, mark };
            state.bytes += row_cost(&row) + change.cost();
            state.rows_mut(KV_TABLE).insert(Cell { row, mark });
            state.changes.push(change);
        }
        let image = encode(&state);
        assert_eq!(encode(&decode(&image).unwrap()), image);
        for index in 0..image.len() {
            assert!(decode(&image[..index]).is_err(), "truncated to {index} bytes");
            for byte in [0, 1, 0x7f, 0xff] {
                let mut corrupt = image.clone();
                corrupt[index] = byte;
                let _ = decode(&corrupt);
            }
        }
    }
}
