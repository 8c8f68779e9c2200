//! A replicated job queue. A job returns to the queue unless its worker finishes it by a deadline.
//!
//! With the program as `job_queue`:
//!
//! ```sh
//! job_queue dev --nodes 3                     # then, in other terminals:
//! export QUORATE_CONNECT=quorate-dev/client/client.toml
//! job_queue work echo 30000                   # waits for jobs, and runs `echo JOB` for each
//! job_queue push hello
//! ```

use std::error::Error;
use std::process::{self, ExitCode};

use quorate_node::clap::{self, Subcommand};
use quorate_node::quorate::state::{Context, Map, Queries, Query, Replicated, State};
use quorate_node::quorate::{LogTime, ShardKey};
use quorate_node::{App, Invocation};
use serde::{Deserialize, Serialize};

/// The deadline and the number of a claimed job. A late worker cannot finish a later claim.
type Ticket = (u64, u64);

#[derive(Default, Serialize, Deserialize)]
struct Queue {
    pushed: u64,
    waiting: Map<u64, String>,
    claimed: Map<Ticket, String>,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Push(String),
    Claim { lease_ms: u64 },
    Finish(Ticket),
}

impl Replicated for Queue {
    const NAME: &str = "queue";
    type Command = Command;
    type Reply = Option<(Ticket, String)>;

    fn apply(&mut self, command: Command, context: &Context) -> Self::Reply {
        match command {
            Command::Push(job) => {
                self.pushed += 1;
                self.waiting.insert(self.pushed, job);
                None
            }
            Command::Claim { lease_ms } => {
                let (number, job) = self.waiting.pop_first()?;
                let ticket = (context.log_time().plus_ms(lease_ms).as_ms(), number);
                self.claimed.insert(ticket, job.clone());
                Some((ticket, job))
            }
            Command::Finish(ticket) => Some((ticket, self.claimed.remove(&ticket)?)),
        }
    }

    fn next_deadline(&self) -> Option<LogTime> {
        self.claimed.keys().next().map(|(deadline, _)| LogTime::from_ms(*deadline))
    }

    fn on_deadline(&mut self, context: &Context) {
        while self.next_deadline().is_some_and(|deadline| deadline <= context.log_time()) {
            self.waiting.extend(self.claimed.pop_first().map(|((_, number), job)| (number, job)));
        }
    }

    fn queries(queries: &mut Queries<Self>) {
        queries.add::<Waiting>();
    }
}

#[derive(Serialize, Deserialize)]
struct Waiting;

impl Query<Queue> for Waiting {
    const NAME: &str = "waiting";
    type Answer = usize;

    fn answer(self, queue: &Queue) -> usize {
        queue.waiting.len()
    }
}

#[derive(Subcommand)]
enum Action {
    /// Add a job
    Push { job: String },
    /// Wait for jobs, and run `PROGRAM JOB` for each; a failed job is retried after its lease
    Work { program: String, lease_ms: u64 },
}

async fn work(queue: State<Queue>, program: &str, lease_ms: u64) -> Result<(), Box<dyn Error>> {
    let mut seen = 0;
    loop {
        seen = queue.changed(seen).await?;
        // A claim is a change even if it finds no job, and would wake all workers again.
        if queue.query(Waiting).await? > 0
            && let Some((ticket, job)) = queue.propose(Command::Claim { lease_ms }).await?
            && process::Command::new(program).arg(job).status()?.success()
        {
            queue.propose(Command::Finish(ticket)).await?;
        }
    }
}

async fn act(action: Action, call: &Invocation) -> Result<(), Box<dyn Error>> {
    let queue = call.state::<Queue>(&ShardKey::new("acme", "jobs")?);
    match action {
        Action::Push { job } => Ok(queue.propose(Command::Push(job)).await.map(drop)?),
        Action::Work { program, lease_ms } => work(queue, &program, lease_ms).await,
    }
}

fn main() -> ExitCode {
    App::new("job_queue").register::<Queue>().commands(act).run()
}
