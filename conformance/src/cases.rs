//! Generates a suite from the list of its cases.

/// Defines the function that runs a suite, and its `CASES`.
///
/// `new was old` marks a renamed case, and keeps `old` as a deprecated alias.
macro_rules! cases {
    ($(#[$doc:meta])* fn $suite:ident($factory:ident) { $($case:ident $(was $old:ident)?,)* }) => {
        $(#[$doc])*
        pub fn $suite<F: $factory>(factory: F) -> &'static [&'static str] {
            $($case(&factory);)*
            CASES
        }
        $($(
            #[doc = concat!("Former name of [`", stringify!($case), "`].")]
            #[deprecated = concat!("renamed to `", stringify!($case), "`")]
            pub fn $old<F: $factory>(factory: &F) {
                $case(factory)
            }
        )?)*
        $crate::cases::cases!(@names $([$($old)? $case])*);
    };
    (
        $(#[$doc:meta])*
        async fn $suite:ident($factory:ident) { $($case:ident $(was $old:ident)?,)* }
    ) => {
        $(#[$doc])*
        pub async fn $suite<F: $factory>(factory: F) -> &'static [&'static str] {
            $($case(&factory).await;)*
            CASES
        }
        $($(
            #[doc = concat!("Former name of [`", stringify!($case), "`].")]
            #[deprecated = concat!("renamed to `", stringify!($case), "`")]
            pub async fn $old<F: $factory>(factory: &F) {
                $case(factory).await
            }
        )?)*
        $crate::cases::cases!(@names $([$($old)? $case])*);
    };
    (@names $([$first:ident $($renamed:ident)?])*) => {
        /// The names of all cases, in the order in which the suite runs them.
        ///
        /// A renamed case is listed under its former name, because programs may match on it.
        pub const CASES: &[&str] = &[$(stringify!($first)),*];
    };
}

pub(crate) use cases;
