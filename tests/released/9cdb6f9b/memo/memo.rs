//! A type whose replies, effects and checkpoints depend on the protocol version.

use quorate::state::{Context, Emits, Replicated};
use serde::{Deserialize, Serialize, Serializer};

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Memo {
    pub(crate) lines: Vec<String>,
    texts: OrderedHashSet,
}

/// Protocol version 5 sorts this collection because of its name. Later versions keep its order.
#[derive(Clone, Default, Deserialize)]
#[serde(transparent)]
pub(crate) struct OrderedHashSet(Vec<String>);

impl<'a> IntoIterator for &'a OrderedHashSet {
    type Item = &'a String;
    type IntoIter = std::slice::Iter<'a, String>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.iter()
    }
}

impl Serialize for OrderedHashSet {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self)
    }
}

/// `flatten` hides the fields from the nodes, so a log may have one that this program lacks.
#[derive(Serialize, Deserialize)]
pub(crate) struct Command<L = Line> {
    #[serde(flatten)]
    pub(crate) line: L,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Line {
    text: String,
}

impl Command {
    pub(crate) fn add(text: &str) -> Self {
        Self { line: Line { text: text.into() } }
    }
}

impl Replicated for Memo {
    const NAME: &str = "memo";
    type Command = Command;
    type Reply = OrderedHashSet;

    fn apply(&mut self, command: Command, context: &Context) -> OrderedHashSet {
        let text = command.line.text;
        assert!(std::env::var("PANIC_AT").ok().as_ref() != Some(&text), "PANIC_AT is set");
        // Effects need protocol version 5.
        let effect = if context.emit::<Self>(&text).is_ok() { "emitted" } else { "refused" };
        self.lines.push(format!("{text}: effect {effect}"));
        self.texts.0.push(text);
        self.texts.clone()
    }
}

impl Emits for Memo {
    type Effect = String;
}
