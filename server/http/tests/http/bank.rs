//! The replicated type of `docs/http.md`, and one whose data JSON cannot always express.

use std::collections::BTreeMap;

use quorate::state::{Context, Queries, Query, Replicated};
use quorate::{Config, Node, NodeBuilder};
use serde::{Deserialize, Serialize};

/// Opens a single node in memory with both types.
pub(crate) async fn open(config: Config) -> Node {
    NodeBuilder::new(config).register::<Bank>().register::<Grid>().open().await.unwrap()
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Bank<const VERSION: u32 = 1> {
    balances: BTreeMap<String, u64>,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Order {
    Deposit { account: String, amount: u64 },
    Withdraw { account: String, amount: u64 },
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Refusal {
    Overdrawn,
}

impl<const VERSION: u32> Replicated for Bank<VERSION> {
    const NAME: &str = "bank";
    const VERSION: u32 = VERSION;
    type Command = Order;
    type Reply = Result<u64, Refusal>;

    fn apply(&mut self, order: Order, _: &Context) -> Self::Reply {
        let (Order::Deposit { account, .. } | Order::Withdraw { account, .. }) = &order;
        let before = self.balances.get(account).copied().unwrap_or(0);
        let after = match order {
            Order::Deposit { amount, .. } => before.saturating_add(amount),
            Order::Withdraw { amount, .. } => {
                before.checked_sub(amount).ok_or(Refusal::Overdrawn)?
            }
        };
        self.balances.insert(account.clone(), after);
        Ok(after)
    }

    fn queries(queries: &mut Queries<Self>) {
        queries.add::<Balance>().add::<Total>();
    }
}

#[derive(Serialize, Deserialize)]
struct Balance {
    account: String,
}

impl<const VERSION: u32> Query<Bank<VERSION>> for Balance {
    const NAME: &str = "balance";
    type Answer = u64;

    fn answer(self, bank: &Bank<VERSION>) -> u64 {
        bank.balances.get(&self.account).copied().unwrap_or(0)
    }
}

#[derive(Serialize, Deserialize)]
struct Total;

impl<const VERSION: u32> Query<Bank<VERSION>> for Total {
    const NAME: &str = "total";
    type Answer = u64;

    fn answer(self, bank: &Bank<VERSION>) -> u64 {
        bank.balances.values().sum()
    }
}

/// Texts by their coordinates, which cannot be the keys of a JSON object.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Grid(BTreeMap<(u8, u8), String>);

#[derive(Serialize, Deserialize)]
pub(crate) enum Move {
    /// Fills a cell with this many bytes, and replies with the grid.
    Fill(u8, u8, usize),
    /// Replies with this many bytes.
    Echo(usize),
    WhoAmI,
    Nested(Box<Self>),
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Shown {
    Grid(Grid),
    Text(Option<String>),
}

impl Replicated for Grid {
    const NAME: &str = "grid";
    type Command = Move;
    type Reply = Shown;

    fn apply(&mut self, command: Move, context: &Context) -> Shown {
        match command {
            Move::Fill(x, y, bytes) => {
                self.0.insert((x, y), "x".repeat(bytes));
                Shown::Grid(self.clone())
            }
            Move::Echo(bytes) => Shown::Text(Some("x".repeat(bytes))),
            Move::WhoAmI => Shown::Text(context.principal().map(String::from)),
            Move::Nested(inner) => self.apply(*inner, context),
        }
    }

    fn queries(queries: &mut Queries<Self>) {
        queries.add::<Cells>();
    }
}

#[derive(Serialize, Deserialize)]
struct Cells;

impl Query<Grid> for Cells {
    const NAME: &str = "cells";
    type Answer = Grid;

    fn answer(self, grid: &Grid) -> Grid {
        grid.clone()
    }
}
