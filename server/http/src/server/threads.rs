//! The threads of a server.

use std::sync::mpsc;
use std::time::Duration;
use std::{io, thread};

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::oneshot;

const NAME: &str = "quorate-http";

/// A runtime that asynchronous code may drop. Its tasks end soon after that.
#[derive(Debug)]
pub(crate) struct Threads {
    handle: Handle,
    _running: oneshot::Sender<()>,
}

impl Threads {
    pub(crate) fn start(count: u16) -> io::Result<Self> {
        // Unlike a single worker, the scheduler for one thread runs tasks in the order in which
        // they were woken. All answers of a round are thus queued before their connection sends.
        let mut builder =
            if count == 1 { Builder::new_current_thread() } else { Builder::new_multi_thread() };
        // A round of the node wakes them from its own thread.
        builder.global_queue_interval(1);
        builder.worker_threads(count.into()).thread_name(NAME).enable_all();
        // tokio panics if the system refuses a worker, or its only thread for blocking work. So
        // that thread starts now, and stays.
        let mut start = move || -> io::Result<Runtime> {
            let runtime = builder.thread_keep_alive(Duration::MAX).build()?;
            drop(runtime.spawn_blocking(|| ()));
            Ok(runtime)
        };
        let ((report, started), (running, stopped)) = (mpsc::channel(), oneshot::channel());
        // The caller is asynchronous, so it must never own the runtime, not even after a failure.
        thread::Builder::new().name(NAME.into()).spawn(move || match start() {
            Ok(runtime) => {
                let _ = report.send(Ok(runtime.handle().clone()));
                let _ = runtime.block_on(stopped);
                runtime.shutdown_background();
            }
            Err(error) => drop(report.send(Err(error))),
        })?;
        let handle =
            started.recv().map_err(|_| io::Error::other("a thread could not be started"))?;
        Ok(Self { handle: handle?, _running: running })
    }

    pub(crate) const fn handle(&self) -> &Handle {
        &self.handle
    }
}
