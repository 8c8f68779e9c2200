//! An application with a low-level state machine, a command and a task, for `tests/cli/app.rs`.

use std::process::ExitCode;
use std::sync::Arc;

use quorate::{
    Batch, CheckpointPairs, CheckpointReader, Error, ErrorKind, Health, Node, Outcomes, Pair,
    RestoreError, Session, ShardKey, StateMachine,
};
use quorate_node::{App, Invocation};

/// Answers each frame with the number of frames so far.
#[derive(Debug, Default)]
struct Counter(u64);

impl StateMachine for Counter {
    fn name(&self) -> String {
        "counter".into()
    }

    fn apply(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes) {
        for _ in batch.frames {
            self.0 += 1;
            outcomes.answer(self.0.to_string());
        }
    }

    fn begin_checkpoint(&mut self) -> CheckpointPairs {
        Box::new(std::iter::once(Pair::put("count", self.0.to_le_bytes().to_vec())))
    }

    fn restore(&mut self, reader: &mut dyn CheckpointReader) -> Result<(), RestoreError> {
        self.0 = 0;
        while let Some((_, count)) = reader.next()? {
            self.0 =
                u64::from_le_bytes((*count).try_into().map_err(|_| RestoreError::new("count"))?);
        }
        Ok(())
    }
}

/// Counts frames
#[derive(clap::Subcommand)]
enum Command {
    /// Print the next number
    Next,
}

async fn next(_: Command, call: &Invocation<()>) -> Result<(), Error> {
    let (session, namespace) = (Session::new(call.backend())?, ShardKey::new("acme", "n")?);
    let commit = session.propose(&namespace, "next", call.within()).await?;
    let count = String::from_utf8_lossy(commit.reply.bytes().expect("the reply is small"));
    let (node, client) = (call.node().is_some(), call.client().is_some());
    println!("{count} node={node} client={client} json={}", call.wants_json());
    Ok(())
}

/// Reports whether its node is still open when the task is dropped.
struct Guard(Arc<Node<()>>);

impl Drop for Guard {
    fn drop(&mut self) {
        eprintln!("task ends, open={}", self.0.status().health != Health::Closed);
    }
}

async fn task(node: Arc<Node<()>>) -> Result<(), Error> {
    eprintln!("task begins, {}", node.status().health);
    let _guard = Guard(node);
    match std::env::var("COUNTER_TASK").as_deref() {
        Ok("fail") => Err(Error::new(ErrorKind::Invalid, "planned failure")),
        Ok("panic") => panic!("planned panic"),
        Ok("return") => Ok(()),
        _ => std::future::pending().await,
    }
}

fn main() -> ExitCode {
    App::with_machine("counter", Counter::default).version("7.1").commands(next).task(task).run()
}
