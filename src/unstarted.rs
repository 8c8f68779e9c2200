//! The services that the configuration asks for, and that the program has not started.
//!
//! Backups and the HTTP and etcd servers are in other crates, which the program must start. The
//! node can only report that they are missing.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_replicator::{Clock, Problem};

use crate::Config;
use crate::problem_kind::ProblemKind::ServiceNotRunning;

/// How long a program has to start its services after the node has opened.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// Tracks the configured services that the program has not yet reported as running.
#[derive(Debug)]
pub(crate) struct Unstarted {
    /// The configuration keys, such as `http.listen`, whose services have not started yet.
    keys: Mutex<Vec<&'static str>>,
    clock: Arc<dyn Clock>,
    /// When the grace period ends, on `clock`. A missing service is a problem only from then on.
    due_at: Duration,
}

impl Unstarted {
    /// Lists the services that `config` asks for. Any that have not started after `GRACE_PERIOD`
    /// are logged once.
    pub(crate) fn watch(config: &Config, clock: &Arc<dyn Clock>) -> Arc<Self> {
        let Config { backup, etcd, http, .. } = config;
        let all = [
            ("backup.url", &backup.url),
            ("etcd.listen", &etcd.listen),
            ("http.listen", &http.listen),
        ];
        let keys = all.into_iter().filter(|(_, value)| !value.is_empty()).map(|(key, _)| key);
        let (keys, due_at) = (Mutex::new(keys.collect()), clock.now().saturating_add(GRACE_PERIOD));
        let unstarted = Arc::new(Self { keys, clock: Arc::clone(clock), due_at });
        if !unstarted.keys.lock().is_empty() {
            let unstarted = Arc::downgrade(&unstarted);
            // Use a thread, because the runtime of a single node may have no timers. If the thread
            // cannot start, only the log line is lost: the status still shows the problem.
            let _ = std::thread::Builder::new().name("quorate-config".into()).spawn(move || {
                std::thread::sleep(GRACE_PERIOD);
                if let Some(message) = unstarted.upgrade().and_then(|it| it.message()) {
                    let Problem { message, advice, .. } = ServiceNotRunning.problem(message);
                    tracing::warn!("{message}. {advice}");
                }
            });
        }
        unstarted
    }

    /// Records that the service of the setting `key`, such as `http.listen`, has started.
    pub(crate) fn remove(&self, key: &str) {
        self.keys.lock().retain(|known| *known != key);
    }

    /// Returns the message of the problem `service_not_running`, if the node has it.
    pub(crate) fn problem(&self) -> Option<String> {
        self.message().filter(|_| self.clock.now() >= self.due_at)
    }

    /// Names the settings whose services have not started, even during the grace period.
    fn message(&self) -> Option<String> {
        let keys = Some(self.keys.lock().join(" and ")).filter(|keys| !keys.is_empty())?;
        Some(format!("the program ignores the setting of {keys}"))
    }
}
