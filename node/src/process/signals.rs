//! Catches the signals that would terminate the process, so that a command can clean up first.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;
use std::{fs, io, process};

use rustix::process::{Signal, getpid};
use tokio::signal::unix::{self, SignalKind};
use tokio::sync::watch;

use crate::exit::{Exit, Failure};
use crate::nodes::target::Target;
use crate::terminal::stderr;

/// The named signals that terminate a process and can be handled.
///
/// A process cannot continue after a fault such as SIGSEGV. SIGPIPE and SIGXFSZ become I/O errors.
const TERMINATING: &[Signal] = &[
    Signal::HUP,
    Signal::INT,
    Signal::QUIT,
    Signal::TRAP,
    Signal::ABORT,
    Signal::USR1,
    Signal::USR2,
    Signal::ALARM,
    Signal::TERM,
    Signal::XCPU,
    Signal::VTALARM,
    Signal::PROF,
    Signal::SYS,
    #[cfg(target_os = "linux")]
    Signal::IO,
    #[cfg(target_os = "linux")]
    Signal::POWER,
    #[cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")))]
    Signal::STKFLT,
];

/// The signals that end any command.
const STOPPING: [Signal; 2] = [Signal::TERM, Signal::INT];

/// For each signal in `STOPPING`, whether the running command handles it. If it does, the fallback
/// for PID 1 in `end_as_first_process` must not end the process.
static IS_HANDLED: [AtomicBool; 2] = [const { AtomicBool::new(false) }; 2];

/// Returns a stream of the signal, and records that the running command handles it.
///
/// Use this instead of tokio's `signal`. Otherwise the fallback for PID 1, `end_as_first_process`,
/// would end the process while the command still cleans up.
pub(crate) fn signal(kind: SignalKind) -> io::Result<unix::Signal> {
    let stream = unix::signal(kind)?;
    if let Some(at) = STOPPING.iter().position(|it| it.as_raw() == kind.as_raw_value()) {
        IS_HANDLED[at].store(true, Ordering::Relaxed);
    }
    Ok(stream)
}

/// Makes SIGTERM and SIGINT end the process after `delay`, if it is PID 1, as in a container.
///
/// The kernel discards these signals for PID 1 unless it has a handler. A signal that the command
/// handles through `signal` is left to the command.
///
/// `delay` gives an application's own signal handler, which this module cannot see, time to finish.
pub(crate) fn end_as_first_process(delay: Duration) -> io::Result<()> {
    if !getpid().is_init() {
        return Ok(());
    }
    let numbers = STOPPING.map(Signal::as_raw);
    // A signal that the process was started to ignore stays ignored.
    let heeded = STOPPING.into_iter().filter(|it| !is_ignored(*it)).map(Signal::as_raw);
    let mut signals = signal_hook::iterator::Signals::new(heeded)?;
    let wait = move || {
        for number in signals.forever() {
            let mut handled = numbers.iter().zip(&IS_HANDLED);
            if !handled.any(|(own, it)| *own == number && it.load(Ordering::Relaxed)) {
                std::thread::sleep(delay);
                Caught(number).terminate();
            }
        }
    };
    std::thread::Builder::new().name("quorate-signals".into()).spawn(wait).map(drop)
}

/// A set of caught signals. They never regain their default effect, even after this is dropped.
#[derive(Debug, Default)]
pub(crate) struct Signals(BTreeMap<i32, unix::Signal>);

impl Signals {
    /// Catches every signal that would terminate the process.
    ///
    /// Ignored signals stay ignored, as under `nohup`: a handler would undo that for children, too.
    pub(crate) fn terminating() -> io::Result<Self> {
        let (mut signals, ignored) = (Self::default(), Ignored::read());
        for signal in TERMINATING.iter().filter(|signal| !ignored.contains(signal.as_raw())) {
            signals.catch(signal.as_raw())?;
        }
        #[cfg(target_os = "linux")]
        for real_time in (34..=64).filter(|number| !ignored.contains(*number)) {
            // The C library or an emulator may reserve some of them.
            let _ = signals.catch(real_time);
        }
        Ok(signals)
    }

    /// Catches a signal, even an ignored one.
    pub(crate) fn catch(&mut self, number: i32) -> io::Result<()> {
        // An existing stream stays, as it may have a signal pending.
        self.0.entry(number).or_insert(signal(SignalKind::from_raw(number))?);
        Ok(())
    }

    /// Waits for the next signal. Cancel safe.
    pub(crate) async fn next(&mut self) -> Caught {
        poll_fn(|context| {
            for (number, stream) in &mut self.0 {
                if stream.poll_recv(context) == Poll::Ready(Some(())) {
                    return Poll::Ready(Caught(*number));
                }
            }
            Poll::Pending
        })
        .await
    }

    /// Reports the next signal, and terminates the process by it `grace` later, even if the command
    /// is blocked by a full pipe.
    pub(crate) fn terminate_after(mut self, grace: Duration) -> watch::Receiver<Option<Caught>> {
        let (report, reported) = watch::channel(None);
        tokio::spawn(async move {
            let caught = self.next().await;
            report.send_replace(Some(caught));
            let _ = tokio::time::timeout(grace, self.next()).await;
            caught.terminate()
        });
        reported
    }

    /// Runs `work`, and drops it if a signal arrives first.
    pub(crate) async fn interrupt<T>(
        &mut self,
        work: impl Future<Output = T>,
    ) -> Result<T, Caught> {
        tokio::select! {
            biased;
            caught = self.next() => Err(caught),
            done = work => Ok(done),
        }
    }
}

/// A signal that has arrived.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Caught(i32);

impl Caught {
    /// The signal to forward. Real-time signals become SIGTERM: `rustix` cannot send them safely.
    pub(crate) fn forwarded(self) -> Signal {
        Signal::from_named_raw(self.0).unwrap_or(Signal::TERM)
    }

    /// Terminates the process by this signal, or else with the code that shells report for it.
    pub(crate) fn terminate(self) -> ! {
        stderr::flush();
        // The kernel discards unhandled signals for the first process of a container.
        if !getpid().is_init() {
            let _ = signal_hook::low_level::emulate_default_handler(self.0);
        }
        process::exit(128 + self.0)
    }
}

/// Why a command did not complete.
#[derive(Debug)]
pub(crate) enum Stop {
    Failed(Failure),
    Signalled(Caught),
}

impl Stop {
    /// Closes the target, and then returns the result or terminates by the signal.
    pub(crate) async fn conclude(
        target: &Target,
        result: Result<Exit, Self>,
    ) -> Result<Exit, Failure> {
        match result {
            Ok(exit) => target.close(Ok(exit)).await,
            Err(Self::Failed(failure)) => target.close(Err(failure)).await,
            Err(Self::Signalled(caught)) => {
                // The signal is the outcome, even if closing fails.
                let _ = target.close(Ok(Exit::Done)).await;
                caught.terminate()
            }
        }
    }
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

/// Makes a write beyond `ulimit -f` fail like one to a full disk, instead of killing the process.
pub(crate) fn survive_file_size_limit() -> io::Result<()> {
    // Children would inherit an ignored signal, but they do not inherit a handler.
    if !is_ignored(Signal::XFSZ) {
        signal_hook::flag::register(Signal::XFSZ.as_raw(), Arc::default())?;
    }
    Ok(())
}

/// Whether the process ignores this signal.
pub(crate) fn is_ignored(signal: Signal) -> bool {
    Ignored::read().contains(signal.as_raw())
}

/// The ignored signals as a mask whose lowest bit is signal 1, SIGHUP.
struct Ignored(u128);

impl Ignored {
    /// Assumes `nohup` if the system does not provide the mask.
    fn read() -> Self {
        let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
        Self(mask.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok()).unwrap_or(1))
    }

    fn contains(&self, number: i32) -> bool {
        self.0 & (1 << (number - 1)) != 0
    }
}
