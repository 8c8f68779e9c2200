//! Finds out whether a list or map of an unknown type keeps its order, by decoding it.
//!
//! Behind `#[serde(flatten)]`, a `HashMap` looks like an `IndexMap`, and a `HashSet` like a `Vec`.
//! In each *round*, the type decodes a changed encoding, and writes it again. That is the *echo*.
//!
//! Nothing is remembered, because the next collection in the same place may have another type.

use std::ops::Range;

use super::findings::Doubt;
use super::tree::{Item, Node, Tree};
use super::trial::{Stage, Trial};
use super::writer::MARKED;
use crate::msgpack::Head;

/// The number of rounds that decode the whole value. Most trials end within them, and the others
/// continue on a pruned copy.
const ROUNDS_IN_FULL: usize = 3;

/// The pruned copy keeps this many items of each list and map, because a tuple or a struct decodes
/// only with all its items.
const ITEMS_KEPT: usize = 64;

/// Returns the echo of an encoding, unless the type refuses it.
pub(super) type Echo<'a> = &'a dyn Fn(&[u8]) -> Option<Vec<u8>>;

/// Returns the bytes of `tree`, in which all items that forget their order are sorted.
pub(super) fn sort(tree: &Tree<'_>, doubts: &[Doubt], echo: Echo<'_>) -> Vec<u8> {
    let mut bytes = [MARKED, tree.root().bytes()].concat();
    let ranges = |Doubt { at, items, .. }: &Doubt| {
        tree.node(*at).items().take(items.end).skip(items.start).map(|item| item.range())
    };
    let mut trials = Trials::new(tree, doubts);
    // Items that are already sorted need no trial: either result gives the same bytes.
    trials.all.retain(|it| {
        it.has_inner || !ranges(&it.doubt).is_sorted_by_key(|item| sort_key(&bytes[item]))
    });
    trials.run(tree, echo);
    // Inner collections come first, and keep their lengths.
    for trial in trials.all.iter().rev().filter(|it| it.forgets()) {
        let blocks = trial.blocks(ranges(&trial.doubt));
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

/// Returns the offsets of the collections among `doubts` that forget their order.
pub(super) fn find_forgetful(tree: &Tree<'_>, doubts: &[Doubt], echo: Echo<'_>) -> Vec<usize> {
    let mut trials = Trials::new(tree, doubts);
    trials.run(tree, echo);
    trials.all.iter().filter(|it| it.forgets()).map(|it| it.doubt.at).collect()
}

/// The trials of one encoding, which share their rounds.
struct Trials {
    /// In the order of their offsets.
    all: Vec<Trial>,
    /// The earliest stage among the trials of this round. Earlier stages change the items more.
    boldest: Stage,
}

impl Trials {
    fn new(tree: &Tree<'_>, doubts: &[Doubt]) -> Self {
        let mut doubts = Vec::from_iter(doubts);
        doubts.sort_by_key(|doubt| doubt.at);
        let trial = |(number, &doubt): (usize, &&Doubt)| {
            let (node, next) = (tree.node(doubt.at), doubts.get(number + 1));
            let has_inner = !node.is_map() && next.is_some_and(|next| next.at < node.end);
            Trial::new(doubt.clone(), node.is_map(), has_inner)
        };
        Self { all: doubts.iter().enumerate().map(trial).collect(), boldest: Stage::Done }
    }

    fn run(&mut self, tree: &Tree<'_>, echo: Echo<'_>) {
        self.run_rounds(ROUNDS_IN_FULL, tree, echo);
        if !self.is_open(tree.root()) {
            return;
        }
        let (mut pruned, mut moved) = (MARKED.to_vec(), Vec::new());
        self.prune(tree.root(), &mut pruned, &mut moved);
        let is_useful = 2 * pruned.len() < tree.root().end && echo(&pruned).is_some();
        let Some(pruned) = Tree::of(&pruned).ok().filter(|_| is_useful) else {
            return self.run_rounds(usize::MAX, tree, echo);
        };
        let placed = |mut trial: Trial, at| {
            trial.doubt.at = at;
            trial
        };
        let all = moved.iter().map(|(number, at)| placed(self.all[*number].clone(), *at)).collect();
        let mut rest = Self { all, boldest: Stage::Done };
        rest.run_rounds(usize::MAX, &pruned, echo);
        for (trial, (number, _)) in rest.all.into_iter().zip(moved) {
            self.all[number] = placed(trial, self.all[number].doubt.at);
        }
    }

    /// Appends `node` without the later items that no trial needs. Adds the number of each trial
    /// that stays to `moved`, with its new offset.
    fn prune(&self, node: Node<'_>, bytes: &mut Vec<u8>, moved: &mut Vec<(usize, usize)>) {
        let own = self.within(node.start..node.start + usize::from(self.is_open(node)));
        let place = |number: usize| (number, bytes.len() + self.all[number].doubt.at - node.start);
        if node.count().is_none() || !own.is_empty() && !node.is_map() {
            moved.extend(self.within(node.start..node.end).map(place));
            return bytes.extend_from_slice(node.bytes());
        }
        moved.extend(own.clone().map(place));
        let stays = |(index, item): &(usize, Item<'_>)| {
            *index < ITEMS_KEPT || !own.is_empty() || self.is_open(item.value)
        };
        let items = Vec::from_iter(node.items().enumerate().filter(stays));
        node.header().write(items.len(), bytes);
        for (_, Item { key, value }) in items {
            bytes.extend_from_slice(key.map(Node::bytes).unwrap_or_default());
            self.prune(value, bytes, moved);
        }
    }

    fn run_rounds(&mut self, rounds_max: usize, tree: &Tree<'_>, echo: Echo<'_>) {
        for _ in 0..rounds_max {
            if !self.is_open(tree.root()) {
                return;
            }
            let mut changed = MARKED.to_vec();
            self.boldest = Stage::Done;
            self.write(tree.root(), &mut changed);
            let (echoed, boldest) = (echo(&changed), self.boldest);
            match echoed.as_deref().and_then(|it| Tree::of(it).ok()) {
                Some(echoed) => self.observe(tree.root(), echoed.root()),
                // Even the unchanged bytes do not decode. Sort everything, so that at least all
                // nodes have the same bytes.
                None if boldest == Stage::Unchanged => self.all.iter_mut().for_each(Trial::forget),
                None => {}
            }
            // If items are missing from the echo, blame the trials that changed their items most.
            let lacking = self.all.iter().filter(|it| it.is_awaited).map(Trial::stage).min();
            for trial in
                self.all.iter_mut().filter(|it| it.is_awaited && Some(it.stage()) == lacking)
            {
                match trial.stage() {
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
            && self.all[self.within(node.start..node.end)]
                .iter()
                .any(|it| it.stage() != Stage::Done)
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
        for trial in self.all[own].iter_mut().filter(|it| it.stage() != Stage::Done) {
            (trial.is_awaited, keeps_elements) = (true, !node.is_map());
            self.boldest = self.boldest.min(trial.stage());
            if trial.stage() == Stage::Repeat {
                items.push(items[0]);
            } else if trial.is_reversed() {
                items[trial.doubt.items.clone()].reverse();
            }
        }
        node.header().write(items.len(), bytes);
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
            [list] if list.stage() == Stage::Repeat && echo.count() > node.count() => {
                return list.begin(Stage::Done);
            }
            [list] if list.stage() == Stage::Unchanged && list.has_inner => {
                let indexes = locate(true);
                return match indexes.contains(&None) {
                    true => list.record_twins(&node.locate_in(echo, Node::bytes)),
                    false => list.record(&indexes),
                };
            }
            [list] if list.is_awaited => return list.record(&locate(false)),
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
