//! A history in a file: the genesis, and decided batches with their certificates.
//!
//! ```text
//!   quorate.hist.001 | start: group, genesis | earlier changes .. | batches .. | evidence ..
//!                    | end: first height, tip
//! ```
//!
//! Each record consists of a kind (1 byte), a length (4) and the content. A batch is stored as
//! header (186), certificate length (4), certificate and body. Validator changes that precede the
//! first batch have the same layout.
//!
//! The end record states which heights were written, so that readers detect a truncated file. That
//! record is unsigned: to be sure of the tail, an auditor must get the tip from another source.

use std::io::{self, Read, Write};

use data_encoding::HEXLOWER;

use crate::audit::{Audit, AuditError, AuditReport};
use crate::codec::{Malformed, Reader, Writer};
use crate::decided::Decided;
use crate::evidence::Evidence;
use crate::genesis::Genesis;
use crate::header::{HEADER_BYTES, Header, ValueId};
use crate::validator_history::ValidatorHistory;

/// Identifies the file format, and must not change.
const MAGIC: &[u8; 16] = b"quorate.hist.001";

/// Maximum size of a record, which exceeds the largest batch with its certificate.
pub const RECORD_BYTES_MAX: usize = 16 << 20;

const START: u8 = 1;
const CHANGE: u8 = 2;
const BATCH: u8 = 3;
const END: u8 = 4;
const EVIDENCE: u8 = 5;

/// Writes a history, whose batches the caller has verified with an [`Audit`].
#[derive(Debug)]
pub struct HistoryWriter<W> {
    to: W,
}

impl<W: Write> HistoryWriter<W> {
    /// Writes the start of a history file.
    ///
    /// # Errors
    ///
    /// The underlying writer failed. The same applies to the other methods.
    pub fn new(to: W, genesis: &Genesis, group: u32) -> io::Result<Self> {
        let mut writer = Self { to };
        writer.to.write_all(MAGIC)?;
        let start = Writer::default().u32(group).bytes(&genesis.encode()).done();
        writer.record(START, &[&start])?;
        Ok(writer)
    }

    /// Appends a validator change that precedes the file's first batch.
    ///
    /// # Errors
    ///
    /// See [`new`](Self::new).
    pub fn change(&mut self, decided: Decided<'_>) -> io::Result<()> {
        self.decided(CHANGE, decided)
    }

    /// Adds the next batch.
    ///
    /// # Errors
    ///
    /// See [`new`](Self::new).
    pub fn batch(&mut self, decided: Decided<'_>) -> io::Result<()> {
        self.decided(BATCH, decided)
    }

    /// Adds evidence, after the last batch.
    ///
    /// # Errors
    ///
    /// See [`new`](Self::new).
    pub fn evidence(&mut self, evidence: &Evidence) -> io::Result<()> {
        self.record(EVIDENCE, &[&evidence.encode()])
    }

    /// Writes the end record for the range from `first` to the given tip, and returns the writer.
    ///
    /// For an empty history, `first` and `height` are 0 and `id` is the chain id.
    ///
    /// # Errors
    ///
    /// See [`new`](Self::new).
    pub fn end(mut self, first: u64, height: u64, id: &ValueId) -> io::Result<W> {
        let end = Writer::default().u64(first).u64(height).bytes(id).done();
        self.record(END, &[&end])?;
        self.to.flush()?;
        Ok(self.to)
    }

    fn decided(&mut self, kind: u8, decided: Decided<'_>) -> io::Result<()> {
        let Decided { header, body, certificate } = decided;
        let front = Writer::default().bytes(header).long(certificate).done();
        self.record(kind, &[&front, body])
    }

    fn record(&mut self, kind: u8, parts: &[&[u8]]) -> io::Result<()> {
        let length: usize = parts.iter().map(|part| part.len()).sum();
        let bytes = u32::try_from(length).ok().filter(|_| length <= RECORD_BYTES_MAX);
        let Some(bytes) = bytes else {
            let problem = format!("a record of {length} bytes is longer than {RECORD_BYTES_MAX}");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, problem));
        };
        self.to.write_all(&Writer::default().u8(kind).u32(bytes).done())?;
        parts.iter().try_for_each(|part| self.to.write_all(part))
    }
}

/// The first problem found in a history file.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HistoryFileError {
    /// The file cannot be read.
    #[error("byte {at}: {error}")]
    Read {
        /// The byte offset of the failed read.
        at: u64,
        /// The cause.
        error: io::Error,
    },
    /// The file is corrupt, or is not a history file.
    #[error("byte {at}: {error}")]
    Malformed {
        /// The byte offset of the record.
        at: u64,
        /// The cause.
        error: Malformed,
    },
    /// The file belongs to a different cluster.
    #[error("wrong cluster: the genesis hash is {}, expected {}", HEXLOWER.encode(.found), HEXLOWER.encode(.wanted))]
    Genesis {
        /// The genesis hash in the file.
        found: [u8; 32],
        /// The genesis hash that the auditor expects.
        wanted: [u8; 32],
    },
    /// A batch fails verification or is out of sequence.
    #[error(transparent)]
    Audit(#[from] AuditError),
    /// The end record does not match the content of the file.
    #[error(
        "the end record (heights {first} to {height}, tip {}) does not match the content of the \
         file",
        HEXLOWER.encode(.id)
    )]
    End {
        /// The first height according to the end record.
        first: u64,
        /// The last height according to the end record.
        height: u64,
        /// The last header id according to the end record.
        id: ValueId,
    },
}

/// Verifies a history written by [`HistoryWriter`], reading one record at a time.
///
/// `genesis` must come from a trusted source: an attacker can forge a valid history for a genesis
/// that lists the attacker's keys. `tip` is a height and header id that the history must contain.
///
/// # Errors
///
/// Returns the first check that fails.
pub fn audit_history(
    from: impl Read,
    genesis: &Genesis,
    tip: Option<(u64, ValueId)>,
) -> Result<AuditReport, HistoryFileError> {
    let mut records = Records { from, at: 0, buffer: Vec::new() };
    records.magic()?;
    let (group, found) = match records.next()? {
        (START, at, record) => start(record).map_err(|error| malformed(at, error))?,
        (kind, at, _) => return Err(malformed(at, unexpected(kind))),
    };
    if genesis.hash() != found.hash() {
        let (found, wanted) = (found.hash(), genesis.hash());
        return Err(HistoryFileError::Genesis { found, wanted });
    }
    let mut changes = ValidatorHistory::new(&found, group);
    let mut audit: Option<Audit> = None;
    loop {
        let (kind, at, record) = records.next()?;
        match kind {
            CHANGE if audit.is_none() => {
                let decided = read_decided(record).map_err(|error| malformed(at, error))?;
                changes.push(decided).map_err(AuditError::from)?;
            }
            BATCH => {
                let decided = read_decided(record).map_err(|error| malformed(at, error))?;
                let audit = match &mut audit {
                    Some(audit) => audit,
                    None => {
                        let header = Header::decode(decided.header);
                        let first = header.map_err(|error| malformed(at, error))?.height;
                        audit.insert(begin(&found, group, &changes, first).require_tip(tip))
                    }
                };
                audit.add(decided)?;
            }
            EVIDENCE => {
                let evidence = Evidence::decode(record).map_err(|error| malformed(at, error))?;
                let audit =
                    audit.get_or_insert_with(|| begin(&found, group, &changes, 1).require_tip(tip));
                audit.evidence(evidence)?;
            }
            END => {
                let audit =
                    audit.unwrap_or_else(|| begin(&found, group, &changes, 1).require_tip(tip));
                let audited = audit.finish()?;
                let declared = end(record).map_err(|error| malformed(at, error))?;
                if declared != (audited.first, audited.height, audited.id) {
                    let (first, height, id) = declared;
                    return Err(HistoryFileError::End { first, height, id });
                }
                records.finished()?;
                return Ok(audited);
            }
            kind => return Err(malformed(at, unexpected(kind))),
        }
    }
}

/// Starts the audit. Height 1 must link to the chain id; the link of a later first height is not
/// checked.
fn begin(genesis: &Genesis, group: u32, changes: &ValidatorHistory, first: u64) -> Audit {
    if first <= 1 && changes.changed() == 0 {
        return Audit::new(genesis, group);
    }
    Audit::after(changes.clone(), first.saturating_sub(1).max(changes.changed()))
}

const WHAT: &str = "history of decided batches";

fn malformed(at: u64, error: Malformed) -> HistoryFileError {
    HistoryFileError::Malformed { at, error }
}

fn unexpected(kind: u8) -> Malformed {
    Malformed::new(WHAT, format!("unexpected record of kind {kind}"))
}

fn start(record: &[u8]) -> Result<(u32, Genesis), Malformed> {
    let mut reader = Reader::new(WHAT, record);
    Ok((reader.u32()?, Genesis::decode(reader.rest())?))
}

fn end(record: &[u8]) -> Result<(u64, u64, ValueId), Malformed> {
    let mut reader = Reader::new(WHAT, record);
    let declared = (reader.u64()?, reader.u64()?, reader.array()?);
    reader.end()?;
    Ok(declared)
}

fn read_decided(record: &[u8]) -> Result<Decided<'_>, Malformed> {
    let mut reader = Reader::new(WHAT, record);
    let header = reader.bytes(HEADER_BYTES)?;
    let certificate = reader.long()?;
    Ok(Decided { header, body: reader.rest(), certificate })
}

/// Reads one record after the other.
struct Records<R> {
    from: R,
    at: u64,
    buffer: Vec<u8>,
}

impl<R: Read> Records<R> {
    fn magic(&mut self) -> Result<(), HistoryFileError> {
        if self.array::<16>()? != *MAGIC {
            let problem = "wrong magic bytes; expected a file written by `quorate audit --export`";
            return Err(malformed(0, Malformed::new(WHAT, problem)));
        }
        Ok(())
    }

    /// Returns the kind, offset and content of the next record.
    fn next(&mut self) -> Result<(u8, u64, &[u8]), HistoryFileError> {
        let at = self.at;
        let [kind, length @ ..] = self.array::<5>()?;
        let length = u32::from_le_bytes(length);
        if usize::try_from(length).is_ok_and(|length| length > RECORD_BYTES_MAX) {
            let problem = format!("a record of {length} bytes is longer than {RECORD_BYTES_MAX}");
            return Err(malformed(at, Malformed::new(WHAT, problem)));
        }
        self.buffer.clear();
        // The length is untrusted, so allocate only for bytes that are actually read.
        let read = (&mut self.from).take(length.into()).read_to_end(&mut self.buffer);
        let read = read.map_err(|error| HistoryFileError::Read { at, error })? as u64;
        self.at += read;
        if read < u64::from(length) {
            return Err(self.truncated());
        }
        Ok((kind, at, &self.buffer))
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], HistoryFileError> {
        let mut array = [0; N];
        match self.from.read_exact(&mut array) {
            Ok(()) => {
                self.at += N as u64;
                Ok(array)
            }
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(self.truncated()),
            Err(error) => Err(HistoryFileError::Read { at: self.at, error }),
        }
    }

    fn truncated(&self) -> HistoryFileError {
        malformed(self.at, Malformed::new(WHAT, "the file is truncated: the end record is missing"))
    }

    /// Checks that the input has no trailing bytes.
    fn finished(&mut self) -> Result<(), HistoryFileError> {
        let at = self.at;
        match (&mut self.from).take(1).read_to_end(&mut self.buffer) {
            Ok(0) => Ok(()),
            Ok(_) => {
                Err(malformed(at, Malformed::new(WHAT, "trailing bytes after the end record")))
            }
            Err(error) => Err(HistoryFileError::Read { at, error }),
        }
    }
}
