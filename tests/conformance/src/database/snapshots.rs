//! The cases of snapshots and installs.

use std::io::{self, Read};

use quorate_services::state::database::Database;
use quorate_storage::Keep;

use super::factory::DatabaseFactory;
use super::instance::{Instance, Place, case, ensure, records_at};

/// A snapshot that is written later, on another thread, lacks the commits since it was taken.
pub fn snapshot_has_the_content_of_its_moment<F: DatabaseFactory>(factory: &F) {
    case("snapshot_has_the_content_of_its_moment", || {
        let places = [Place::new(), Place::new()];
        let mut sender = Instance::open(factory, &places[0])?;
        sender.run(0..6)?;
        let (content, export) = (sender.content()?, sender.database.snapshot()?);
        let later = sender.run(6..12)?;
        let write = std::thread::spawn(move || {
            let mut snapshot = Vec::new();
            export(&mut snapshot).map(|()| snapshot)
        });
        let snapshot = write.join().map_err(|_| "writing a snapshot does not panic")??;

        let mut receiver = Instance::open(factory, &places[1])?;
        receiver.install(&snapshot[..], 6)?;
        ensure(receiver.content()? == content, "a snapshot has the content of its moment")?;
        let goes_on = receiver.run(6..12)? == later && receiver.content()? == sender.content()?;
        ensure(goes_on, "a snapshot has everything that later commands depend on")
    });
}

/// Nothing of the old content and records survives an install.
pub fn install_replaces_content_and_records<F: DatabaseFactory>(factory: &F) {
    case("install_replaces_content_and_records", || {
        for commands in [0, 3] {
            let places = [Place::new(), Place::new()];
            let mut sender = Instance::open(factory, &places[0])?;
            sender.run(0..commands)?;
            let mut receiver = Instance::open(factory, &places[1])?;
            receiver.run(0..12)?;
            receiver.install(&sender.snapshot()?[..], 7)?;
            ensure(receiver.content()? == sender.content()?, "an install replaces all content")?;
            ensure(receiver.records()? == records_at(7), "an install replaces all records")?;
        }
        Ok(())
    });
}

/// An install reports the error of its last read, and leaves the old content.
pub fn failed_install_changes_nothing<F: DatabaseFactory>(factory: &F) {
    struct Corrupt;

    impl Read for Corrupt {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            Err(io::Error::other("the snapshot is corrupt"))
        }
    }

    case("failed_install_changes_nothing", || {
        let places = [Place::new(), Place::new()];
        let mut sender = Instance::open(factory, &places[0])?;
        sender.run(0..12)?;
        let snapshot = sender.snapshot()?;
        let mut receiver = Instance::open(factory, &places[1])?;
        receiver.run(0..3)?;
        receiver.database.flush()?;
        let content = receiver.content()?;
        let corrupt = snapshot[..snapshot.len().saturating_sub(1)].chain(Corrupt);
        ensure(receiver.install(corrupt, 12).is_err(), "an install reports a failed read")?;

        let place = places[1].after_crash(Keep::All);
        let mut restarted = Instance::open(factory, &place)?;
        let is_unchanged = restarted.content()? == content && restarted.records()? == records_at(3);
        ensure(is_unchanged, "a failed install changes nothing")
    });
}

/// If the database claims canonical snapshots, they do not depend on its past or on its records.
pub fn canonical_snapshots_are_equal<F: DatabaseFactory>(factory: &F) {
    if !F::Database::HAS_CANONICAL_SNAPSHOTS {
        let reason = "the database does not claim canonical snapshots";
        return crate::skip::skip_case("canonical_snapshots_are_equal", reason);
    }
    case("canonical_snapshots_are_equal", || {
        let places = [Place::new(), Place::new()];
        let mut one = Instance::open(factory, &places[0])?;
        one.run(0..6)?;
        let mut other = Instance::open(factory, &places[1])?;
        other.run(0..30)?;
        other.install(&one.snapshot()?[..], 6)?;
        one.run(6..12)?;
        for number in 6..12 {
            other.apply(number..number + 1)?;
            other.database.commit(&[])?;
        }
        ensure(one.snapshot()? == other.snapshot()?, "equal contents give equal snapshots")
    });
}
