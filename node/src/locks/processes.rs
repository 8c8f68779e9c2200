//! Signals the command of `lock run` together with the processes that it starts.

use std::collections::HashSet;
use std::time::Duration;

use rustix::process::{
    Pid, Signal, getpgid, kill_process, kill_process_group, test_kill_process,
    test_kill_process_group,
};
use tokio::time::{Instant, sleep};

use crate::locks::process_tree::{Adoption, ProcessTree};

/// How often to check for remaining processes: the system reports only the exit of children.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A command, and those of its processes that signals can reach.
#[derive(Debug)]
pub(crate) enum Processes {
    /// The process group that the command leads, and its descendants if the system lists them.
    /// Programs such as `timeout` leave the group.
    Group(Pid, Option<ProcessTree>),
    /// The descendants of a command that shares its group with other processes.
    Tree(ProcessTree),
    /// Only the command, on a system that does not list its descendants.
    Single(Pid),
}

impl Processes {
    /// Returns the processes of the command `id`, which leads a process group if `is_group`.
    pub(crate) fn of(id: Pid, is_group: bool, adoption: Option<Adoption>) -> Self {
        if is_group {
            return Self::Group(id, ProcessTree::new(id, adoption));
        }
        ProcessTree::new(id, adoption).map_or(Self::Single(id), Self::Tree)
    }

    /// Sends a signal to all. Errors are ignored: a process has exited, or we may not signal it.
    pub(crate) fn signal(&mut self, signal: Signal) {
        match self {
            Self::Group(..) => {
                self.forward(signal);
                self.signal_outsiders(signal);
            }
            Self::Tree(tree) if signal == Signal::KILL => kill_tree(tree),
            Self::Tree(tree) => tree.scan().into_iter().for_each(|id| _ = kill_process(id, signal)),
            Self::Single(id) => _ = kill_process(*id, signal),
        }
    }

    /// Like [`signal`](Self::signal), but leaves out the processes that have left the command's
    /// group. Their parents may forward the signal, and many programs abort at a second one.
    pub(crate) fn forward(&mut self, signal: Signal) {
        let Self::Group(group, tree) = self else { return self.signal(signal) };
        // Scan first: once a parent has exited, a scan may not find its children.
        tree.iter_mut().for_each(|tree| drop(tree.scan()));
        let _ = kill_process_group(*group, signal);
    }

    /// Signals the processes that [`forward`](Self::forward) leaves out.
    pub(crate) fn signal_outsiders(&mut self, signal: Signal) {
        let Self::Group(group, Some(tree)) = self else { return };
        if signal == Signal::KILL {
            return kill_tree(tree);
        }
        let outsiders = tree.scan().into_iter().filter(|id| getpgid(Some(*id)) != Ok(*group));
        outsiders.for_each(|id| _ = kill_process(id, signal));
    }

    /// Waits until all have exited, and kills those that remain at `deadline`.
    pub(crate) async fn kill_at(&mut self, deadline: Instant) {
        while self.is_any_running() {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return self.signal(Signal::KILL);
            }
            sleep(POLL_INTERVAL.min(left)).await;
        }
    }

    /// Removes the zombies of processes that this one has adopted.
    pub(crate) fn reap(&self) {
        if let Self::Tree(tree) | Self::Group(_, Some(tree)) = self {
            tree.reap();
        }
    }

    fn is_any_running(&mut self) -> bool {
        // A zombie would still count as a member of its group.
        self.reap();
        match self {
            Self::Group(id, _) if test_kill_process_group(*id).is_ok() => true,
            Self::Group(_, None) => false,
            Self::Tree(tree) | Self::Group(_, Some(tree)) => {
                tree.scan().into_iter().any(|id| test_kill_process(id).is_ok())
            }
            Self::Single(id) => test_kill_process(*id).is_ok(),
        }
    }
}

/// Kills until a scan finds no new process, because one may fork between a scan and its signal.
fn kill_tree(tree: &mut ProcessTree) {
    let mut killed = HashSet::new();
    loop {
        let before = killed.len();
        killed.extend(tree.scan().into_iter().filter(|id| kill_process(*id, Signal::KILL).is_ok()));
        if killed.len() == before {
            return;
        }
    }
}
