//! The async runtimes in which commands run.

use std::num::NonZeroUsize;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::time::Duration;
use std::{io, thread};

use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;

use crate::exit::{Exit, Failure};

/// The most threads that a node uses unless it is configured. Its rounds never run in parallel, so
/// further threads would mostly wake each other.
const SERVE_THREADS_MAX: usize = 4;

/// How often a runtime gives its last blocking thread work, so that the thread does not end.
const KEEP_THREAD_INTERVAL: Duration = Duration::from_secs(5);

/// A command. Boxed, so that tokio's schedulers are compiled once instead of once for each command.
type Job<'a> = Pin<Box<dyn Future<Output = Result<Exit, Failure>> + 'a>>;

/// Runs an asynchronous command.
pub(crate) fn in_runtime(
    job: impl Future<Output = Result<Exit, Failure>>,
) -> Result<Exit, Failure> {
    on_workers(&mut Builder::new_multi_thread(), Box::pin(job))
}

/// Runs a node whose tasks share `threads` threads.
///
/// `job` itself stays on the calling thread, because it blocks while it opens the data directory or
/// writes to standard error.
pub(crate) fn in_node_runtime(
    threads: Option<NonZeroUsize>,
    job: impl Future<Output = Result<Exit, Failure>>,
) -> Result<Exit, Failure> {
    let cores = thread::available_parallelism().map_or(1, NonZeroUsize::get);
    match threads.map_or_else(|| default_threads(cores), NonZeroUsize::get) {
        1 => on_one_thread(Box::pin(job)),
        threads => on_workers(Builder::new_multi_thread().worker_threads(threads), Box::pin(job)),
    }
}

/// Leaves half of the cores to the log, the checkpoints and the kernel.
fn default_threads(cores: usize) -> usize {
    (cores / 2).clamp(1, SERVE_THREADS_MAX)
}

fn on_workers(builder: &mut Builder, job: Job<'_>) -> Result<Exit, Failure> {
    start(builder)?.block_on(job)
}

/// Builds a runtime that always has a thread for blocking work.
///
/// Without one, `spawn_blocking` panics when the system refuses a new thread. With one, the work
/// only waits.
fn start(builder: &mut Builder) -> Result<Runtime, Failure> {
    let started = catch_unwind(AssertUnwindSafe(|| {
        let runtime = builder.enable_all().thread_keep_alive(2 * KEEP_THREAD_INTERVAL).build()?;
        drop(runtime.spawn_blocking(|| ()));
        Ok(runtime)
    }));
    let runtime: Runtime =
        started.map_err(|_| no_thread())?.map_err(|it: io::Error| Failure::service(it))?;
    runtime.spawn(async {
        loop {
            tokio::time::sleep(KEEP_THREAD_INTERVAL).await;
            let _ = tokio::task::spawn_blocking(|| ()).await;
        }
    });
    Ok(runtime)
}

/// Returns the error for a runtime that cannot start its threads, with the limits to check.
fn no_thread() -> Failure {
    Failure::service(
        "a thread could not be started; raise the limit on processes (`ulimit -u`, `TasksMax` of \
         systemd, or that of the container)",
    )
}

/// Unlike a single worker, this scheduler runs tasks in the order in which they were woken. All
/// answers of a round are thus queued before their connection sends.
fn on_one_thread(job: Job<'_>) -> Result<Exit, Failure> {
    let runtime = start(&mut Builder::new_current_thread())?;
    thread::scope(|scope| {
        // Dropping the sender stops the thread, also if `job` panics.
        let (_running, stopped) = oneshot::channel::<()>();
        thread::Builder::new()
            .name("quorate-serve".into())
            .spawn_scoped(scope, || runtime.block_on(stopped))
            .map_err(|_| no_thread())?;
        runtime.handle().block_on(job)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_takes_half_of_the_cores_within_limits() {
        assert_eq!([1, 2, 3, 4, 8, 64].map(default_threads), [1, 1, 1, 2, 4, 4]);
    }

    #[test]
    fn thread_that_cannot_start_is_an_error() {
        for mut builder in [Builder::new_current_thread(), Builder::new_multi_thread()] {
            assert!(start(builder.thread_stack_size(usize::MAX / 4)).is_err());
        }
    }

    #[test]
    fn tasks_run_while_the_command_blocks() {
        for threads in [1, 2] {
            let job = async {
                let (sender, receiver) = std::sync::mpsc::channel();
                tokio::spawn(async move { sender.send(Exit::Done) });
                Ok(receiver.recv().unwrap())
            };
            assert!(matches!(in_node_runtime(NonZeroUsize::new(threads), job), Ok(Exit::Done)));
        }
    }
}
