//! A whole service: tasks of many tenants, with one scheduler, metrics and a graceful shutdown.
//!
//! ```sh
//! cargo run --example task_service 127.0.0.1:8080
//! curl -d 'ship it' localhost:8080/tenants/acme/tasks     # prints the number of the task
//! curl localhost:8080/tenants/acme/tasks                  # a moment later, the task is done
//! ```
//!
//! This runs one durable node. For a cluster, start each process with `QUORATE_CONFIG` set to the
//! `node.toml` of its node. The code is the same for every driver.

use std::convert::Infallible;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use quorate::state::{Context, Map, Replicated};
use quorate::{Config, Error, ErrorKind, Node, NodeBuilder, ShardKey};
use quorate_http::axum::extract::{Path, State};
use quorate_http::axum::http::StatusCode;
use quorate_http::axum::routing::get;
use quorate_http::axum::{self, Json, Router};
use serde::{Deserialize, Serialize};
use tokio::signal::unix::{SignalKind, signal};

const OPEN_METRICS: (&str, &str) = ("content-type", "application/openmetrics-text; version=1.0.0");

/// The state of one tenant.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Tasks {
    last: u64,
    open: Map<u64, String>,
    done: Map<u64, String>,
    /// The highest fencing token that a scheduler has used. Each new scheduler has a higher one.
    fence: u64,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Add { title: String },
    Finish { task: u64, token: u64 },
}

impl Replicated for Tasks {
    const NAME: &str = "tasks";
    type Command = Command;
    /// The number of the task, or `None` if nothing has changed.
    type Reply = Option<u64>;

    fn apply(&mut self, command: Command, _: &Context) -> Option<u64> {
        match command {
            Command::Add { title } => {
                self.last += 1;
                self.open.insert(self.last, title);
                Some(self.last)
            }
            // An old token comes from a scheduler that has stalled and been replaced.
            Command::Finish { token, .. } if token < self.fence => None,
            Command::Finish { task, token } => {
                self.fence = token;
                self.done.insert(task, self.open.remove(&task)?);
                Some(task)
            }
        }
    }
}

type Answer<T> = Result<Json<T>, (StatusCode, String)>;

async fn add(
    State(node): State<Arc<Node>>,
    Path(tenant): Path<String>,
    title: String,
) -> Answer<Option<u64>> {
    answer(async { tasks_of(&node, &tenant)?.propose(Command::Add { title }).await }.await)
}

async fn list(State(node): State<Arc<Node>>, Path(tenant): Path<String>) -> Answer<Tasks> {
    answer(async { tasks_of(&node, &tenant)?.read(Tasks::clone).await }.await)
}

fn tasks_of(node: &Node, tenant: &str) -> Result<quorate::state::State<Tasks>, Error> {
    Ok(node.state(&ShardKey::new("tenants", tenant)?))
}

fn answer<T>(result: Result<T, Error>) -> Answer<T> {
    result.map(Json).map_err(|error| {
        let status = match error.kind() {
            ErrorKind::Invalid => StatusCode::BAD_REQUEST,
            ErrorKind::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            // The task may have been added. With an idempotency key (`State::with_key`), the caller
            // could safely repeat its request.
            ErrorKind::OutcomeUnknown => StatusCode::GATEWAY_TIMEOUT,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        (status, format!("{error}\n"))
    })
}

/// Runs the open tasks while this node is the elected scheduler. The election drops this future
/// when the node loses that role.
async fn schedule(node: &Node, token: u64) -> Infallible {
    eprintln!("schedules with token {token}");
    loop {
        if let Err(error) = finish_open_tasks(node, token).await {
            eprintln!("the scheduler tries again: {error}");
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

async fn finish_open_tasks(node: &Node, token: u64) -> Result<(), Error> {
    let mut tenants = node.states::<Tasks>();
    while let Some(tenant) = tenants.next().await? {
        // At most 100 tasks per tenant and pass, so that one tenant cannot delay all others.
        let oldest = |tasks: &Tasks| Vec::from_iter(tasks.open.keys().copied().take(100));
        for task in tenant.read(oldest).await? {
            eprintln!("runs task {task} of {}", tenant.namespace());
            tenant.propose(Command::Finish { task, token }).await?;
        }
    }
    Ok(())
}

async fn serve() -> Result<(), Box<dyn std::error::Error>> {
    let address = std::env::args().nth(1).ok_or("usage: task_service ADDRESS:PORT")?;
    let listener = tokio::net::TcpListener::bind(address).await?;
    // Open without waiting for a quorum, so that /health can report what is missing.
    let node = NodeBuilder::new(Config::from_env()?).register::<Tasks>().no_wait().open().await?;
    let node = Arc::new(node);
    node.serve_clients()?;
    let mut terminate = signal(SignalKind::terminate())?;

    let health = async |State(node): State<Arc<Node>>| format!("{}\n", node.status().health);
    let metrics = async |State(node)| ([OPEN_METRICS], quorate_http::metrics_text(&node));
    let app = Router::new()
        .route("/tenants/{tenant}/tasks", get(list).post(add))
        .route("/health", get(health))
        .route("/metrics", get(metrics))
        .with_state(Arc::clone(&node));
    eprintln!("serves http://{}", listener.local_addr()?);
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let server = axum::serve(listener, app).with_graceful_shutdown(async { _ = stopped.await });
    let server = tokio::spawn(server.into_future());

    let election = node.locks().election(&ShardKey::new("service", "elections")?, "scheduler");
    let own = Arc::clone(&node);
    let scheduler = tokio::spawn(async move {
        // If the election fails, keep the node running: the other nodes need its vote.
        let Err(error) = election.run(async move |token| schedule(&own, token).await).await;
        eprintln!("no longer schedules: {error}");
    });

    tokio::select! {
        _ = terminate.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
    }
    // Stop the scheduler first, so that another process can take over while the open requests get
    // ten seconds to finish.
    scheduler.abort();
    drop(stop);
    _ = tokio::time::timeout(Duration::from_secs(10), server).await;
    Ok(node.close().await?)
}

#[tokio::main]
async fn main() -> ExitCode {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let served = serve().await.inspect_err(|error| eprintln!("{error}"));
    served.map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}
