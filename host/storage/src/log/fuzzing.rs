//! Builds segments with valid checksums and arbitrary records, for fuzzing recovery.

use quorate_replicator::GroupId;

use super::format::{
    BLOCK_HEADER, BlockHeader, BlockKind, RUN_HEADER, SECTOR, SegmentHeader, run_seal, seed,
};

/// The contents of a block, before its checksums are computed.
#[derive(Clone, Copy, Debug)]
pub struct Block<'a> {
    /// 0 for a data block, 1 for a segment head, any other value for a close block.
    pub kind: u8,
    /// The record count that the header claims.
    pub records: u32,
    /// Arbitrary bytes in place of the records.
    pub run: &'a [u8],
}

/// The first segment of a store, with as many of the blocks as fit.
pub fn segment(store: [u8; 16], segment_bytes: usize, blocks: &[Block<'_>]) -> Vec<u8> {
    let number = 1;
    let seed = seed(&store, number);
    let (mut lsn, mut chain) = (1, 0);
    let header = SegmentHeader {
        store,
        segment: number,
        first_lsn: lsn,
        chain,
        segment_bytes: segment_bytes as u64,
    };
    let mut bytes = header.encode().to_vec();
    for Block { kind, records, run } in blocks {
        let (run_head, runs_crc) = run_seal(seed, run);
        let mut header = BlockHeader {
            kind: match kind {
                0 => BlockKind::Data,
                1 => BlockKind::Head,
                _ => BlockKind::Close,
            },
            len: (RUN_HEADER + run.len()) as u32,
            records: *records,
            offset: bytes.len() as u32,
            runs_crc,
            lsn,
            oldest: number,
            chain,
            crc: 0,
        };
        let mut block = vec![0; BLOCK_HEADER];
        header.encode(seed, &mut block);
        block.extend_from_slice(&run_head);
        block.extend_from_slice(run);
        block.resize(block.len().next_multiple_of(SECTOR), 0);
        if bytes.len() + block.len() > segment_bytes {
            break;
        }
        bytes.extend_from_slice(&block);
        (lsn, chain) = (lsn + 1, header.crc);
    }
    bytes.resize(segment_bytes, 0);
    bytes
}

/// Returns the groups of the readable records twice: from their headers alone, and from full
/// decoding. The two lists must agree.
pub fn groups(run: &[u8]) -> (Vec<GroupId>, Vec<GroupId>) {
    let mut heads = super::format::Records::new(run.to_vec().into(), 0);
    let mut seen = Vec::new();
    while let Some((_, head)) = heads.peek() {
        seen.push(head.group);
        heads.skip_peeked();
    }
    let decoded = super::format::Records::new(run.to_vec().into(), 0);
    (seen, decoded.map_while(Result::ok).map(|(_, group, _)| group).collect())
}
