//! Lets a program open a directory again while the node that it has dropped still closes.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use quorate_replicator::Durability;

use crate::Config;
use crate::config::NodeConfig;

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The directories of the nodes that were dropped without being closed.
fn dropped() -> MutexGuard<'static, BTreeSet<PathBuf>> {
    static DROPPED: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());
    DROPPED.lock()
}

fn path_of(config: &Config) -> Option<PathBuf> {
    let is_stored = config.node.durability == Durability::Disk;
    is_stored.then(|| config.node.data_dir.canonicalize().ok()).flatten()
}

/// The data directory of an open node.
#[derive(Debug)]
pub(crate) struct Directory {
    path: Option<PathBuf>,
    is_released: AtomicBool,
}

impl Directory {
    pub(crate) fn of(config: &Config) -> Self {
        Self { path: path_of(config), is_released: AtomicBool::new(false) }
    }

    pub(crate) fn released(&self) {
        self.is_released.store(true, Relaxed);
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        dropped().extend(self.path.take().filter(|_| !self.is_released.load(Relaxed)));
    }
}

/// Waits until a dropped node has released the directory. After a timeout, the start reports that
/// the directory is in use.
pub(crate) async fn await_release(config: &Config) {
    let Some(path) = path_of(config).filter(|path| dropped().remove(path)) else { return };
    let runtime = tokio::runtime::Handle::try_current().ok();
    let Some(runtime) = runtime.filter(|_| is_in_use(&path)) else { return };
    let within = Some(config.node.open_within).filter(|it| !it.is_zero());
    let (began, within) =
        (Instant::now(), within.unwrap_or_else(|| NodeConfig::default().open_within));
    tracing::warn!(
        "waiting for the dropped node of {}, which runs until all its handles are dropped",
        path.display()
    );
    // The node closes in real time, also while a test has paused the clock.
    let wait = move || {
        while is_in_use(&path) && began.elapsed() < within {
            std::thread::sleep(POLL_INTERVAL);
        }
    };
    // This fails only if the runtime ends, which the start reports, too.
    let _ = runtime.spawn_blocking(wait).await;
}

#[cfg(feature = "hosted")]
fn is_in_use(path: &Path) -> bool {
    quorate_host::Notes::at(path).is_ok_and(|it| it.is_node_running())
}

#[cfg(not(feature = "hosted"))]
const fn is_in_use(_: &Path) -> bool {
    false
}
