//! Subscribers whose cursors predate a switch.

use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use quorate_host::SwitchOptions;
use quorate_replicator::{
    Accepted, Backend, Bytes, Cursor, Handler, HandlerError, Position, Scope, SubscribeError,
};
use tokio::sync::watch;

use super::fixture::{Home, Kind, LONG, Model, shard};

/// Records the position of each frame.
#[derive(Debug)]
struct Seen {
    positions: Mutex<Vec<Position>>,
    count: watch::Sender<usize>,
}

#[async_trait]
impl Handler for Seen {
    async fn handle_with_cursor(
        &self,
        batch: &[Accepted],
        _: Option<&[Bytes]>,
        _: &Cursor,
    ) -> Result<(), HandlerError> {
        let mut positions = self.positions.lock().unwrap();
        positions.extend(batch.iter().map(|accepted| accepted.position));
        self.count.send_replace(positions.len());
        Ok(())
    }
}

/// The positions of the first `count` frames after `cursor`.
async fn see(node: &Arc<dyn Backend>, cursor: Cursor, count: usize) -> Vec<Position> {
    let (sender, mut reached) = watch::channel(0);
    let seen = Arc::new(Seen { positions: Mutex::default(), count: sender });
    let handler = Arc::clone(&seen) as Arc<dyn Handler>;
    let subscription = node.subscribe(Scope::All, cursor, handler).await.unwrap();
    tokio::time::timeout(LONG, reached.wait_for(|seen| *seen >= count)).await.unwrap().unwrap();
    subscription.cancel();
    let seen = seen.positions.lock().unwrap();
    seen.clone()
}

/// Expects `Compacted` for `cursor`, and returns the position of the snapshot.
pub(crate) async fn compacted(node: &Arc<dyn Backend>, cursor: Cursor) -> Position {
    let handler = Arc::new(Seen { positions: Mutex::default(), count: watch::channel(0).0 });
    match node.subscribe(Scope::All, cursor, handler).await {
        Err(SubscribeError::Compacted { snapshot: Some(snapshot), .. }) => snapshot,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_cursor_resumes_or_gets_the_snapshot_position() {
    let directory = tempfile::tempdir().unwrap();
    let home = Home::new(directory.path().join("n1"));
    let mut model = Model::new(100);
    let (local, _) = home.open(Kind::Local).await.unwrap();
    model.open_session(&local).await;
    model.put(&local, 10).await;
    let early = model.cursor();
    model.put(&local, 10).await;
    let all = see(&local, Cursor::beginning(), 20).await;
    assert_eq!(model.cursor(), Cursor::after([all[19]]));
    let late = model.cursor();
    local.close().await.unwrap();
    home.switch(Kind::Raft, &SwitchOptions::default()).unwrap();

    let (raft, _) = home.open(Kind::Raft).await.unwrap();
    model.put(&raft, 10).await;
    let seen = see(&raft, late, 10).await;
    assert_eq!(seen.len(), 10, "each once");
    assert!(seen.is_sorted() && seen[0] > all[19], "{seen:?}");
    assert_eq!(Cursor::after(seen.iter().copied()), model.cursor());
    let snapshot = compacted(&raft, early).await;
    // The snapshot covers the missed frames, and a subscription delivers the later ones.
    let pinned = raft.admin().pinned(&shard()).await.unwrap();
    assert!(pinned.position() >= snapshot);
    assert_eq!(see(&raft, Cursor::after([snapshot]), 10).await, seen);
    raft.close().await.unwrap();
}
