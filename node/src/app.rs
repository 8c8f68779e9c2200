//! The program of an application.

use std::error::Error;
use std::fmt;
use std::process::ExitCode;
use std::sync::Arc;

use clap::{ArgMatches, FromArgMatches, Subcommand};
use quorate::plugin::Transports;
use quorate::shard::ShardsBuilder;
use quorate::state::{EffectHandler, Emits, Replicated};
use quorate::{Config, Drivers, Namespaces, Node, StateMachine};

use crate::cli::{Cli, Global};
use crate::effect_threads::OnOwnThreads;
use crate::exit::{Exit, Failure};
use crate::help::definition;
use crate::invocation::Invocation;
use crate::keys::kv::close_session;
use crate::machine::Machine;
use crate::nodes::open::Opened;
use crate::nodes::selection::{Takes, select};
use crate::nodes::target::{Target, TargetSpec};
use crate::nodes::within::Within;
use crate::plug_ins::PlugIns;
use crate::process::runtime::in_runtime;
use crate::tasks::{Stop, Task, TaskError};
use crate::terminal::stderr::without_keys;
use crate::{dispatch, program};

/// Makes a binary the `quorate` command for the types of an application.
///
/// The program gets every stock command, such as `serve`, `dev`, `init-cluster`, `member`, `backup`
/// and `restore`, with the same options, configuration and exit codes. `S` is as in [`Node`].
///
/// ```no_run
/// use std::process::ExitCode;
///
/// use quorate_node::clap::{self, Subcommand};
/// use quorate_node::quorate::ShardKey;
/// use quorate_node::quorate::state::{Context, Replicated};
/// use quorate_node::{App, Invocation};
///
/// #[derive(Default, serde::Serialize, serde::Deserialize)]
/// struct Tickets {
///     issued: u64,
/// }
///
/// impl Replicated for Tickets {
///     const NAME: &str = "tickets";
///     type Command = ();
///     type Reply = u64;
///
///     fn apply(&mut self, (): (), _: &Context) -> u64 {
///         self.issued += 1;
///         self.issued
///     }
/// }
///
/// /// Issues each ticket number once
/// #[derive(Subcommand)]
/// enum Command {
///     /// Print the next number of a queue
///     Next { queue: String },
/// }
///
/// async fn run(command: Command, call: &Invocation) -> Result<(), Box<dyn std::error::Error>> {
///     let Command::Next { queue } = command;
///     let tickets = call.state::<Tickets>(&ShardKey::new("acme", &queue)?);
///     println!("{}", tickets.propose(()).await?);
///     Ok(())
/// }
///
/// fn main() -> ExitCode {
///     App::new("tickets").version("1.0").register::<Tickets>().commands(run).run()
/// }
/// ```
#[must_use = "an application does nothing until it runs"]
pub struct App<S = Namespaces> {
    name: &'static str,
    version: Option<&'static str>,
    machine: Machine,
    plug_ins: PlugIns,
    /// Recovers the type of a node that was opened with `machine`.
    typed: fn(&Opened) -> &Arc<Node<S>>,
    /// Has the application's commands as its subcommands.
    own: clap::Command,
    handlers: Vec<Handler>,
    tasks: Vec<Task>,
}

/// Runs the commands of one enum.
struct Handler {
    has_command: fn(&str) -> bool,
    run: Box<RunCommand>,
}

type RunCommand = dyn FnOnce(&Global, &ArgMatches) -> Result<Exit, Failure>;

impl App {
    /// Creates a program with keys, locks and events. Its help and messages call it `name`.
    pub fn new(name: &'static str) -> Self {
        Self::of(name, Machine::default(), Opened::standard)
    }

    /// Adds a replicated type, for the node and for every command that reads its data.
    pub fn register<T: Replicated>(self) -> Self {
        self.shards(ShardsBuilder::register::<T>)
    }

    /// Lets the `serve` processes run `handler` for the effects of `T`, as [`Node::run_effects`].
    /// Each call has a thread of its own, so one that blocks holds up only its namespace. At
    /// shutdown, the running calls get five seconds to finish.
    pub fn effects<T: Emits>(self, handler: impl EffectHandler<T::Effect>) -> Self {
        self.stoppable_task(|node, stop| async move {
            node.run_effects_until::<T>(OnOwnThreads::new(handler), stop).await
        })
    }

    /// Adds extensions or rules. `extend` runs for each state machine that a command creates.
    pub fn shards(
        mut self,
        extend: impl Fn(ShardsBuilder) -> ShardsBuilder + Send + Sync + 'static,
    ) -> Self {
        let Machine::Shards(before) = self.machine else { unreachable!("`new` sets shards") };
        self.machine = Machine::Shards(Arc::new(move |shards| extend(before(shards))));
        self
    }
}

impl App<()> {
    /// Creates a program with a [database](quorate::database) or a low-level state machine, and
    /// without keys, locks and events.
    ///
    /// `create` returns an empty machine. The program calls it several times, and a command that
    /// reads stored data, such as `verify`, at least once for each group.
    pub fn with_machine<M: StateMachine>(
        name: &'static str,
        create: impl Fn() -> M + Send + Sync + 'static,
    ) -> Self {
        Self::of(name, Machine::Custom(Arc::new(move || Box::new(create()))), Opened::custom)
    }
}

impl<S: 'static> App<S> {
    fn of(name: &'static str, machine: Machine, typed: fn(&Opened) -> &Arc<Node<S>>) -> Self {
        let (own, handlers, tasks) = (clap::Command::new(name), Vec::new(), Vec::new());
        Self {
            name,
            version: None,
            machine,
            plug_ins: PlugIns::default(),
            typed,
            own,
            handlers,
            tasks,
        }
    }

    /// Sets the version that `--version` prints before that of quorate.
    pub const fn version(mut self, version: &'static str) -> Self {
        self.version = Some(version);
        self
    }

    /// Lets every command use `drivers`. Start from [`quorate::builtin::drivers`] to add one.
    pub fn drivers(mut self, drivers: Drivers) -> Self {
        self.plug_ins.drivers = drivers;
        self
    }

    /// Lets every command use `transports`. Start from [`quorate::builtin::transports`] to add one.
    ///
    /// Clients connect only over `quic` and `tcp`. With another transport, `serve` answers over
    /// HTTP and the etcd API.
    pub fn transports(mut self, transports: Transports) -> Self {
        self.plug_ins.transports = transports;
        self
    }

    /// Adds the commands of `C`, which `handler` runs on a local node or, with `--connect`, on a
    /// cluster.
    ///
    /// The doc comment of `C` heads the help. A command replaces a stock command of the same name;
    /// `dev` needs the stock `serve`.
    ///
    /// The program prints the handler's error. If that is a [`quorate::Error`], or has one among
    /// its sources, the kind selects the exit code. Any other error gives exit code 1, so convert
    /// errors such as `KvError` with `quorate::Error::from`.
    pub fn commands<C, E>(
        mut self,
        handler: impl AsyncFnOnce(C, &Invocation<S>) -> Result<(), E> + 'static,
    ) -> Self
    where
        C: Subcommand,
        E: Into<Box<dyn Error>>,
    {
        let typed = self.typed;
        let run = move |global: &Global, matches: &ArgMatches| {
            let command = C::from_arg_matches(matches).map_err(Failure::usage)?;
            in_runtime(async {
                let invocation = open(global, typed).await?;
                let result = handler(command, &invocation).await;
                close(&invocation.target, result.map_err(Into::into)).await
            })
        };
        self.own = C::augment_subcommands(self.own);
        self.handlers.push(Handler { has_command: C::has_subcommand, run: Box::new(run) });
        self
    }

    /// Runs `task` in every `serve` process, from the time when its node first serves.
    ///
    /// The task shares the node's runtime, so it must not block. At shutdown it is dropped before
    /// the node closes. If it fails or panics, the node shuts down, and the exit code is 4.
    pub fn task<F, E>(self, task: impl FnOnce(Arc<Node<S>>) -> F + 'static) -> Self
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: fmt::Display,
    {
        self.stoppable_task(|node, stop| {
            let task = task(node);
            async {
                tokio::select! {
                    biased;
                    () = stop => Ok(()),
                    ended = task => ended,
                }
            }
        })
    }

    fn stoppable_task<F, E>(mut self, task: impl FnOnce(Arc<Node<S>>, Stop) -> F + 'static) -> Self
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: fmt::Display,
    {
        let typed = self.typed;
        self.tasks.push(Box::new(move |node, stop| {
            let task = task(Arc::clone(typed(node)), stop);
            Box::pin(async {
                task.await.map_err(|error| TaskError::Failed { message: error.to_string() })
            })
        }));
        self
    }

    /// Runs the command that the arguments of this process name, and returns its exit code.
    ///
    /// Call it from a plain `main`, because it creates its own tokio runtime. It logs to standard
    /// error, unless the application has set a global `tracing` subscriber. It exits the process
    /// after `--help` or a usage error.
    ///
    /// # Panics
    ///
    /// Panics inside a tokio runtime, or if an argument of the application's commands has the name
    /// of an option of every command, such as `driver` or `output`.
    #[must_use = "return it from `main`"]
    pub fn run(self) -> ExitCode {
        let Self { name, version, machine, plug_ins, own, handlers, tasks, .. } = self;
        program::set_name(name);
        plug_ins.install();
        // Add the built-in commands and options to the application's own commands.
        let definition = definition::complete(own.version(versions(name, version)), &machine);
        let is_own = |command: &str| handlers.iter().any(|it| (it.has_command)(command));
        let matches = match definition.clone().try_get_matches() {
            Ok(matches) => matches,
            // This "error" is the output of `--help` or `--version`.
            Err(error) if !error.use_stderr() => error.exit(),
            Err(error) => {
                // Print the usage error, but hide a private key that was passed by mistake. Nothing
                // is left to do if standard error is closed.
                let _ = match without_keys(&error.to_string()) {
                    text if text == error.to_string() => error.print(),
                    text => clap::Error::raw(error.kind(), text.replacen("error: ", "", 1) + "\n")
                        .print(),
                };
                // Commands such as `lock run` have other exit codes. Parse again, leniently, to
                // learn which command was meant.
                let partial = definition.ignore_errors(true).try_get_matches();
                return Exit::Usage.code(partial.is_ok_and(|it| runs_child(&it, is_own)));
            }
        };
        let runs_child = runs_child(&matches, is_own);
        let command = matches.subcommand_name().expect("clap requires a command");
        // Chooses the command's target: a data directory or a cluster. `takes` says which it
        // allows.
        let select = |global, takes| select(Global { machine, ..global }, &matches, takes);
        // The application's own commands take precedence over the built-in ones.
        let exit = match handlers.into_iter().find(|it| (it.has_command)(command)) {
            Some(handler) => select(parse(&matches), Takes::Either).map(|global| {
                dispatch::in_process(&global, None, || (handler.run)(&global, &matches))
            }),
            None => {
                let Cli { global, command } = parse(&matches);
                select(global, Takes::of(&command)).map(|global| {
                    let run = || dispatch::run(&global, &command, definition, tasks);
                    dispatch::in_process(&global, Some(&command), run)
                })
            }
        };
        exit.unwrap_or_else(|failure| dispatch::report(&failure)).code(runs_child)
    }
}

impl<S> fmt::Debug for App<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("App").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Returns what `--version` prints after the name. clap needs a static string.
fn versions(name: &str, version: Option<&str>) -> &'static str {
    let newest = Config::default().node.protocol_max;
    let (ours, protocols) = (env!("CARGO_PKG_VERSION"), format!("protocol versions 1 to {newest}"));
    match version {
        Some(version) => format!("{version} (quorate {ours}, {protocols})"),
        None if name == program::STOCK => format!("{ours} ({protocols})"),
        None => format!("(quorate {ours}, {protocols})"),
    }
    .leak()
}

/// Returns whether the command line asks for a built-in command that runs a child process, such as
/// `lock run`. Those commands use other exit codes, even for an invalid command line.
///
/// `is_own` says whether the application defines a command of that name itself.
fn runs_child(matches: &ArgMatches, is_own: impl Fn(&str) -> bool) -> bool {
    match matches.subcommand().filter(|(command, _)| !is_own(command)) {
        Some(("lock" | "lease", rest)) => rest.subcommand_name() == Some("run"),
        // `elect --observe` only watches the election.
        Some(("elect", rest)) => rest.get_one("observe") != Some(&true),
        _ => false,
    }
}

fn parse<T: FromArgMatches>(matches: &ArgMatches) -> T {
    T::from_arg_matches(matches).unwrap_or_else(|error| error.exit())
}

async fn open<S>(
    global: &Global,
    typed: fn(&Opened) -> &Arc<Node<S>>,
) -> Result<Invocation<S>, Failure> {
    let within = Within::new(global.within);
    let target = within.apply_to(TargetSpec::of(global)?).open_any().await?;
    let node = match &target {
        Target::Node(node) => Some(Arc::clone(typed(node))),
        Target::Client(_) => None,
    };
    Ok(Invocation { target, node, within, output: global.output })
}

async fn close(target: &Target, result: Result<(), Box<dyn Error>>) -> Result<Exit, Failure> {
    if !matches!(target, Target::Node(Opened::Custom(_))) {
        close_session(target.kv()).await;
    }
    target.close(result.map(|()| Exit::Done).map_err(|error| Failure::of(&*error))).await
}
