//! The nodes of the tree, and how they split and merge.
//!
//! The tree is the B-tree of one table. A leaf holds *cells*, each with one row. A branch holds its
//! children, and the *separator* keys between them.

use std::ops::Bound;

use super::child_counts::ChildCounts;
use super::path::Path;
use super::sorted::{Keyed, Sorted, common_length};
use crate::rows::key::Key;
use crate::rows::mark::Mark;
use crate::rows::row::Row;

/// A node with more rows or children is split. The hints of a full node take four cache lines.
/// Unit tests use small nodes, so that few rows make a deep tree.
pub(super) const NODE_MAX: usize = if cfg!(test) { 8 } else { 64 };

/// A node that shrinks below this size is merged with a neighbour.
const NODE_MIN: usize = NODE_MAX / 4;

/// A row in its table.
#[derive(Debug)]
pub(crate) struct Cell {
    pub(crate) row: Row,
    pub(crate) mark: Mark,
}

impl Keyed for Cell {
    fn key(&self) -> &[u8] {
        self.row.key()
    }
}

/// Loads the rows of `cells` into the CPU's cache.
pub(super) fn prefetch_cells<'a>(cells: impl IntoIterator<Item = &'a Cell>) {
    cells.into_iter().for_each(|cell| cell.row.prefetch());
}

/// A subtree. All its leaves have the same depth, and only a root leaf may be empty.
#[derive(Debug)]
pub(super) enum Node {
    Leaf(Sorted<Cell>),
    Branch(Box<Branch>),
}

/// At least two children. Separator `i` is greater than all keys of child `i`, and not greater than
/// any key of child `i + 1`.
#[derive(Debug)]
pub(super) struct Branch {
    separators: Sorted<Key>,
    pub(super) children: Vec<Node>,
    pub(super) counts: ChildCounts,
}

impl Default for Node {
    fn default() -> Self {
        Self::Leaf(Sorted::new(Vec::new()))
    }
}

impl Node {
    /// Replaces this node with a branch whose children are this node and `right`.
    fn add_level(&mut self, separator: Key, right: Self) {
        let children = vec![std::mem::take(self), right];
        *self = Self::Branch(Branch::new(Sorted::new(vec![separator]), children));
    }

    pub(super) fn for_each(&mut self, visit: &mut dyn FnMut(&mut Row)) {
        match self {
            Self::Leaf(cells) => {
                (0..cells.items().len()).for_each(|it| visit(&mut cells.item_mut(it).row))
            }
            Self::Branch(branch) => branch.children.iter_mut().for_each(|it| it.for_each(visit)),
        }
    }

    /// Returns the number of rows or children.
    fn len(&self) -> usize {
        match self {
            Self::Leaf(cells) => cells.items().len(),
            Self::Branch(branch) => branch.children.len(),
        }
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&Cell> {
        match self {
            Self::Leaf(cells) => cells.search(key).ok().map(|index| &cells.items()[index]),
            Self::Branch(branch) => branch.child(key).get(key),
        }
    }

    /// Reads the memory that a search of this node begins with.
    pub(super) fn prefetch(&self) {
        match self {
            Self::Leaf(cells) => cells.prefetch(),
            Self::Branch(branch) => branch.separators.prefetch(),
        }
    }

    /// Returns where `key` is or belongs, and its cell.
    pub(super) fn find(&mut self, key: &[u8]) -> (Path, Option<&mut Cell>) {
        match self {
            Self::Leaf(cells) => match cells.search(key) {
                Ok(index) => (Path::EMPTY.below(index), Some(cells.item_mut(index))),
                Err(index) => (Path::EMPTY.below(index), None),
            },
            Self::Branch(branch) => {
                let index = branch.child_of(key);
                branch.counts.forget(index);
                let (path, cell) = branch.children[index].find(key);
                (path.below(index), cell)
            }
        }
    }

    /// Returns the first row within a lower bound, and the rows after it in the same leaf.
    pub(super) fn first_cells(&self, from: Bound<&[u8]>) -> Option<&[Cell]> {
        match self {
            Self::Leaf(cells) => {
                Some(&cells.items()[start_of(cells, from)..]).filter(|cells| !cells.is_empty())
            }
            Self::Branch(branch) => {
                let children = &branch.children[branch.first_child(from)..];
                children.iter().find_map(|child| child.first_cells(from))
            }
        }
    }

    /// Returns the last row within an upper bound, and the rows before it in the same leaf.
    pub(super) fn last_cells(&self, to: Bound<&[u8]>) -> Option<&[Cell]> {
        match self {
            Self::Leaf(cells) => {
                Some(&cells.items()[..end_of(cells, to)]).filter(|cells| !cells.is_empty())
            }
            Self::Branch(branch) => {
                let children = &branch.children[..=branch.last_child(to)];
                children.iter().rev().find_map(|child| child.last_cells(to))
            }
        }
    }

    /// Inserts a row with a new key. The node may become too large.
    pub(super) fn insert(&mut self, path: Path, cell: Cell) {
        let (index, rest) = path.split();
        match self {
            Self::Leaf(cells) => cells.insert(index, cell),
            Self::Branch(branch) => {
                branch.children[index].insert(rest, cell);
                branch.split_if_full(index);
            }
        }
    }

    /// Appends a leaf whose keys follow all others. The node may become too large.
    pub(super) fn append(&mut self, leaf: Sorted<Cell>) {
        match self {
            Self::Leaf(cells) if cells.items().is_empty() => *cells = leaf,
            Self::Leaf(cells) => {
                let separator = separator(cells, &leaf);
                self.add_level(separator, Self::Leaf(leaf));
            }
            Self::Branch(branch) => {
                let last = branch.children.len() - 1;
                if let Self::Leaf(cells) = &branch.children[last] {
                    branch.insert_after(last, separator(cells, &leaf), Self::Leaf(leaf));
                } else {
                    branch.children[last].append(leaf);
                    branch.split_if_full(last);
                }
            }
        }
    }

    /// Removes a row. The node may become too small.
    pub(super) fn remove(&mut self, path: Path) -> Cell {
        let (index, rest) = path.split();
        match self {
            Self::Leaf(cells) => cells.remove(index),
            Self::Branch(branch) => {
                let cell = branch.children[index].remove(rest);
                branch.merge_if_small(index);
                cell
            }
        }
    }

    /// Adds a level above a root that is too large, or removes a root that has a single child.
    pub(super) fn rebalance_root(&mut self) {
        if self.len() > NODE_MAX {
            let (separator, right) = self.split();
            self.add_level(separator, right);
        } else if let Self::Branch(branch) = self
            && let [child] = &mut branch.children[..]
        {
            *self = std::mem::take(child);
        }
    }

    /// Moves the upper half into a new node, and returns it with its separator.
    fn split(&mut self) -> (Key, Self) {
        let half = self.len() / 2;
        match self {
            Self::Leaf(cells) => {
                let right = cells.split_off(half);
                (separator(cells, &right), Self::Leaf(right))
            }
            Self::Branch(branch) => {
                let separators = branch.separators.split_off(half);
                let right = Branch::new(separators, branch.children.split_off(half));
                branch.children.shrink_to_fit();
                branch.counts = ChildCounts::default();
                (branch.separators.remove(half - 1), Self::Branch(right))
            }
        }
    }

    /// Takes over the contents of the right neighbour. The node may become too large.
    fn merge(&mut self, separator: Key, right: Self) {
        match (self, right) {
            (Self::Leaf(left), Self::Leaf(mut right)) => {
                let mut cells = left.take();
                cells.extend(right.take());
                *left = Sorted::new(cells);
            }
            (Self::Branch(left), Self::Branch(mut right)) => {
                let mut separators = left.separators.take();
                separators.push(separator);
                separators.extend(right.separators.take());
                left.separators = Sorted::new(separators);
                left.children.append(&mut right.children);
                left.counts = ChildCounts::default();
            }
            _ => unreachable!("all leaves have the same depth"),
        }
    }

    /// Checks the sizes of all nodes below this one, and returns the height.
    #[cfg(test)]
    pub(super) fn checked_height(&self) -> usize {
        assert!(self.len() <= NODE_MAX);
        let Self::Branch(branch) = self else { return 1 };
        assert!(branch.children.len() >= 2);
        assert_eq!(branch.children.len(), branch.separators.items().len() + 1);
        let height = branch.children[0].checked_height();
        for child in &branch.children {
            assert!(child.len() > 0);
            assert_eq!(child.checked_height(), height);
        }
        height + 1
    }
}

impl Branch {
    fn new(separators: Sorted<Key>, children: Vec<Node>) -> Box<Self> {
        Box::new(Self { separators, children, counts: ChildCounts::default() })
    }

    /// Returns the index of the first child that may have rows within a lower bound.
    pub(super) fn first_child(&self, from: Bound<&[u8]>) -> usize {
        match from {
            Bound::Included(key) | Bound::Excluded(key) => self.child_of(key),
            Bound::Unbounded => 0,
        }
    }

    /// Returns the index of the last child that may have rows within an upper bound.
    pub(super) fn last_child(&self, to: Bound<&[u8]>) -> usize {
        match to {
            Bound::Included(key) | Bound::Excluded(key) => self.child_of(key),
            Bound::Unbounded => self.children.len() - 1,
        }
    }

    /// Returns the child in which `key` belongs.
    pub(super) fn child(&self, key: &[u8]) -> &Node {
        &self.children[self.child_of(key)]
    }

    /// Returns the index of the child in which `key` belongs.
    fn child_of(&self, key: &[u8]) -> usize {
        index_after(&self.separators, key)
    }

    fn insert_after(&mut self, index: usize, separator: Key, child: Node) {
        self.separators.insert(index, separator);
        self.children.insert(index + 1, child);
        self.counts = ChildCounts::default();
    }

    fn split_if_full(&mut self, index: usize) {
        if self.children[index].len() > NODE_MAX {
            let (separator, right) = self.children[index].split();
            self.insert_after(index, separator, right);
        }
    }

    /// Merges the child at `index` with a neighbour if it has become too small. Splits the result
    /// again if that is too large.
    fn merge_if_small(&mut self, index: usize) {
        if self.children[index].len() < NODE_MIN {
            // Use the left neighbour, or the right one for the first child.
            let left = index.saturating_sub(1);
            let (separator, right) = (self.separators.remove(left), self.children.remove(left + 1));
            self.children[left].merge(separator, right);
            // The children have shifted, so drop the row counts that are cached by index.
            self.counts = ChildCounts::default();
            self.split_if_full(left);
        }
    }
}

/// Returns the index of the first row within a lower bound.
pub(super) fn start_of(cells: &Sorted<Cell>, from: Bound<&[u8]>) -> usize {
    match from {
        Bound::Included(key) => cells.search(key).unwrap_or_else(|index| index),
        Bound::Excluded(key) => index_after(cells, key),
        Bound::Unbounded => 0,
    }
}

/// Returns the index after the last row within an upper bound.
pub(super) fn end_of(cells: &Sorted<Cell>, to: Bound<&[u8]>) -> usize {
    match to {
        Bound::Included(key) => index_after(cells, key),
        Bound::Excluded(key) => cells.search(key).unwrap_or_else(|index| index),
        Bound::Unbounded => cells.items().len(),
    }
}

/// Returns the index of the first item whose key is greater than `key`.
fn index_after<T: Keyed>(list: &Sorted<T>, key: &[u8]) -> usize {
    list.search(key).map_or_else(|index| index, |index| index + 1)
}

/// Returns the shortest separator of two adjacent leaves.
fn separator(left: &Sorted<Cell>, right: &Sorted<Cell>) -> Key {
    let below = left.items().last().expect("only a root leaf is empty").key();
    let above = right.items()[0].key();
    Key::from(&above[..=common_length(below, above)])
}
