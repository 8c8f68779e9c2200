//! The extensions of a machine.
//!
//! An *extension* is a service, such as locks or events, that adds operations to the store's state
//! machine. It keeps its data in its own numbered tables within each namespace.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use crate::extension::idempotency::replies::Replies;
use crate::extension::rules::RuleBook;
use crate::store::jumps::JumpClock;
use crate::store::layout::TABLE_MAX;
use crate::{Extension, KINDS_FREE_FROM, Refusal, TABLES_FREE_FROM, envelope};

/// The registered extensions, looked up by operation kind or table number.
#[derive(Debug)]
pub(crate) struct Extensions {
    list: Vec<Arc<dyn Extension>>,
    pub(crate) rules: RuleBook,
    /// The name of the database, if the machine only holds its [guards](crate::Guards).
    pub(crate) database: Option<&'static str>,
    pub(crate) jump_clock: Arc<JumpClock>,
    /// Whether the node has had an operation or a row of an extension whose work can be slow.
    may_be_slow: AtomicBool,
}

impl Extensions {
    pub(crate) fn new(list: Vec<Arc<dyn Extension>>, rules: RuleBook) -> Self {
        for (index, one) in list.iter().enumerate() {
            assert!(!one.kinds().is_empty(), "{} declares no operation kinds", one.name());
            assert!(
                !uses_reserved_numbers(one.as_ref()),
                "{} uses numbers reserved for built-in services; applications take kinds from \
                 {KINDS_FREE_FROM} and tables from {TABLES_FREE_FROM} on",
                one.name()
            );
            for table in one.tables() {
                assert!(
                    (1..=TABLE_MAX).contains(&table.number),
                    "{} has table {}; tables are 1 to {TABLE_MAX}",
                    one.name(),
                    table.number
                );
            }
            for other in &list[index + 1..] {
                let apart = one.kinds().end() < other.kinds().start()
                    || other.kinds().end() < one.kinds().start();
                assert!(apart, "{} and {} share a kind of operation", one.name(), other.name());
                let shared = one
                    .tables()
                    .iter()
                    .find(|table| other.tables().iter().any(|other| other.number == table.number));
                assert!(shared.is_none(), "{} and {} share a table", one.name(), other.name());
            }
        }
        let (jump_clock, may_be_slow) = Default::default();
        Self { list, rules, database: None, jump_clock, may_be_slow }
    }

    /// Adds the extension of replicated types, whose name is not among the [`BUILT_IN`] ones.
    pub(crate) fn add_types(&mut self, types: Arc<dyn Extension>) {
        self.list.push(types);
    }

    /// Returns the names of the extensions that a data directory records.
    pub(crate) fn required_names(&self) -> impl Iterator<Item = String> {
        self.all().filter(|it| !it.is_optional()).map(|it| it.name().to_owned())
    }

    /// Returns the extension that handles an operation, with the operation's kind and body.
    pub(crate) fn of_op<'a>(
        &self,
        payload: &'a [u8],
    ) -> Result<(&dyn Extension, u16, &'a [u8]), Refusal> {
        let (kind, body) = envelope::open_op(payload)?;
        let extension = self.all().find(|extension| extension.kinds().contains(&kind));
        Ok((extension.ok_or(Refusal::UnknownKind { kind })?, kind, body))
    }

    pub(crate) fn is_renewal(&self, operation: &[u8]) -> bool {
        self.of_op(operation).is_ok_and(|(extension, kind, _)| extension.is_renewal(kind))
    }

    #[inline]
    pub(crate) fn note_use(&self, extension: &dyn Extension) {
        if extension.effort().is_some() {
            self.may_be_slow.store(true, Relaxed);
        }
    }

    #[inline]
    pub(crate) fn may_be_slow(&self) -> bool {
        self.may_be_slow.load(Relaxed)
    }

    pub(crate) fn is_disposable(&self, table: u8) -> bool {
        let mut tables = self.list.iter().flat_map(|extension| extension.tables());
        tables.any(|own| own.number == table && own.is_disposable)
    }

    /// Returns the names of the extensions that have data in a namespace. Disposable tables hold
    /// only bookkeeping, and do not count.
    pub(crate) fn with_rows(&self, view: crate::ShardView<'_>) -> Vec<&'static str> {
        let has_rows = |it: &&dyn Extension| {
            it.tables().iter().any(|table| !table.is_disposable && !view.is_empty(table.number))
        };
        self.all().filter(has_rows).map(Extension::name).collect()
    }

    pub(crate) fn of_table(&self, table: u8) -> Option<&dyn Extension> {
        let mut list = self.all().chain([&Replies as &dyn Extension]);
        list.find(|own| own.tables().iter().any(|own| own.number == table))
    }

    fn all(&self) -> impl Iterator<Item = &dyn Extension> {
        self.list.iter().map(AsRef::as_ref)
    }
}

/// The built-in services, which may use reserved numbers. The stored names must not change.
const BUILT_IN: [&str; 6] = ["kv", "state limit", "rules", "locks", "events", "etcd"];

/// Returns whether an extension that is not built in uses reserved kinds or tables.
fn uses_reserved_numbers(extension: &dyn Extension) -> bool {
    let is_reserved = *extension.kinds().start() < KINDS_FREE_FROM
        || extension.tables().iter().any(|table| table.number < TABLES_FREE_FROM);
    is_reserved && !BUILT_IN.contains(&extension.name())
}
