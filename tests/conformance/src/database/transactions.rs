//! The cases of commands, commits and queries.

use quorate_services::state::database::Database as _;

use super::factory::DatabaseFactory;
use super::instance::{Instance, Place, case, ensure, records_at};

/// A new database has no records. A commit stores and removes them in order, even without commands.
pub fn records_are_stored_replaced_and_removed<F: DatabaseFactory>(factory: &F) {
    case("records_are_stored_replaced_and_removed", || {
        let place = Place::new();
        let mut instance = Instance::open(factory, &place)?;
        ensure(instance.records()?.is_empty(), "a new database has no records")?;
        for commands in [0..2, 2..3, 3..3] {
            instance.run(commands)?;
        }
        instance.database.flush()?;
        drop(instance);
        let records = Instance::open(factory, &place)?.records()?;
        ensure(records == records_at(3), "the records are those that the commits have left")
    });
}

/// The result does not depend on how commands are grouped into commits, or on restarts.
pub fn same_commands_give_same_replies_and_content<F: DatabaseFactory>(factory: &F) {
    case("same_commands_give_same_replies_and_content", || {
        let places = [Place::new(), Place::new()];
        let mut at_once = Instance::open(factory, &places[0])?;
        let (expected, mut replies) = (at_once.run(0..12)?, Vec::new());
        for number in 0..12 {
            let mut restarted = Instance::open(factory, &places[1])?;
            replies.extend(restarted.run(number..number + 1)?);
            restarted.database.flush()?;
        }
        ensure(replies == expected, "replies depend only on the commands and their contexts")?;
        let content = Instance::open(factory, &places[1])?.content()?;
        ensure(content == at_once.content()?, "the content depends only on the commands")
    });
}

/// A query sees a commit at once, and nothing of an open transaction.
pub fn queries_see_only_commits<F: DatabaseFactory>(factory: &F) {
    case("queries_see_only_commits", || {
        let place = Place::new();
        let mut instance = Instance::open(factory, &place)?;
        let empty = instance.content()?;
        instance.apply(0..3)?;
        ensure(instance.content()? == empty, "a query sees nothing of an open transaction")?;
        instance.database.commit(&[])?;
        ensure(instance.content()? != empty, "a query sees a commit; do the commands change it?")
    });
}
