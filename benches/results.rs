//! Measures what the file `RESULTS` costs a lone caller of a single durable node.
//!
//! Prints the median time of a command on values of several sizes, beside that of a put, which the
//! file does not concern. The two take turns, because the time of a flush drifts.

use std::time::{Duration, Instant};

use quorate::state::{Context, Replicated};
use quorate::{Config, Error, NodeBuilder, ShardKey};
use serde::{Deserialize, Serialize};

const ROW_BYTES: usize = 27;

#[derive(Clone, Serialize, Deserialize)]
struct Row {
    name: String,
    n: u64,
}

#[derive(Default, Serialize, Deserialize)]
struct Table(Vec<Row>);

impl Replicated for Table {
    const NAME: &str = "table";
    /// The number of rows.
    type Command = usize;
    type Reply = ();

    fn apply(&mut self, rows: usize, _: &Context) {
        self.0.resize(rows, Row { name: "ada lovelace 1815".into(), n: 1 });
    }
}

async fn time(times: &mut Vec<Duration>, call: impl AsyncFn()) {
    for _ in 0..200 {
        let began = Instant::now();
        call().await;
        times.push(began.elapsed());
    }
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let node =
        NodeBuilder::new(Config::in_dir(directory.path())).register::<Table>().open().await?;
    let key = ShardKey::new("acme", "table")?;
    let (table, kv) = (node.state::<Table>(&key), node.kv());
    for rows in [2, 35, 280, 2100, 4000] {
        node.checkpoint(Duration::from_secs(60)).await?;
        let (mut commands, mut puts) = (Vec::new(), Vec::new());
        for _ in 0..15 {
            time(&mut commands, async || table.propose(rows).await.expect("a command")).await;
            let put = async || kv.put(&key, b"k", b"v", Default::default()).await;
            time(&mut puts, async || put().await.map(drop).expect("a put")).await;
        }
        let [command, put] = [commands, puts].map(|mut times| {
            times.sort();
            times[times.len() / 2]
        });
        let (bytes, ratio) = (rows * ROW_BYTES, command.div_duration_f64(put));
        println!("{bytes:6} bytes: a command takes {command:.0?}, {ratio:.2} times a put");
    }
    Ok(node.close().await?)
}
