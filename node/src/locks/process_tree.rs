//! Finds the processes of a command, whatever their process groups. Works only on Linux.

use std::collections::HashSet;
use std::fs;

use rustix::process::{Pid, WaitOptions, getpid, waitpid};

/// A process and its descendants, except daemons: those are orphans in a session of their own.
#[derive(Debug)]
pub(crate) struct ProcessTree {
    root: Process,
    /// The result of the last scan. A member remains one when its parent exits.
    members: HashSet<Identity>,
    adoption: Option<Adoption>,
}

impl ProcessTree {
    /// Returns `None` if `/proc` does not describe `root`.
    ///
    /// Without `adoption`, the tree misses a process whose parent exits before a scan finds it.
    pub(crate) fn new(root: Pid, adoption: Option<Adoption>) -> Option<Self> {
        let root = Process::read(root).filter(|_| is_proc_ours())?;
        Some(Self { root, members: [root.identity].into(), adoption })
    }

    /// Returns the running members, parents before their children.
    pub(crate) fn scan(&mut self) -> Vec<Pid> {
        let (mut members, mut others): (Vec<_>, Vec<_>) = Process::all().partition(|process| {
            let is_adopted = self.adoption.as_ref().is_some_and(|it| it.is_member(process));
            is_adopted || self.members.contains(&process.identity)
        });
        members.sort_by_key(|member| member.identity.started);
        let mut next = 0;
        while let Some(&parent) = members.get(next) {
            members.extend(others.extract_if(.., |other| other.parent == Some(parent.identity.id)));
            next += 1;
        }
        self.members = members.iter().map(|member| member.identity).collect();
        members.iter().filter(|member| !member.has_exited).map(|it| it.identity.id).collect()
    }

    /// Removes the zombies of adopted processes. The owner of the root waits for it.
    pub(crate) fn reap(&self) {
        let Some(adoption) = &self.adoption else { return };
        for child in Process::all().filter(|process| adoption.is_new_child(process)) {
            if child.has_exited && child.identity != self.root.identity {
                // An error means that it is already gone.
                let _ = waitpid(Some(child.identity.id), WaitOptions::NOHANG);
            }
        }
    }
}

/// Makes this process the parent of its orphaned descendants, so that none leaves the tree.
#[derive(Debug)]
pub(crate) struct Adoption {
    adopter: Process,
    /// Processes that are older than the command, such as children inherited from a shell.
    older: HashSet<Identity>,
}

impl Adoption {
    /// Call this just before starting the command. Returns `None` if the system cannot do it.
    pub(crate) fn begin() -> Option<Self> {
        let adopter = Process::read(getpid()).filter(|_| is_proc_ours())?;
        #[cfg(target_os = "linux")]
        rustix::process::set_child_subreaper(Some(adopter.identity.id)).ok()?;
        Some(Self { adopter, older: Process::all().map(|process| process.identity).collect() })
    }

    fn is_new_child(&self, process: &Process) -> bool {
        process.parent == Some(self.adopter.identity.id) && !self.older.contains(&process.identity)
    }

    fn is_member(&self, process: &Process) -> bool {
        self.is_new_child(process) && process.session == self.adopter.session
    }
}

/// Returns whether `/proc` uses our process ids. It may belong to another PID namespace.
fn is_proc_ours() -> bool {
    let own_id = std::process::id().to_string();
    fs::read_link("/proc/self").is_ok_and(|link| link.as_os_str() == own_id.as_str())
}

/// Identifies a process even if the system reuses its id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Identity {
    id: Pid,
    /// Clock ticks from the boot to its start.
    started: u64,
}

/// The fields of `/proc/ID/stat` that locate a process in the tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Process {
    identity: Identity,
    parent: Option<Pid>,
    session: i32,
    has_exited: bool,
}

impl Process {
    fn all() -> impl Iterator<Item = Self> {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let ids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        ids.filter_map(Pid::from_raw).filter_map(Self::read)
    }

    fn read(id: Pid) -> Option<Self> {
        let stat = fs::read(format!("/proc/{}/stat", id.as_raw_pid())).ok()?;
        Self::parse(id, &String::from_utf8_lossy(&stat))
    }

    fn parse(id: Pid, stat: &str) -> Option<Self> {
        // The second field is a name in parentheses, which may contain any character.
        let fields: Vec<_> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        // Numbered as in proc_pid_stat(5).
        let field = |number: usize| fields.get(number - 3).copied();
        Some(Self {
            identity: Identity { id, started: field(22)?.parse().ok()? },
            parent: Pid::from_raw(field(4)?.parse().ok()?),
            session: field(6)?.parse().ok()?,
            // The state is that of the main thread, which may exit before the others.
            has_exited: matches!(field(3)?, "Z" | "X") && matches!(field(20)?, "0" | "1"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(name: &str, state: char, threads: u32) -> Process {
        let stat = format!("9 ({name}) {state} 4 5 6 0 -1 0 0 0 0 0 0 0 0 0 20 0 {threads} 0 77 0");
        Process::parse(Pid::from_raw(9).unwrap(), &stat).unwrap()
    }

    #[test]
    fn name_of_a_process_cannot_shift_the_fields() {
        let Process { identity, parent, session, has_exited } = parse("a) Z 1 (b", 'S', 1);
        assert_eq!((identity.started, parent, session), (77, Pid::from_raw(4), 6));
        assert!(!has_exited);
    }

    #[test]
    fn process_runs_until_its_last_thread_exits() {
        assert!(!parse("a", 'Z', 2).has_exited);
        assert!(parse("a", 'Z', 1).has_exited);
    }
}
