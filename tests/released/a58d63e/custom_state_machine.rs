//! A state machine of one's own: a bank that never lets an account go below zero.
//!
//! Run it twice: the second run goes on with the balances of the first one.
//!
//! ```sh
//! cargo run --example custom_state_machine
//! ```

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate::*;

/// Balances by account, shared with who reads them: the machine itself belongs to the node once that is open.
type Balances = Arc<Mutex<BTreeMap<String, i64>>>;

/// The namespace of a frame is the account, its payload the change, as decimal text.
#[derive(Debug, Default)]
struct Bank {
    balances: Balances,
    /// What the last checkpoint does not have yet. Of an account that is gone it says that, or it would be back after a restart.
    changed: BTreeMap<String, Option<i64>>,
}

impl StateMachine for Bank {
    /// Stands in the data directory, so that no other program takes it for its own.
    fn name(&self) -> String {
        "bank".into()
    }

    fn apply(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes) {
        let mut balances = self.balances.lock().unwrap();
        for BatchFrame { frame, .. } in batch.frames {
            let account = frame.shard.as_str();
            let before = balances.get(account).copied().unwrap_or(0);
            let change = str::from_utf8(&frame.payload).ok().and_then(|text| text.parse().ok());
            let after = change.and_then(|change| before.checked_add(change));
            let Some(after) = after.filter(|after| *after >= 0) else {
                // Every payload has an answer; a refusal changes nothing and is an answer like any other.
                outcomes.answer(format!("refused, balance {before}"));
                continue;
            };
            if after == 0 {
                balances.remove(account);
            } else {
                balances.insert(account.into(), after);
            }
            self.changed.insert(account.into(), balances.get(account).copied());
            outcomes.answer(format!("balance {after}"));
        }
    }

    /// Applying waits for this, so it takes what has changed and copies nothing.
    fn begin_checkpoint(&mut self) -> CheckpointPairs {
        let changed = std::mem::take(&mut self.changed).into_iter();
        Box::new(changed.map(|(account, balance)| match balance {
            Some(balance) => Pair::put(account, balance.to_le_bytes().to_vec()),
            None => Pair::remove(account),
        }))
    }

    fn restore(&mut self, reader: &mut dyn CheckpointReader) -> Result<(), RestoreError> {
        let mut balances = BTreeMap::new();
        while let Some((account, balance)) = reader.next()? {
            let account =
                String::from_utf8(account.into()).map_err(|_| RestoreError::new("account"))?;
            let balance = (*balance).try_into().map_err(|_| RestoreError::new("balance"))?;
            balances.insert(account, i64::from_le_bytes(balance));
        }
        *self.balances.lock().unwrap() = balances;
        self.changed.clear();
        Ok(())
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let within = Duration::from_secs(2);
    let bank = Bank::default();
    let balances = Arc::clone(&bank.balances);
    let node = Node::open_with(Config::in_dir("./bank-data"), bank).await?;

    let session = node.session()?;
    let alice = ShardKey::new("bank", "alice")?;
    for change in ["100", "-30", "-1000"] {
        let commit = session.propose(&alice, change, within).await?;
        let reply = commit.reply.bytes().map(|reply| String::from_utf8_lossy(reply).into_owned());
        println!("{change:>5} at {}: {}", commit.position, reply.unwrap_or_default());
    }

    // Behind the barrier this node has applied all that was answered before, on whichever node.
    node.replicator().read_barrier(&alice, Consistency::Linearizable, within).await?;
    println!("alice has {:?}", balances.lock().unwrap().get(alice.as_str()));
    node.close().await?;
    Ok(())
}
