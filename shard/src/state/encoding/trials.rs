//! Finds out whether a list or map of an unknown type keeps its order, by decoding it.
//!
//! Behind `#[serde(flatten)]`, a `HashMap` looks like an `IndexMap`, and a `HashSet` like a `Vec`.
//! In each *round*, the type decodes a changed encoding, and writes it again. That is the *echo*.
//!
//! ```text
//!   a list --> Repeat: does a repeated element return? -- yes ----------------> keeps its order
//!                | no, so it is a set                                             ^
//!                v                                                                |
//!   a map ---> Reverse: do the items return as they were passed? -- in all rounds +
//!                | not in this round
//!                v
//!              forgets its order, and may be sorted
//! ```
//!
//! A type that refuses a change gets its items unchanged, and a random hasher still gives it away.
//! Nothing is remembered, because the next collection in the same place may have another type.

use std::ops::Range;

use quorate_replicator::msgpack::Head;

use super::findings::{Doubt, Source};
use super::tree::{Item, Node, Tree};
use super::writer::{Header, MARKED};

/// How often neighbours must return as before. A hash table does that each time with a probability
/// of at most 9/16, and so passes in one of 10^18 cases.
const NEIGHBOURS_AS_PROOF: usize = 72;

/// Returns the echo of an encoding, unless the type refuses it.
pub(super) type Echo<'a> = &'a dyn Fn(&[u8]) -> Option<Vec<u8>>;

/// Returns the bytes of `tree`, in which all items that forget their order are sorted.
pub(super) fn sort(tree: &Tree<'_>, doubts: &[Doubt], echo: Echo<'_>) -> Vec<u8> {
    let mut bytes = [MARKED, tree.root().bytes()].concat();
    let ranges = |Doubt { at, items, .. }: &Doubt| {
        tree.node(*at).items().take(items.end).skip(items.start).map(|item| item.range())
    };
    let mut trials = Trials::new(tree, doubts);
    // Items that are sorted already have the same bytes with either result.
    trials.all.retain(|it| {
        it.has_inner || !ranges(it.doubt).is_sorted_by_key(|item| sort_key(&bytes[item]))
    });
    trials.run(tree, echo);
    // Inner collections come first, and keep their lengths.
    for trial in trials.all.iter().rev().filter(|it| it.forgets()) {
        let mut blocks = Vec::<Range<usize>>::new();
        for (item, link) in ranges(trial.doubt).zip([&Link::Broken].into_iter().chain(&trial.links))
        {
            match blocks.last_mut() {
                Some(block) if *link != Link::Broken => block.end = item.end,
                _ => blocks.push(item),
            }
        }
        let mut sorted = Vec::from_iter(blocks.iter().map(|it| sort_key(&bytes[it.clone()])));
        sorted.sort_unstable();
        let sorted = Vec::from_iter(sorted.into_iter().map(|(_, block)| block)).concat();
        bytes[blocks[0].start..][..sorted.len()].copy_from_slice(&sorted);
    }
    bytes
}

/// Texts are sorted as a `BTreeMap` sorts them, which then needs no trial. This must not change.
fn sort_key(item: &[u8]) -> (Option<&str>, &[u8]) {
    (if let Ok((Head::Text(text), _)) = Head::of(item) { Some(text) } else { None }, item)
}

/// Returns the offset of a collection among `doubts` whose order is part of its value.
pub(super) fn find_ordered(tree: &Tree<'_>, doubts: &[Doubt], echo: Echo<'_>) -> Option<usize> {
    let mut trials = Trials::new(tree, doubts);
    trials.run(tree, echo);
    trials.all.iter().find(|it| !it.forgets()).map(|it| it.doubt.at)
}

/// What the next round does to the items of a trial.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Repeat,
    /// Every other round reverses them.
    Reverse,
    Unchanged,
    Done,
}

/// How two neighbours have returned in all rounds.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Link {
    AsPassed,
    /// The type keeps their order, but its `Deserialize` is wrong. Reading back reports that.
    Swapped,
    Broken,
}

struct Trial<'a> {
    doubt: &'a Doubt,
    /// Whether it is a list with further doubts in its elements.
    has_inner: bool,
    stage: Stage,
    /// The rounds of this stage.
    rounds: usize,
    /// One for each pair of neighbours, from the first round on.
    links: Vec<Link>,
    /// Whether its items were passed in this round, and have not been found in the echo.
    is_awaited: bool,
}

impl Trial<'_> {
    fn begin(&mut self, stage: Stage) {
        (self.stage, self.rounds, self.is_awaited) = (stage, 0, false);
        self.links.clear();
    }

    fn forget(&mut self) {
        self.begin(Stage::Done);
        self.links.resize(self.doubt.items.len() - 1, Link::Broken);
    }

    fn forgets(&self) -> bool {
        self.links.contains(&Link::Broken)
    }

    fn is_reversed(&self) -> bool {
        self.stage == Stage::Reverse && self.rounds.is_multiple_of(2)
    }

    /// Records the indexes that the items of its collection have in the echo.
    fn record(&mut self, indexes: &[Option<usize>]) {
        let (indexes, is_reversed) = (&indexes[self.doubt.items.clone()], self.is_reversed());
        if indexes.contains(&None) {
            return;
        }
        if self.stage == Stage::Repeat {
            return self.begin(Stage::Reverse);
        }
        for (number, pair) in indexes.windows(2).enumerate() {
            let link =
                if (pair[0] > pair[1]) == is_reversed { Link::AsPassed } else { Link::Swapped };
            match self.links.get_mut(number) {
                Some(before) if *before != link => *before = Link::Broken,
                Some(_) => {}
                None => self.links.push(link),
            }
        }
        let is_shuffled =
            self.stage == Stage::Reverse && self.links.iter().any(|it| *it != self.links[0]);
        // A fixed hasher keeps the order of keys that collide, so their links prove nothing.
        if self.doubt.source == Source::Collection && (self.forgets() || is_shuffled) {
            return self.forget();
        }
        let mut blocks = self.links.split(|it| *it == Link::Broken).filter(|it| !it.is_empty());
        if blocks.all(|block| block.len() * self.rounds >= NEIGHBOURS_AS_PROOF) {
            self.stage = Stage::Done;
        }
        (self.rounds, self.is_awaited) = (self.rounds + 1, false);
    }
}

/// The trials of one encoding, which share their rounds.
struct Trials<'a> {
    /// In the order of their offsets.
    all: Vec<Trial<'a>>,
    /// The first stage that a trial of this round is in.
    boldest: Stage,
}

impl<'a> Trials<'a> {
    fn new(tree: &Tree<'_>, doubts: &'a [Doubt]) -> Self {
        let mut doubts = Vec::from_iter(doubts);
        doubts.sort_by_key(|doubt| doubt.at);
        let trial = |(number, &doubt): (usize, &&'a Doubt)| {
            let (node, next) = (tree.node(doubt.at), doubts.get(number + 1));
            let has_inner = !node.is_map() && next.is_some_and(|next| next.at < node.end);
            let stage = if node.is_map() { Stage::Reverse } else { Stage::Repeat };
            let mut trial =
                Trial { doubt, has_inner, stage, rounds: 0, links: Vec::new(), is_awaited: false };
            if doubt.source == Source::HashSet {
                trial.forget();
            }
            trial
        };
        Self { all: doubts.iter().enumerate().map(trial).collect(), boldest: Stage::Done }
    }

    fn run(&mut self, tree: &Tree<'_>, echo: Echo<'_>) {
        while self.is_open(tree.root()) {
            let mut changed = MARKED.to_vec();
            self.boldest = Stage::Done;
            self.write(tree.root(), &mut changed);
            let (echoed, boldest) = (echo(&changed), self.boldest);
            match echoed.as_deref().and_then(|it| Tree::of(it).ok()) {
                Some(echoed) => self.observe(tree.root(), echoed.root()),
                // Nobody can decode these bytes, so it only matters that all nodes have the same.
                None if boldest == Stage::Unchanged => self.all.iter_mut().for_each(Trial::forget),
                None => {}
            }
            // The boldest change is the likeliest cause of all that the echo lacks.
            let lacking = self.all.iter().filter(|it| it.is_awaited).map(|it| it.stage).min();
            for trial in self.all.iter_mut().filter(|it| it.is_awaited && Some(it.stage) == lacking)
            {
                match trial.stage {
                    Stage::Repeat | Stage::Reverse => trial.begin(Stage::Unchanged),
                    _ if boldest == Stage::Unchanged => trial.begin(Stage::Done),
                    _ => {}
                }
            }
        }
    }

    /// Returns the numbers of the trials whose collections begin within `offsets`.
    fn within(&self, offsets: Range<usize>) -> Range<usize> {
        let first = |offset| self.all.partition_point(|it| it.doubt.at < offset);
        first(offsets.start)..first(offsets.end)
    }

    /// Returns whether a trial of `node`, or within it, needs more rounds.
    fn is_open(&self, node: Node<'_>) -> bool {
        node.count().is_some()
            && self.all[self.within(node.start..node.end)].iter().any(|it| it.stage != Stage::Done)
    }

    /// Appends `node` with the changes of this round.
    fn write(&mut self, node: Node<'_>, bytes: &mut Vec<u8>) {
        if !self.is_open(node) {
            return bytes.extend_from_slice(node.bytes());
        }
        let (own, mut items) =
            (self.within(node.start..node.start + 1), Vec::from_iter(node.items()));
        // The echo of an element is found by its content, unless the list keeps its order.
        let mut keeps_elements = false;
        for trial in self.all[own].iter_mut().filter(|it| it.stage != Stage::Done) {
            (trial.is_awaited, keeps_elements) = (true, !node.is_map());
            self.boldest = self.boldest.min(trial.stage);
            if trial.stage == Stage::Repeat {
                items.push(items[0]);
            } else if trial.is_reversed() {
                items[trial.doubt.items.clone()].reverse();
            }
        }
        let header = if node.is_map() { Header::Map } else { Header::List };
        header.write(items.len(), bytes);
        for Item { key, value } in items {
            bytes.extend_from_slice(key.map(Node::bytes).unwrap_or_default());
            match keeps_elements {
                true => bytes.extend_from_slice(value.bytes()),
                false => self.write(value, bytes),
            }
        }
    }

    /// Passes to each trial of this round what has become of its items.
    fn observe<'t>(&mut self, node: Node<'t>, echo: Node<'t>) {
        if !self.is_open(node) || node.is_map() != echo.is_map() {
            return;
        }
        // Elements whose own items may have moved can take on each other's bytes.
        let locate = |have_moved| match have_moved {
            true => node.locate_in(echo, Node::fingerprint),
            false => node.locate(echo),
        };
        let own = self.within(node.start..node.start + 1);
        let indexes = match &mut self.all[own] {
            trials if node.is_map() => {
                let indexes = locate(false);
                trials.iter_mut().filter(|it| it.is_awaited).for_each(|it| it.record(&indexes));
                indexes
            }
            [list] if list.stage == Stage::Repeat && echo.count() > node.count() => {
                return list.begin(Stage::Done);
            }
            [list] if list.is_awaited => {
                return list.record(&locate(list.has_inner && list.stage == Stage::Unchanged));
            }
            [list] if list.forgets() => locate(self.boldest < Stage::Unchanged),
            _ if node.count() != echo.count() => return,
            _ => (0..node.count().unwrap_or(0)).map(Some).collect(),
        };
        let echoes = Vec::from_iter(echo.items().map(|item| item.value));
        for (item, index) in node.items().zip(indexes) {
            index.into_iter().for_each(|index| self.observe(item.value, echoes[index]));
        }
    }
}
