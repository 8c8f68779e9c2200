//! Writes the data that no command can write. It compiles only at commit 9cdb6f9b.
//!
//! `write.sh` describes how to build and run it. Each run ends like a crash, so that it makes no
//! checkpoint. The environment has the settings, among them `node.protocol_max`.

mod ladder;
#[path = "../memo/memo.rs"]
mod memo;
mod undecided;

use std::time::Duration;

use quorate::kv::{Compare, Condition, Op, Transaction, TransactionOp};
use quorate::{Config, Node, ShardKey};

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

const WITHIN: Duration = Duration::from_secs(60);

#[tokio::main]
async fn main() -> Result {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    match Vec::from_iter(arguments.iter().map(String::as_str))[..] {
        ["refusals", round] => refusals(round).await?,
        ["calls", version] => ladder::calls(version.parse()?).await?,
        ["frames", version] => ladder::frames(version.parse()?).await?,
        ["raft"] => undecided::raft().await?,
        ["quorum"] => undecided::quorum().await?,
        _ => return Err("unknown arguments; see write.sh".into()),
    }
    Ok(())
}

fn crash() -> ! {
    std::process::exit(0)
}

fn config(file: Option<&str>) -> Result<Config> {
    let builder = file.into_iter().try_fold(Config::builder(), |it, file| it.file(file))?;
    Ok(builder.environment(std::env::vars_os())?.build()?)
}

fn namespace(name: &str) -> ShardKey {
    ShardKey::new("acme", name).expect("the name is valid")
}

/// Writes keys between operations that the store refuses. The round `checkpoint` closes the node.
async fn refusals(round: &str) -> Result {
    let node = Node::open(config(None)?).await?;
    let (session, shard) = (node.session()?, namespace(round));
    let propose = async |payload| -> Result {
        let commit = session.propose(&shard, payload, WITHIN).await?;
        println!("{:?}", commit.reply.bytes().map(quorate::kv::Reply::decode));
        Ok(())
    };
    let put = |key| TransactionOp::Put { key, value: b"from a transaction", ttl_ms: None };
    let failing = |otherwise| {
        let compare = vec![Compare { key: b"kept", condition: Condition::Missing }];
        Op::Transaction(Transaction { compare, then: vec![put(b"then")], otherwise }).encode()
    };
    propose(Op::put(b"kept", b"first").encode()).await?;
    propose(Op::compare_and_swap(b"kept", 99, b"swapped").encode()).await?;
    propose(failing(vec![])).await?;
    propose(failing(vec![put(b"otherwise")])).await?;
    let whole = Op::put(b"malformed", b"value").encode();
    propose(whole.slice(..whole.len() - 2)).await?;
    let limit = node.kv().state_limits(WITHIN).await?[0];
    node.kv().set_state_limit(limit.bytes + 100, WITHIN).await?;
    propose(Op::put(b"full", &[b'x'; 10_000]).encode()).await?;
    node.kv().set_state_limit(limit.bytes_max, WITHIN).await?;
    propose(Op::put(b"deleted", b"").encode()).await?;
    propose(Op::delete(b"deleted").encode()).await?;
    propose(Op::put(b"last", b"\x00\xff").encode()).await?;
    if round == "checkpoint" {
        node.close().await?;
    }
    crash()
}
