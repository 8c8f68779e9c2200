//! Generates a suite from the list of its cases.

/// Defines the function that runs a suite, and its `CASES`.
macro_rules! cases {
    ($(#[$doc:meta])* fn $suite:ident($factory:ident) { $($case:ident,)* }) => {
        $(#[$doc])*
        pub fn $suite<F: $factory>(factory: F) -> &'static [&'static str] {
            $($case(&factory);)*
            CASES
        }
        $crate::cases::cases!(@names $($case)*);
    };
    ($(#[$doc:meta])* async fn $suite:ident($factory:ident) { $($case:ident,)* }) => {
        $(#[$doc])*
        pub async fn $suite<F: $factory>(factory: F) -> &'static [&'static str] {
            $($case(&factory).await;)*
            CASES
        }
        $crate::cases::cases!(@names $($case)*);
    };
    (@names $($case:ident)*) => {
        /// The names of all cases, in the order in which the suite runs them.
        pub const CASES: &[&str] = &[$(stringify!($case)),*];
    };
}

pub(crate) use cases;
