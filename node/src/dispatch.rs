//! Prepares the process for a command, and selects the code of a stock command.
//!
//! A *stock* command is one that quorate provides, as opposed to an application's *own* command.

use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::cli::{
    Command, DevArgs, DevCommand, DriverCommand, Global, KvCommand, MemberCommand, ValidatorCommand,
};
use crate::exit::{Exit, Failure};
use crate::help::manual;
use crate::keys::{bench, export, import, kv, proof, txn, watch};
use crate::locks::{elect, lease, lock, watchdog};
use crate::mistakes::{compare, repair, skip};
use crate::nodes::target::TargetSpec;
use crate::nodes::within::Within;
use crate::operating::namespace_args::NamespaceCommand;
use crate::operating::{access, member, namespace, release, status, types};
use crate::process::runtime::{in_node_runtime, in_runtime};
use crate::process::signals;
use crate::quorum::{audit, validator};
use crate::running::{config_command, dev, etcd, kill_leader, serve};
use crate::setup::arguments::CertsCommand;
use crate::setup::{certs, init_cluster, revoke, rotate, token};
use crate::stored_data::{backup, driver_command, recover, rehearse, restore, verify};
use crate::tasks::Task;
use crate::terminal::progress::ProgressDisplay;
use crate::terminal::{output, stderr};
use crate::{events, program};

/// How long an application's own command may keep running after SIGTERM, when it is PID 1 of a
/// container. The delay lets the command's signal handler finish, if it has one. Docker kills the
/// process after ten seconds.
const OWN_COMMAND_GRACE: Duration = Duration::from_secs(8);

/// Raises the open file limit to its maximum. Each group keeps a checkpoint open, and the default
/// limit is often 1,024.
fn raise_open_file_limit() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    // If the system refuses, the old limit stays.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
}

/// Sets up the process's limits, logging and signals, calls `run`, and reports its failure.
///
/// `global` has the options that all commands share. `stock` is the built-in command that `run`
/// executes, or `None` for an application's own command.
pub(crate) fn in_process(
    global: &Global,
    stock: Option<&Command>,
    run: impl FnOnce() -> Result<Exit, Failure>,
) -> Exit {
    // A child process, as of `lock run`, would inherit the raised file limit. That breaks programs
    // which use `select`.
    let runs_command =
        matches!(stock, Some(Command::Lock(_) | Command::Lease(_) | Command::Elect(_)));
    if !runs_command {
        raise_open_file_limit();
    }
    let serves = matches!(stock, Some(Command::Serve(_) | Command::EtcdGateway(_)));
    let holds_resources =
        matches!(stock, Some(Command::Dev(_) | Command::EtcdImport(_) | Command::Events(_)));
    // These commands serve clients or hold something that others wait for, so a full pipe or a
    // paused terminal must not block them.
    if serves || runs_command || holds_resources {
        stderr::write_in_background();
    }
    let log = stderr::log_layer(global.verbose, serves);
    let subscriber = tracing_subscriber::registry().with(log);
    #[cfg(feature = "opentelemetry")]
    let exporter = crate::process::otlp::Exporter::from_env();
    #[cfg(feature = "opentelemetry")]
    let subscriber = subscriber.with(exporter.as_ref().map(crate::process::otlp::Exporter::layer));
    // The application may have its own subscriber.
    let _ = subscriber.try_init();
    // As PID 1 of a container, the process ignores SIGTERM unless it has a handler. Install one
    // that exits after `delay`. Also make a write beyond `ulimit -f` an error instead of a kill.
    let delay = if stock.is_some() { Duration::ZERO } else { OWN_COMMAND_GRACE };
    let prepared =
        signals::survive_file_size_limit().and_then(|()| signals::end_as_first_process(delay));
    let ran = prepared.map_err(Failure::service).and_then(|()| run());
    let exit = ran.unwrap_or_else(|failure| report(&failure));
    stderr::flush();
    exit
}

/// Prints the message of a failure, and returns its exit code.
pub(crate) fn report(failure: &Failure) -> Exit {
    if failure.exit != Exit::Done {
        stderr::eprint_line(&format!("{}: {}\n", program::name(), failure.message));
    }
    failure.exit
}

/// Shows a progress display for a command that can take long, until the result is dropped. Returns
/// `None` for other commands.
fn show_progress(command: &Command) -> Option<ProgressDisplay> {
    match command {
        // An export to the terminal shows its progress through the lines that it prints.
        Command::Export(arguments) if arguments.out.is_none() && output::is_terminal() => None,
        Command::Export(_) => ProgressDisplay::of("exporting"),
        Command::Backup(arguments) if arguments.command.is_none() => {
            ProgressDisplay::of_files("backing up")
        }
        Command::Backup(_) => ProgressDisplay::of_files("reading backups"),
        Command::Restore(_) => ProgressDisplay::of_files("restoring"),
        Command::Recover(_) => ProgressDisplay::of_files("recovering"),
        Command::Verify | Command::Audit(_) => ProgressDisplay::of_files("verifying"),
        Command::Rehearse(_) => ProgressDisplay::of_files("rehearsing"),
        Command::Driver(DriverCommand::Switch(_)) => ProgressDisplay::of_files("switching"),
        Command::Namespace(NamespaceCommand::List) => None,
        Command::Namespace(_) => ProgressDisplay::of("moving"),
        Command::Member(arguments) if !matches!(arguments.command, MemberCommand::List) => {
            ProgressDisplay::of("changing members")
        }
        _ => None,
    }
}

/// Runs a stock command. `definition` is the command line of the whole program.
pub(crate) fn run(
    global: &Global,
    command: &Command,
    definition: clap::Command,
    tasks: Vec<Task>,
) -> Result<Exit, Failure> {
    let (output, machine) = (global.output, &global.machine);
    let config = || global.config().map_err(Failure::usage);
    let within = Within::new(global.within);
    let spec = || TargetSpec::of(global).map(|spec| within.apply_to(spec));
    let _progress = show_progress(command);
    match command {
        Command::Config(command) => config_command::run(&config()?, machine, command, output),
        Command::Verify => verify::run(&config()?, machine, output),
        Command::Rehearse(arguments) => rehearse::run(&config()?, machine, arguments, output),
        Command::Backup(arguments) => in_runtime(backup::run(global, arguments)),
        Command::Restore(arguments) => {
            in_runtime(restore::run(config()?, machine, arguments, output))
        }
        Command::Recover(arguments) => recover::run(&config()?, machine, arguments, output),
        Command::Skip(arguments) => skip::run(&config()?, machine, arguments, within, output),
        Command::Repair(arguments) => repair::run(&config()?, &global.machine, arguments, output),
        Command::Release(arguments) => in_runtime(release::run(spec()?, arguments, within, output)),
        Command::Compare => in_runtime(compare::run(spec()?, within, output)),
        Command::Audit(arguments) => audit::run(config, arguments, output),
        Command::Driver(command) => driver_command::run(&config()?, machine, command, output),
        Command::Import(arguments) => in_runtime(import::run(spec()?, arguments, within, output)),
        Command::Export(arguments) => in_runtime(export::run(spec()?, arguments, within)),
        Command::Kv(KvCommand::Get { shard, key, proof: Some(file), .. }) => {
            proof::write(global, machine, shard, key, file, output)
        }
        Command::Kv(command) => in_runtime(kv::run(spec()?, command, within, output)),
        Command::Watch(arguments) => in_runtime(watch::run(spec()?, arguments, within, output)),
        Command::Txn(arguments) => in_runtime(txn::run(spec()?, arguments, within, output)),
        Command::Events(command) => in_runtime(events::run(spec()?, command, within, output)),
        Command::Lock(command) => in_runtime(lock::run(spec()?, command, within, output)),
        Command::Lease(command) => in_runtime(lease::run(spec()?, command, within, output)),
        Command::Elect(arguments) => in_runtime(elect::run(spec()?, arguments, within, output)),
        Command::LockWatchdog(arguments) => in_runtime(watchdog::run(arguments)),
        Command::Status(arguments) => in_runtime(status::run(spec()?, arguments, within, output)),
        Command::Validator(ValidatorCommand::Show { files }) => {
            in_runtime(validator::show(global, files, within, output))
        }
        Command::Validator(command) => validator::run(config, command, output),
        // An approval connects to every node, and must not wait long for one that is down.
        Command::Member(arguments) => {
            in_runtime(member::run(TargetSpec::of(global)?, arguments, within, output))
        }
        Command::Access(command) => in_runtime(access::run(spec, command, within, output)),
        Command::Namespace(command) => in_runtime(namespace::run(spec()?, command, within, output)),
        Command::Type(command) => in_runtime(types::run(spec()?, command, within, output)),
        Command::Bench(arguments) => in_runtime(bench::run(spec()?, arguments, within, output)),
        Command::Serve(arguments) => {
            let config = global.config_with(arguments.settings()).map_err(Failure::usage)?;
            in_node_runtime(arguments.threads, serve::run(config, machine, tasks, arguments))
        }
        Command::Dev(DevArgs { command: Some(DevCommand::KillLeader { dir }), .. }) => {
            in_runtime(kill_leader::run(dir, within, output))
        }
        Command::Dev(arguments) => in_runtime(dev::run(global, arguments)),
        Command::EtcdGateway(arguments) => in_runtime(etcd::run(global, arguments)),
        #[cfg(feature = "etcd")]
        Command::EtcdImport(arguments) => {
            in_runtime(crate::running::etcd_import::run(spec()?, arguments, within, output))
        }
        #[cfg(not(feature = "etcd"))]
        Command::EtcdImport(_) => Err(Failure::usage(etcd::absent::ABSENT)),
        Command::InitCluster(arguments) => {
            init_cluster::cluster(arguments, global.driver.as_deref(), machine, output)
        }
        Command::InitNode(arguments) => init_cluster::node(arguments, output),
        Command::Certs(CertsCommand::Show { files }) => certs::show(global, files),
        Command::Certs(CertsCommand::Renew(arguments)) => certs::renew(arguments, output),
        Command::Certs(CertsCommand::NewSecret(of)) => rotate::secret(&of.authority, output),
        Command::Certs(CertsCommand::NewToken(arguments)) => token::run(arguments, output),
        Command::Certs(CertsCommand::Rotate(arguments)) => {
            if global.connect.is_some() {
                in_runtime(revoke::update_record(spec()?, &arguments.of.authority, within))?;
            }
            rotate::authority(arguments, output)
        }
        Command::Certs(CertsCommand::Revoke(arguments)) => {
            in_runtime(revoke::run(spec()?, arguments, within, output))
        }
        Command::Completions { shell } => manual::completions(definition, *shell),
        Command::Man(arguments) => manual::man(definition, arguments),
    }
}
