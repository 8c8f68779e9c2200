//! The steps of a state whose machine has a [database](crate::database).

use bytes::Bytes;
use quorate_replicator::support::own_disk::{DatabaseError, Export, OwnDisk};
use quorate_replicator::{GroupId, planted};

use super::{GroupState, SESSION_KEY, StateCheckpoint};
use crate::database::{Head, Stamp, omission_record};

impl GroupState {
    pub(crate) const fn group(&self) -> GroupId {
        self.group
    }

    pub(crate) const fn has_database(&self) -> bool {
        self.stale_omissions.is_some()
    }

    /// # Panics
    ///
    /// Unless the state [has a database](Self::has_database), and is not lent.
    pub(crate) fn database(&mut self) -> &mut dyn OwnDisk {
        self.machine.own_disk().expect("the machine has a database")
    }

    /// Commits the batches of a job, with all that the host needs to resume after them. `mark` was
    /// delivered with the last one.
    pub(crate) fn commit(&mut self, stamp: Stamp, mark: Bytes) -> Result<(), DatabaseError> {
        let (group, index, history) = (self.group.number(), self.applied(), self.history.hash());
        let head = Head { stamp, group, index, history, mark, metadata: self.metadata().into() };
        let mut records = vec![head.record()];
        let stale = self.stale_omissions.iter_mut().flat_map(std::mem::take);
        records.extend(stale.map(|index| omission_record(index, None)));
        records.extend(
            self.omissions.iter().map(|(index, slots)| omission_record(*index, Some(slots))),
        );
        planted!(SkipsNotCommitted, records.truncate(1));
        let sessions = self.sessions.begin_checkpoint();
        planted!(SessionsNotCommitted, sessions = self.sessions.begin_checkpoint());
        records.extend(sessions.pairs(SESSION_KEY));
        self.database().commit(&records)
    }

    /// Commits a batch that was applied outside of a job, if the machine has a database. That is a
    /// temporary copy, which no node resumes from, so it needs no records.
    pub(crate) fn commit_copy(&mut self) -> Result<(), DatabaseError> {
        if self.has_database() { self.database().commit(&[]) } else { Ok(()) }
    }

    /// Returns a checkpoint that holds only the position, once the database has flushed it.
    pub(crate) fn flush(&mut self) -> Result<StateCheckpoint, DatabaseError> {
        let flush = |database: &mut dyn OwnDisk| {
            planted!(TrimmedUnflushed, return Ok(()));
            database.flush()
        };
        flush(self.database())?;
        Ok(self.position_checkpoint())
    }

    /// Returns a checkpoint with all sessions, and the export of the database's content.
    pub(crate) fn export(&mut self) -> Result<(StateCheckpoint, Export), DatabaseError> {
        let export = self.database().snapshot()?;
        let own = self.database().machine_records().into_iter();
        let host = Box::new(own.chain(self.sessions.all().pairs(SESSION_KEY)));
        Ok((StateCheckpoint { host, ..self.position_checkpoint() }, export))
    }

    fn position_checkpoint(&self) -> StateCheckpoint {
        let none = || Box::new(std::iter::empty());
        StateCheckpoint { words: self.metadata(), machine: none(), host: none() }
    }
}
