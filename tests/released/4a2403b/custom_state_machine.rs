//! A custom state machine: a bank that never lets an account go below zero.
//!
//! Run it twice: the second run continues with the balances from the first. Then change a rule in
//! `apply`, and rehearse the stored history with it.
//!
//! ```sh
//! cargo run --example custom_state_machine
//! cargo run --example custom_state_machine rehearse
//! ```

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate::*;

/// Balances by account. They are shared with readers, because the open node owns the machine.
type Balances = Arc<Mutex<BTreeMap<String, i64>>>;

/// A frame's namespace is the account, and its payload is the amount to add, as decimal text.
#[derive(Debug, Default)]
struct Bank {
    balances: Balances,
    /// Changes since the last checkpoint. `None` marks a removed account, which would otherwise
    /// reappear after a restart.
    changed: BTreeMap<String, Option<i64>>,
}

impl StateMachine for Bank {
    /// The name is stored in the data directory, so that no other program opens it by mistake.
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
                // Every frame needs a reply. A refusal is an ordinary reply that changes nothing.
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

    /// This call blocks the apply path, so it moves the changes out instead of copying them.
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

/// Checks that this version of the bank gives the stored frames the outcomes that they had.
fn rehearse() -> Result<(), Box<dyn std::error::Error>> {
    for report in builtin::Rehearsal::new("./bank-data", &|_| Box::new(Bank::default())).run()? {
        if let Some(difference) = report.difference {
            println!("{difference}");
            return Err("do not deploy this version".into());
        }
        println!("{} frames have the same outcome", report.frames_compared);
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    if std::env::args().nth(1).is_some_and(|argument| argument == "rehearse") {
        return rehearse();
    }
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

    // After the barrier, this node has applied every write that any node acknowledged earlier.
    node.replicator().read_barrier(&alice, Consistency::Linearizable, within).await?;
    println!("alice has {:?}", balances.lock().unwrap().get(alice.as_str()));
    node.close().await?;
    Ok(())
}
