//! Entry points for `fuzz/`. Each decodes its input and, if valid, encodes it again.

use bytes::Bytes;
use quorate_driver_api::codec::{Malformed, Writer};

use crate::core::{read_message, wire, write_message};
use crate::hello::{Envelope, Head};
use crate::membership::{ChangeEntry, Mark};
use crate::state_record::StateRecord;

/// Round-trips the head of a message. Surplus bodies are ignored.
pub fn head(bytes: &[u8], bodies: &[Bytes]) -> Option<Bytes> {
    read_head(bytes, bodies).ok()
}

fn read_head(bytes: &[u8], bodies: &[Bytes]) -> Result<Bytes, Malformed> {
    match Head::read(bytes)? {
        Head::Hello(hello) => Ok(hello.encode()),
        Head::Sleep(envelope, term, last) => Ok(envelope.sleep(term, last)),
        Head::Snapshot(envelope, mut reader) => {
            let head = wire::SnapshotHead::read(&mut reader)?;
            reader.finish()?;
            let mut writer = envelope.begin_snapshot();
            head.write(&mut writer);
            Ok(writer.finish())
        }
        Head::Raft(envelope, count, mut reader) => {
            let Envelope { from_id, to_id, .. } = envelope;
            let mut bodies = bodies.iter().cloned();
            let mut writer: Writer = envelope.begin(count);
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
    StateRecord::decode(bytes).ok().map(|stored| stored.encode())
}
