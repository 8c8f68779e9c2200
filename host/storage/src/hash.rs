//! BLAKE3 of several byte strings in a row.

/// Up to this many bytes are gathered on the stack.
const SMALL_BYTES_MAX: usize = 512;

/// What BLAKE3 hashes in one step with AVX2: eight chunks of 1 KiB.
const WIDE_BYTES: usize = 8 << 10;

/// Returns the hash of the concatenation of `parts`, of which only the last may be long.
///
/// After a short part, a `Hasher` works through single chunks until it reaches a multiple of
/// 8 KiB. Copying that much into one piece takes a fraction of the time.
pub fn hash_joined(parts: [&[u8]; 3]) -> blake3::Hash {
    let [first, second, last] = parts;
    let (front, bytes) = (first.len() + second.len(), parts.iter().map(|part| part.len()).sum());
    if bytes <= SMALL_BYTES_MAX {
        let mut gathered = [0; SMALL_BYTES_MAX];
        gathered[..first.len()].copy_from_slice(first);
        gathered[first.len()..front].copy_from_slice(second);
        gathered[front..bytes].copy_from_slice(last);
        return blake3::hash(&gathered[..bytes]);
    }
    match last.split_at(front.next_multiple_of(WIDE_BYTES).min(bytes) - front) {
        (_, []) => blake3::hash(&parts.concat()),
        (start, rest) => {
            blake3::Hasher::new().update(&[first, second, start].concat()).update(rest).finalize()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_of_any_length_are_hashed_like_one() {
        let bytes: Vec<u8> = (0..3 * WIDE_BYTES).map(|at| (at % 251) as u8).collect();
        let around = |at: usize| at - 1..=at + 1;
        let limits = [1, SMALL_BYTES_MAX, WIDE_BYTES, 2 * WIDE_BYTES];
        for end in limits.into_iter().flat_map(around) {
            for front in limits.into_iter().flat_map(around).filter(|front| *front <= end) {
                let parts = [&bytes[..front / 2], &bytes[front / 2..front], &bytes[front..end]];
                assert_eq!(hash_joined(parts), blake3::hash(&bytes[..end]), "{front}, {end}");
            }
        }
    }
}
