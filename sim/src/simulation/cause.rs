//! The likely causes of a failure.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    Order,
    Clock,
    Skipped,
    Encoding,
    Panic,
    Invariant,
    Generator,
    Unknown,
}

impl Cause {
    /// Returns the cause, and what to do about it.
    pub(super) const fn explain(self) -> (&'static str, &'static str) {
        match self {
            Self::Order => (
                "iteration of a `HashMap` or `HashSet`, or random numbers from the system",
                "use `BTreeMap`, `BTreeSet` or `Map`, and take random numbers from \
                 `context.random()`",
            ),
            Self::Clock => (
                "the wall clock, or a counter outside of the value",
                "use `context.log_time()`, or let the client put the time into its command",
            ),
            Self::Skipped => (
                "a field that serde skips, or stores only in part",
                "store the field; if it is a cache that changes no result, leave it out of `Debug`",
            ),
            Self::Encoding => (
                "`Serialize` and `Deserialize` do not match",
                "make the type decode what it encodes, or no node can restart from its checkpoint",
            ),
            Self::Panic => (
                "a panic in the type, which would stop its group on every node",
                "refuse the command in its reply, before it changes anything",
            ),
            Self::Invariant => (
                "a broken invariant",
                "check the command in `apply`: other commands may come between a read and a write",
            ),
            Self::Generator => {
                ("the generator of commands", "see the location of the panic, printed above")
            }
            Self::Unknown => (
                "state outside of the value, such as a `static`, or a fault in quorate",
                "if the type has no such state, please report this seed with your type",
            ),
        }
    }
}
