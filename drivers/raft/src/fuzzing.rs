//! Entry points for `fuzz/`. Each decodes its input and, if valid, encodes it again.

use bytes::Bytes;
use quorate_driver_api::codec::Malformed;

use crate::core::{read_message, write_message};
use crate::forming::Introduction;
use crate::head::{Envelope, Head, encode_hello};
use crate::membership::{ChangeEntry, Mark};
use crate::state_record::StateRecord;

/// Returns whether `head` is that of a hello, the only message without a term.
pub fn is_hello(head: &[u8]) -> bool {
    matches!(Head::read(head), Ok(Head::Hello(_)))
}

/// Round-trips the head of a message. Surplus bodies are ignored.
pub fn head(bytes: &[u8], bodies: &[Bytes]) -> Option<Bytes> {
    read_head(bytes, bodies).ok()
}

fn read_head(bytes: &[u8], bodies: &[Bytes]) -> Result<Bytes, Malformed> {
    match Head::read(bytes)? {
        Head::Hello(hello) => Ok(encode_hello(&hello)),
        Head::Sleep { envelope, term, last } => Ok(envelope.encode_sleep(term, last)),
        Head::Snapshot { envelope, header } => Ok(envelope.encode_snapshot(header)),
        Head::Raft { envelope, count, mut reader } => {
            let Envelope { from_id, to_id, .. } = envelope;
            let mut bodies = bodies.iter().cloned();
            let mut writer = envelope.begin_raft(count);
            for _ in 0..count {
                let message = read_message(&mut reader, &mut bodies, from_id, to_id)?;
                assert!(write_message(&message, &mut writer, &mut Vec::new()), "{message:?}");
            }
            reader.finish()?;
            Ok(writer.finish())
        }
    }
}

/// Round-trips a mark: the members at an index, as stored in checkpoints and snapshots.
pub fn mark(bytes: &[u8]) -> Option<Bytes> {
    Mark::decode(bytes).ok().map(|mark| mark.encode())
}

/// Round-trips a membership change entry.
pub fn change(bytes: &[u8]) -> Option<Bytes> {
    ChangeEntry::decode(bytes).ok().map(|change| change.encode())
}

/// Round-trips the state record: term, vote and identity.
pub fn stored(bytes: &[u8]) -> Option<Bytes> {
    StateRecord::decode(bytes).ok().map(|record| record.encode())
}

/// Checks that a valid introduction survives another encoding, which may have other bytes.
pub fn introduction(bytes: &[u8]) {
    if let Ok(introduction) = Introduction::decode(bytes) {
        assert_eq!(Introduction::decode(&introduction.encode()), Ok(introduction));
    }
}
