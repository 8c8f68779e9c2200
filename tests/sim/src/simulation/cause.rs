//! The likely causes of a failure.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    Order,
    Clock,
    Skipped,
    Encoding,
    Unstable,
    Unstorable,
    Panic,
    Invariant,
    Generator,
    ChangedRule,
    ChangedEffect,
    ChangedForm,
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
                "make the type decode what it encodes, or no node can store a checkpoint",
            ),
            Self::Unstable => (
                "a hash table or a lock that the encoding cannot handle",
                "change the field that the problem names; see docs/state.md",
            ),
            Self::Unstorable => (
                "a value that a checkpoint would not restore as it is",
                "change the field that the problem names, or no node can store a checkpoint",
            ),
            Self::ChangedEffect => (
                "an effect that has changed, although effects are hashed",
                "skip the default of a new field with `skip_serializing_if`, and emit anything new \
                 only from a new `VERSION` on",
            ),
            Self::Panic => (
                "a panic in the type, which would halt its group on every node",
                "refuse the command in its reply, before it changes anything",
            ),
            Self::Invariant => (
                "a broken invariant",
                "check the command in `apply`: other commands may come between a read and a write",
            ),
            Self::ChangedRule => (
                "a rule or a reply that has changed without a new `VERSION`",
                "raise `VERSION`, and keep the old behaviour while `context.version()` is below \
                 it; return it from `since` for a command with a new tagged or flattened part",
            ),
            Self::ChangedForm => (
                "a value or a command that the other program cannot decode",
                "give new fields a `#[serde(default)]`, rename nothing, and declare a new \
                 variant of a tagged or untagged enum with `since`",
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
