//! The threads of a server.

use std::{io, thread};

use tokio::runtime::{Builder, Handle};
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
        let runtime =
            builder.worker_threads(count.into()).thread_name(NAME).enable_all().build()?;
        let (handle, (running, stopped)) = (runtime.handle().clone(), oneshot::channel());
        thread::Builder::new().name(NAME.into()).spawn(move || {
            let _ = runtime.block_on(stopped);
            runtime.shutdown_background();
        })?;
        Ok(Self { handle, _running: running })
    }

    pub(crate) const fn handle(&self) -> &Handle {
        &self.handle
    }
}
