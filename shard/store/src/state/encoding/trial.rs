//! Decides whether the order of one list or map is part of its value. The evidence is its *echoes*:
//! the results of decoding it and encoding it again.
//!
//! ```text
//!   a list --> Repeat: does a repeated element return? -- yes --> keep the order
//!                | no, so it is a set
//!                v
//!   a map ---> Reverse: every other round passes the items reversed
//!                |-- both orders have the same echo ------------> sort the items
//!                |-- one order has different echoes ------------> sort the blocks that stay intact
//!                '-- neither, in enough rounds -----------------> keep the order
//! ```
//!
//! If the type refuses to decode repeated or reversed items, the trial passes them unchanged. A
//! hash table with a random hasher is still detected, because its echoes differ.

use std::ops::Range;

use super::findings::{Doubt, FindingSource};

/// How often adjacent items must keep their order before a collection counts as ordered. A hash
/// table keeps it with a probability of at most 9/16 each time, and so passes in one of 10^18
/// cases.
pub(super) const NEIGHBOURS_AS_PROOF: usize = 72;

/// What the next round does to the items of a trial.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Repeat,
    Reverse,
    Unchanged,
    Done,
}

/// The order of two adjacent items in the echoes so far: always as passed, always swapped, or
/// varying (`Broken`).
#[derive(Clone, Copy, PartialEq, Eq)]
enum Link {
    AsPassed,
    /// The type keeps their order, but its `Deserialize` is wrong. Reading back reports that.
    Swapped,
    Broken,
}

#[derive(Clone)]
pub(super) struct Trial {
    pub(super) doubt: Doubt,
    /// Whether it is a list with further doubts in its elements.
    pub(super) has_inner: bool,
    /// Whether its items were passed in this round, and have not been found in the echo.
    pub(super) is_awaited: bool,
    stage: Stage,
    evidence: Evidence,
}

/// What the rounds of one stage have shown.
#[derive(Clone, Default)]
struct Evidence {
    rounds: usize,
    /// One for each pair of neighbours.
    links: Vec<Link>,
    /// The first echo of the items as they are, and of the reversed ones.
    echoes: [Option<Vec<Option<usize>>>; 2],
    /// Whether the order across broken links is known to be no part of the value.
    forgets: bool,
    /// Whether some items differ only in an order within them. If that is random, their bytes take
    /// each other's places, and only many rounds show that.
    has_twins: bool,
}

impl Trial {
    pub(super) fn new(doubt: Doubt, is_map: bool, has_inner: bool) -> Self {
        let stage = if is_map { Stage::Reverse } else { Stage::Repeat };
        let mut trial =
            Self { doubt, has_inner, is_awaited: false, stage, evidence: Evidence::default() };
        if trial.doubt.source == FindingSource::HashSet {
            trial.forget();
        }
        trial
    }

    pub(super) const fn stage(&self) -> Stage {
        self.stage
    }

    /// Drops the evidence. With [`Stage::Done`], the items keep their order.
    pub(super) fn begin(&mut self, stage: Stage) {
        (self.stage, self.is_awaited, self.evidence) = (stage, false, Evidence::default());
    }

    /// Concludes that no part of the order counts.
    pub(super) fn forget(&mut self) {
        self.begin(Stage::Done);
        self.evidence.links.resize(self.doubt.items.len() - 1, Link::Broken);
        self.evidence.forgets = true;
    }

    pub(super) const fn forgets(&self) -> bool {
        self.evidence.forgets
    }

    pub(super) fn is_reversed(&self) -> bool {
        self.stage == Stage::Reverse && self.evidence.rounds.is_multiple_of(2)
    }

    /// Joins the ranges of those `items` whose order among each other counts.
    pub(super) fn blocks(&self, items: impl Iterator<Item = Range<usize>>) -> Vec<Range<usize>> {
        let mut blocks = Vec::<Range<usize>>::new();
        for (item, link) in items.zip([&Link::Broken].into_iter().chain(&self.evidence.links)) {
            match blocks.last_mut() {
                Some(block) if *link != Link::Broken => block.end = item.end,
                _ => blocks.push(item),
            }
        }
        blocks
    }

    /// Like [`record`](Self::record), for items that can be distinguished only by their bytes.
    pub(super) fn record_twins(&mut self, indexes: &[Option<usize>]) {
        self.evidence.has_twins = true;
        if indexes.contains(&None) { self.begin(Stage::Done) } else { self.record(indexes) }
    }

    /// Records the indexes that the items of its collection have in the echo.
    pub(super) fn record(&mut self, indexes: &[Option<usize>]) {
        let (indexes, is_reversed) = (&indexes[self.doubt.items.clone()], self.is_reversed());
        if indexes.contains(&None) {
            return;
        }
        if self.stage == Stage::Repeat {
            return self.begin(Stage::Reverse);
        }
        let Evidence { rounds, links, echoes, forgets, has_twins } = &mut self.evidence;
        for (number, pair) in indexes.windows(2).enumerate() {
            let link =
                if (pair[0] > pair[1]) == is_reversed { Link::AsPassed } else { Link::Swapped };
            match links.get_mut(number) {
                Some(before) if *before != link => *before = Link::Broken,
                Some(_) => {}
                None => links.push(link),
            }
        }
        *forgets |=
            echoes[usize::from(is_reversed)].get_or_insert_with(|| indexes.into()) != indexes;
        let is_whole = !links.contains(&Link::Broken);
        let is_shuffled = !is_whole || is_reversed && links.iter().any(|it| *it != links[0]);
        if echoes[0] == echoes[1] || self.doubt.source == FindingSource::Table && is_shuffled {
            return self.forget();
        }
        // Between blocks that have never moved by chance, a single link may yet do so.
        let blocks = links.split(|it| *it == Link::Broken).map(<[_]>::len).filter(|it| *it > 0);
        let weakest = if (is_whole || *forgets) && !*has_twins { blocks.min() } else { Some(1) };
        if weakest.is_none_or(|links| links * *rounds >= NEIGHBOURS_AS_PROOF) {
            self.stage = Stage::Done;
        }
        (*rounds, self.is_awaited) = (*rounds + 1, false);
    }
}
