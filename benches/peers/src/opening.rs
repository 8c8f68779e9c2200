//! The rows that open a node with many keys, and measure the memory of a key.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use quorate_client::Client;
use quorate_replicator::{GroupStatus, ShardKey};
use quorate_shard::kv::{PutOptions, ReadOptions};
use tokio::runtime::Runtime;

use crate::bench::Bench;
use crate::common::median::median;
use crate::deployment::Deployment;
use crate::report::Heading;
use crate::report::cells::{figure, spread};
use crate::server::{self, Server};

const HEADING: Heading = Heading {
    title: "Opening a node",
    method: &[
        "quorate import puts keys of 16 bytes with values of 54 bytes into a node with the driver \
         local, in a scattered order. With state=imported, the directory is as the import left \
         it: the keys after the last checkpoint are in the log. With state=checkpointed, all keys \
         are in a checkpoint.",
        "Each turn starts quorate serve, waits until it logs that it is ready, reads the last key, \
         and kills it. The files are in the page cache. The memory of a key is the resident \
         memory one second after the node is ready, less that of an empty node.",
    ],
    columns: &[
        "row",
        "system",
        "seconds",
        "fastest to slowest turn",
        "CPU seconds",
        "MiB",
        "bytes/key",
    ],
};

const ORG: &str = "quorate";
const NAMESPACE: &str = "bench";
const KEY_BYTES: usize = 16;
const VALUE_BYTES: usize = 54;

/// The time in which the allocator can return what only the start needed.
const SETTLING: Duration = Duration::from_secs(1);

/// The measurements of one start.
#[derive(Clone, Copy, Debug)]
struct Turn {
    seconds: f64,
    cpu_seconds: f64,
    resident_bytes: f64,
}

pub(crate) fn measure(bench: &mut Bench) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (keys, bytes) = (bench.arguments.opening_keys.get(), KEY_BYTES + VALUE_BYTES);
    for (state, is_checkpointed) in [("imported", false), ("checkpointed", true)] {
        let id = format!("opening state={state} keys={keys} durability=disk bytes={bytes}");
        bench.row(&id, |bench, directory| {
            let deployment =
                Deployment::create(&bench.programs.quorate()?, directory, &["--driver=local"], 1)?;
            let (_, empty) = open(&deployment)?;
            import(&deployment, &directory.join("keys.ndjson"), keys)?;
            if is_checkpointed {
                checkpoint(&runtime, &deployment)?;
            }
            let mut turns = Vec::new();
            for _ in 0..bench.arguments.turns.get() {
                let (_server, turn) = open(&deployment)?;
                runtime.block_on(check_key(&deployment, keys - 1))?;
                turns.push(turn);
            }
            bench.report.line(&HEADING, cells(&id, &turns, empty, keys));
            Ok(())
        })?;
    }
    Ok(())
}

fn cells(id: &str, turns: &[Turn], empty: Turn, keys: u64) -> Vec<String> {
    let seconds: Vec<_> = turns.iter().map(|turn| turn.seconds).collect();
    let resident_bytes = median(turns.iter().map(|turn| turn.resident_bytes));
    vec![
        id.into(),
        "quorate".into(),
        figure(median(seconds.iter().copied())),
        spread(&seconds),
        figure(median(turns.iter().map(|turn| turn.cpu_seconds))),
        figure(resident_bytes / f64::from(1 << 20)),
        figure((resident_bytes - empty.resident_bytes) / keys as f64),
    ]
}

/// Returns a key. The odd factor scatters the keys, and keeps them distinct.
fn key(number: u64) -> String {
    format!("{:0KEY_BYTES$x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

fn import(deployment: &Deployment, path: &Path, keys: u64) -> Result<()> {
    let mut file = BufWriter::new(File::create(path)?);
    let value = "v".repeat(VALUE_BYTES);
    for key in (0..keys).map(key) {
        writeln!(
            file,
            r#"{{"org":"{ORG}","ns":"{NAMESPACE}","op":"put","key":"{key}","text":"{value}"}}"#
        )?;
    }
    file.flush()?;
    deployment.start(1, |command| command.arg("import").arg(path))?.finish()?;
    // Otherwise the kernel would write the file back during a turn.
    Ok(std::fs::remove_file(path)?)
}

fn open(deployment: &Deployment) -> Result<(Server, Turn)> {
    let begun = Instant::now();
    let server = wait_until_ready(deployment.serve(1)?)?;
    let (seconds, cpu_seconds) = (begun.elapsed().as_secs_f64(), server.cpu()?.as_secs_f64());
    std::thread::sleep(SETTLING);
    let resident_bytes = server.resident_bytes() as f64;
    Ok((server, Turn { seconds, cpu_seconds, resident_bytes }))
}

fn wait_until_ready(mut server: Server) -> Result<Server> {
    server::wait_for(std::slice::from_mut(&mut server), Duration::from_millis(2), |servers| {
        ensure!(servers[0].output().contains("n1 is ready"), "the node is not ready");
        Ok(())
    })?;
    Ok(server)
}

async fn check_key(deployment: &Deployment, number: u64) -> Result<()> {
    let client = Client::connect(deployment.client_config()?).await?;
    let (shard, key) = (ShardKey::new(ORG, NAMESPACE)?, key(number));
    let got = client.kv().get(&shard, key.as_bytes(), ReadOptions::default()).await;
    client.close().await;
    ensure!(got?.entry.is_some(), "the node is ready, but lacks the key {key}");
    Ok(())
}

/// Runs the node with a short checkpoint interval until a checkpoint has all keys.
fn checkpoint(runtime: &Runtime, deployment: &Deployment) -> Result<()> {
    let server = deployment
        .start(1, |command| command.arg("serve").env("QUORATE_CHECKPOINT_INTERVAL", "1s"))?;
    let server = wait_until_ready(server)?;
    let client = runtime.block_on(Client::connect(deployment.client_config()?))?;
    let imported = runtime.block_on(group_status(&client))?.applied;
    server::wait_for(&mut [server], Duration::from_millis(250), |_| {
        runtime.block_on(async {
            // A checkpoint begins only after a batch.
            let (shard, value) = (ShardKey::new(ORG, NAMESPACE)?, [b'v'; VALUE_BYTES]);
            client.kv().put(&shard, key(0).as_bytes(), &value, PutOptions::default()).await?;
            let stored = group_status(&client).await?.checkpoint;
            ensure!(stored >= imported, "the checkpoint is at batch {stored} of {imported}");
            Ok(())
        })
    })
}

async fn group_status(client: &Client) -> Result<GroupStatus> {
    let (_, status) = client.statuses(Duration::from_secs(5)).await.swap_remove(0);
    Ok(status.map_err(|problem| anyhow!(problem))?.groups.swap_remove(0))
}
