//! A B+ tree whose clones share their nodes. A write copies the shared nodes on its path.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::ops::Bound;
use std::sync::Arc;

/// Few, because the first write to a leaf after a checkpoint clones all its entries.
const LEAF_MAX: usize = 16;
const BRANCH_MAX: usize = 32;

/// A node with fewer entries merges with a neighbour.
const ENTRIES_MIN: usize = 4;

pub(super) type Entries<'a, K, V> = Box<dyn DoubleEndedIterator<Item = &'a (K, V)> + 'a>;

/// A subtree. Only the root can be empty.
#[derive(Clone)]
pub(super) enum Node<K, V> {
    Leaf(Vec<(K, V)>),
    /// Each child with a lower bound of its keys. Searches ignore the bound of the first child.
    Branch(Vec<(K, Arc<Self>)>),
}

impl<K, V> Node<K, V> {
    pub(super) fn all(&self) -> Entries<'_, K, V> {
        match self {
            Self::Leaf(entries) => Box::new(entries.iter()),
            Self::Branch(children) => Box::new(children.iter().flat_map(|(_, child)| child.all())),
        }
    }

    pub(super) fn first(&self) -> Option<&(K, V)> {
        match self {
            Self::Leaf(entries) => entries.first(),
            Self::Branch(children) => children[0].1.first(),
        }
    }

    pub(super) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        match self {
            Self::Leaf(entries) => Some(&entries[search(entries, key).ok()?].1),
            Self::Branch(children) => children[child_of(children, key)].1.get(key),
        }
    }

    pub(super) fn range<Q: Ord + ?Sized>(&self, from: Bound<&Q>, to: Bound<&Q>) -> Entries<'_, K, V>
    where
        K: Borrow<Q>,
    {
        match self {
            Self::Leaf(entries) => {
                let start = entries.partition_point(|(key, _)| match from {
                    Bound::Included(from) => key.borrow() < from,
                    Bound::Excluded(from) => key.borrow() <= from,
                    Bound::Unbounded => false,
                });
                let end = entries.partition_point(|(key, _)| match to {
                    Bound::Included(to) => key.borrow() <= to,
                    Bound::Excluded(to) => key.borrow() < to,
                    Bound::Unbounded => true,
                });
                Box::new(entries[start..end.max(start)].iter())
            }
            Self::Branch(children) => {
                let child = |bound, otherwise| match bound {
                    Bound::Included(key) | Bound::Excluded(key) => child_of(children, key),
                    Bound::Unbounded => otherwise,
                };
                let (first, last) = (child(from, 0), child(to, children.len() - 1));
                if last <= first {
                    return children[first].1.range(from, to);
                }
                let head = children[first].1.range(from, Bound::Unbounded);
                let middle = children[first + 1..last].iter().flat_map(|(_, child)| child.all());
                Box::new(head.chain(middle).chain(children[last].1.range(Bound::Unbounded, to)))
            }
        }
    }

    fn len(&self) -> usize {
        match self {
            Self::Leaf(entries) => entries.len(),
            Self::Branch(children) => children.len(),
        }
    }

    fn height(&self) -> usize {
        match self {
            Self::Leaf(_) => 1,
            Self::Branch(children) => 1 + children[0].1.height(),
        }
    }
}

impl<K: Ord + Clone, V: Clone> Node<K, V> {
    pub(super) fn all_mut(&mut self) -> Box<dyn DoubleEndedIterator<Item = &mut (K, V)> + '_> {
        match self {
            Self::Leaf(entries) => Box::new(entries.iter_mut()),
            Self::Branch(children) => {
                Box::new(children.iter_mut().flat_map(|(_, child)| Arc::make_mut(child).all_mut()))
            }
        }
    }

    pub(super) fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        match self {
            Self::Leaf(entries) => search(entries, key).ok().map(|index| &mut entries[index].1),
            Self::Branch(children) => {
                let index = child_of(children, key);
                Arc::make_mut(&mut children[index].1).get_mut(key)
            }
        }
    }

    /// Inserts into the tree of which this is the root.
    pub(super) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let before = self.insert_below(key, value);
        if let Some(upper) = self.split() {
            let lower = std::mem::replace(self, Self::Leaf(Vec::new()));
            *self = Self::Branch(vec![lower.into_child(), upper.into_child()]);
        }
        before
    }

    /// Removes from the tree of which this is the root.
    pub(super) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<(K, V)>
    where
        K: Borrow<Q>,
    {
        let removed = self.remove_below(key);
        if let Self::Branch(children) = self
            && children.len() == 1
        {
            *self = Arc::unwrap_or_clone(children.remove(0).1);
        }
        removed
    }

    fn insert_below(&mut self, key: K, value: V) -> Option<V> {
        match self {
            Self::Leaf(entries) => match search(entries, &key) {
                Ok(index) => Some(std::mem::replace(&mut entries[index].1, value)),
                Err(index) => {
                    entries.insert(index, (key, value));
                    None
                }
            },
            Self::Branch(children) => {
                let index = child_of(children, &key);
                let before = Arc::make_mut(&mut children[index].1).insert_below(key, value);
                Self::split_child(children, index);
                before
            }
        }
    }

    fn remove_below<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<(K, V)>
    where
        K: Borrow<Q>,
    {
        match self {
            Self::Leaf(entries) => search(entries, key).ok().map(|index| entries.remove(index)),
            Self::Branch(children) => {
                let index = child_of(children, key);
                let removed = Arc::make_mut(&mut children[index].1).remove_below(key);
                if children[index].1.len() < ENTRIES_MIN {
                    let lower = index.saturating_sub(1);
                    let upper = Arc::unwrap_or_clone(children.remove(lower + 1).1);
                    match (Arc::make_mut(&mut children[lower].1), upper) {
                        (Self::Leaf(lower), Self::Leaf(upper)) => lower.extend(upper),
                        (Self::Branch(lower), Self::Branch(upper)) => lower.extend(upper),
                        _ => unreachable!("neighbours have the same height"),
                    }
                    Self::split_child(children, lower);
                }
                removed
            }
        }
    }

    fn split_child(children: &mut Vec<(K, Arc<Self>)>, index: usize) {
        if let Some(upper) = Arc::make_mut(&mut children[index].1).split() {
            children.insert(index + 1, upper.into_child());
        }
    }

    /// Takes the upper half of a node that has too many entries.
    fn split(&mut self) -> Option<Self> {
        fn upper_half<T>(entries: &mut Vec<T>, max: usize) -> Option<Vec<T>> {
            let upper = (entries.len() > max).then(|| entries.split_off(entries.len() / 2))?;
            entries.shrink_to_fit();
            Some(upper)
        }
        match self {
            Self::Leaf(entries) => upper_half(entries, LEAF_MAX).map(Self::Leaf),
            Self::Branch(children) => upper_half(children, BRANCH_MAX).map(Self::Branch),
        }
    }

    fn into_child(self) -> (K, Arc<Self>) {
        let bound = match &self {
            Self::Leaf(entries) => entries[0].0.clone(),
            Self::Branch(children) => children[0].0.clone(),
        };
        (bound, Arc::new(self))
    }
}

fn search<K: Borrow<Q>, V, Q: Ord + ?Sized>(entries: &[(K, V)], key: &Q) -> Result<usize, usize> {
    entries.binary_search_by(|(other, _)| other.borrow().cmp(key))
}

fn child_of<K: Borrow<Q>, C, Q: Ord + ?Sized>(children: &[(K, C)], key: &Q) -> usize {
    children[1..].partition_point(|(bound, _)| bound.borrow() <= key)
}

/// Calls `visit` with the old and the new entry of each key that may have changed.
///
/// It skips the nodes that both trees share, so its cost follows the number of changes.
pub(super) fn compare<'a, K: Ord, V>(
    old: &'a Node<K, V>,
    new: &'a Node<K, V>,
    mut visit: impl FnMut(Option<&'a (K, V)>, Option<&'a (K, V)>),
) {
    let (mut old, mut new) = (Unvisited::of(old), Unvisited::of(new));
    loop {
        let (a, b) = (old.0.last().copied(), new.0.last().copied());
        let order = match (a, b) {
            (None, None) => return,
            (Some(Part::Node(a)), Some(Part::Node(b))) if std::ptr::eq(a, b) => {
                old.0.pop();
                new.0.pop();
                continue;
            }
            (Some(a), Some(b)) => {
                a.first_key().cmp(b.first_key()).then(b.height().cmp(&a.height()))
            }
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
        };
        let a = if order.is_le() { old.advance() } else { None };
        let b = if order.is_ge() { new.advance() } else { None };
        if a.is_some() || b.is_some() {
            visit(a, b);
        }
    }
}

/// The rest of a tree, with its next part last.
struct Unvisited<'a, K, V>(Vec<Part<'a, K, V>>);

impl<'a, K, V> Unvisited<'a, K, V> {
    fn of(root: &'a Node<K, V>) -> Self {
        Self(root.first().map(|_| Part::Node(root)).into_iter().collect())
    }

    /// Takes the next part if it is an entry, and otherwise replaces it with its contents.
    fn advance(&mut self) -> Option<&'a (K, V)> {
        match self.0.pop()? {
            Part::Entry(entry) => return Some(entry),
            Part::Node(Node::Leaf(entries)) => self.0.extend(entries.iter().rev().map(Part::Entry)),
            Part::Node(Node::Branch(children)) => {
                self.0.extend(children.iter().rev().map(|(_, child)| Part::Node(child)));
            }
        }
        None
    }
}

enum Part<'a, K, V> {
    Node(&'a Node<K, V>),
    Entry(&'a (K, V)),
}

impl<K, V> Clone for Part<'_, K, V> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<K, V> Copy for Part<'_, K, V> {}

impl<'a, K, V> Part<'a, K, V> {
    fn first_key(self) -> &'a K {
        match self {
            Self::Node(node) => &node.first().expect("only the root can be empty").0,
            Self::Entry((key, _)) => key,
        }
    }

    fn height(self) -> usize {
        match self {
            Self::Node(node) => node.height(),
            Self::Entry(_) => 0,
        }
    }
}
