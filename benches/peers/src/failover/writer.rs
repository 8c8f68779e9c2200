//! A client that writes across the loss of a leader.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::Bytes;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use super::cluster::Api;
use crate::network::store::Connection;

const PUT_PAUSE: Duration = Duration::from_millis(1);

/// How long the writer waits before it repeats a put, because etcd drops a call that it has
/// forwarded to a dead leader. The native client retries by itself.
const REPEAT_AFTER: Duration = Duration::from_millis(50);

const PAUSE_MAX: Duration = Duration::from_secs(30);

pub(super) struct Writer<'a> {
    runtime: &'a Runtime,
    connection: Arc<dyn Connection>,
    api: Api,
    /// When each accepted put began and ended.
    puts: Arc<Mutex<Vec<(Instant, Instant)>>>,
    task: Option<JoinHandle<()>>,
}

impl<'a> Writer<'a> {
    pub(super) fn new(runtime: &'a Runtime, connection: Arc<dyn Connection>, api: Api) -> Self {
        Self { runtime, connection, api, puts: Arc::default(), task: None }
    }

    /// Begins to write, unless it already does.
    pub(super) fn start(&mut self) {
        let (connection, puts) = (Arc::clone(&self.connection), Arc::clone(&self.puts));
        let within = if self.api == Api::Etcd { REPEAT_AFTER } else { PAUSE_MAX };
        let write = async move {
            loop {
                let began = Instant::now();
                let put = connection.put(Bytes::from_static(b"0"), Bytes::from_static(b"v"));
                if let Ok(Ok(())) = tokio::time::timeout(within, put).await {
                    puts.lock().expect("no holder panics").push((began, Instant::now()));
                }
                tokio::time::sleep(PUT_PAUSE).await;
            }
        };
        self.task.get_or_insert_with(|| self.runtime.spawn(write));
    }

    /// Waits for the first put that begins after `loss`, and returns the time until its answer.
    pub(super) fn pause_after(&self, loss: Instant) -> Result<Duration> {
        loop {
            let puts = self.puts.lock().expect("no holder panics");
            if let Some((_, ended)) = puts.iter().find(|(began, _)| *began > loss) {
                return Ok(*ended - loss);
            }
            drop(puts);
            ensure!(loss.elapsed() < PAUSE_MAX, "no put succeeded within {PAUSE_MAX:?}");
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Waits until `ms` after `loss`, and returns how many puts have been answered by then.
    pub(super) fn puts_until(&self, loss: Instant, ms: i32) -> usize {
        let offset = Duration::from_millis(ms.unsigned_abs().into());
        let until = if ms < 0 { loss - offset } else { loss + offset };
        std::thread::sleep(until.saturating_duration_since(Instant::now()));
        self.puts.lock().expect("no holder panics").partition_point(|(_, ended)| *ended <= until)
    }
}

impl Drop for Writer<'_> {
    fn drop(&mut self) {
        self.task.iter().for_each(JoinHandle::abort);
    }
}
