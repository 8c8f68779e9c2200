//! The program of "Several nodes" in `docs/embedding.md`, for `tests/cli/embedding.rs`.

use quorate::{Config, Cursor, Decision, Node, Scope, ShardKey, kv::Op};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let file = std::env::args().nth(1).ok_or("usage: tasks NODE.toml")?;
    let node = Node::open(Config::builder().file(file)?.build()?).await?;
    let printer = node.subscribe(Scope::All, Cursor::now(), |frames, _cursor| {
        frames.iter().for_each(|it| println!("{} in {}", it.position, it.frame.shard));
        Ok(())
    });
    let printer = printer.await?;
    let frame = node.frame(&ShardKey::new("acme", "tasks")?, Op::put(b"7", b"ship it").encode());
    match node.propose(&frame).await? {
        Decision::Accept(commit) => printer.wait_handled(commit.position).await?,
        Decision::Reject(why) => println!("rejected: {why}"),
        Decision::Timeout | Decision::Undecided => println!("unknown: propose this frame again"),
    }
    node.serve_clients()?;
    std::future::pending().await
}
