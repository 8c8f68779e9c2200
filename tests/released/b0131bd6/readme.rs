use quorate::{Config, Cursor, Decision, Node, Scope, ShardKey, kv::Op};

#[tokio::main]
async fn main() -> Result<(), quorate::Error> {
    let node = Node::open(Config::from_toml(r#"driver.kind = "raft""#)?).await?;
    let printer = node.subscribe(Scope::All, Cursor::now(), |frames, _cursor| {
        Ok(frames.iter().for_each(|it| println!("{} in {}", it.position, it.frame.shard)))
    }).await?;
    let frame = node.frame(&ShardKey::new("acme", "tasks")?, Op::put(b"7", b"ship it").encode());
    match node.propose(&frame).await? {
        Decision::Accept(commit) => printer.wait_handled(commit.position).await?,
        Decision::Reject(why) => println!("rejected: {why}"),
        Decision::Timeout | Decision::Undecided => println!("unknown: propose this frame again"),
    }
    Ok(node.close().await?)
}
