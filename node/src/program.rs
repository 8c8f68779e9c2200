//! The name under which this program appears in its help, messages and advice.

use std::sync::OnceLock;

/// The name of the stock program, which the texts in the source use.
pub(crate) const STOCK: &str = "quorate";

static NAME: OnceLock<&str> = OnceLock::new();

/// Names the program. A process runs one command, so a later call has no effect.
pub(crate) fn set_name(name: &'static str) {
    NAME.get_or_init(|| name);
}

pub(crate) fn name() -> &'static str {
    NAME.get().unwrap_or(&STOCK)
}

/// Makes the commands that `text` suggests in backticks name this program. The stock program could
/// not open the data of an application.
pub(crate) fn rename_in_advice(text: &str) -> String {
    text.replace("`quorate ", &format!("`{} ", name()))
}
