//! A decided height.

use bytes::Bytes;
use quorate_certificate::{Header, body_hash};
use quorate_driver_api::{Entry, Record};

use crate::message::body_parts;

/// A batch with its certificate, which this node has collected from votes or fetched from a peer.
#[derive(Debug)]
pub(crate) struct Decision {
    pub(super) entry: Entry,
    pub(super) header: Header,
    /// The encoded certificate.
    pub(super) proof: Bytes,
}

impl Decision {
    /// Returns the log record that marks the entry as decided.
    pub(super) fn record(&self) -> Record {
        Record::Decide { index: self.entry.index, tag: self.entry.tag, proof: self.proof.clone() }
    }
}

/// Returns the header of `entry` if it matches the entry's index, tag and body.
pub(super) fn header_of(entry: &Entry) -> Option<Header> {
    let header = Header::decode(&entry.head).ok()?;
    let (kind, bytes) = body_parts(&entry.body);
    let matches = header.height == entry.index
        && header.id() == entry.tag.0
        && header.kind == kind
        && header.body == body_hash(kind, &bytes);
    matches.then_some(header)
}
