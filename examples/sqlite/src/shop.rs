//! The tables of the shop, as a replicated database.

use std::io::{BufRead as _, BufReader, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quorate_node::clap::{self, Subcommand};
use quorate_node::quorate::database::{Context, Database, Pair, Result, Snapshot};
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::limits::Limit;
use rusqlite::types::Value;
use rusqlite::{Connection, OpenFlags};
use serde::{Deserialize, Serialize};

/// With `synchronous = NORMAL`, a commit is atomic and does not wait for the disk.
const SCHEMA: &str = "
    PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; PRAGMA journal_size_limit = 16777216;
    CREATE TABLE IF NOT EXISTS items (name TEXT PRIMARY KEY, stock INTEGER, description TEXT);
    CREATE TABLE IF NOT EXISTS orders
        (id INTEGER PRIMARY KEY, customer TEXT, item TEXT, count INTEGER, time INTEGER);
    CREATE TABLE IF NOT EXISTS quorate (key BLOB PRIMARY KEY, value BLOB);";

/// A snapshot has one line of JSON for each row, which begins with the name of the table.
const EXPORT: [&str; 2] = [
    "SELECT json_array('items', name, stock, description) FROM items ORDER BY name",
    "SELECT json_array('orders', id, customer, item, count, time) FROM orders ORDER BY id",
];
const IMPORT_ITEM: &str = "INSERT INTO items VALUES (?1->>1, ?1->>2, ?1->>3)";
const IMPORT_ORDER: &str = "INSERT INTO orders VALUES (?1->>1, ?1->>2, ?1->>3, ?1->>4, ?1->>5)";

const ANSWER_BYTES_MAX: usize = 1 << 20;
const QUERY_TIME_MAX: Duration = Duration::from_secs(10);

/// The time is checked after this many steps of a query.
const STEPS_PER_CHECK: i32 = 100;

/// These limits bound SQLite's temporary files for sorting. A row takes at least three steps, so a
/// query can sort at most a gigabyte.
const SORTED_ROW_BYTES_MAX: i32 = 1000;
const SORTING_STEPS_MAX: i32 = 3_000_000;

/// The functions that a query may call. A call cannot be interrupted, so only those that take
/// linear time are allowed, and not `instr` or `like`.
const FUNCTIONS: [&str; 14] = [
    "abs", "avg", "coalesce", "count", "ifnull", "length", "lower", "max", "min", "round",
    "substr", "sum", "unicode", "upper",
];

#[derive(Clone, Serialize, Deserialize, Subcommand)]
pub(crate) enum Command {
    /// Add to the stock of an item, and print the new stock
    Stock { item: String, count: u32, description: Option<String> },
    /// Order an item, and print the number of the order
    Order { customer: String, item: String, count: u32 },
}

pub(crate) struct Shop {
    path: PathBuf,
    sql: Connection,
}

impl Shop {
    pub(crate) fn open(directory: &Path) -> Result<Self> {
        let path = directory.join("shop.db");
        let sql = Connection::open(&path)?;
        sql.execute_batch(SCHEMA)?;
        Ok(Self { path, sql })
    }

    fn transaction(&self) -> Result<&Connection> {
        if self.sql.is_autocommit() {
            self.sql.execute_batch("BEGIN")?;
        }
        Ok(&self.sql)
    }
}

/// Replies are hashed, so they hold facts. Their wording can then change at any time.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("fewer than {count} of {item:?} are in stock")]
    OutOfStock { item: String, count: u32 },
}

impl Database for Shop {
    const NAME: &str = "shop";
    const HAS_CANONICAL_SNAPSHOTS: bool = true;
    type Command = Command;
    type Reply = std::result::Result<i64, Refusal>;
    type Query = String;
    type Answer = Vec<Vec<String>>;
    type Reader = PathBuf;

    fn apply(&mut self, command: Command, context: &Context) -> Result<Self::Reply> {
        let sql = self.transaction()?;
        match command {
            Command::Stock { item, count, description } => {
                let add = "INSERT INTO items VALUES (?1, ?2, ?3) ON CONFLICT DO UPDATE
                    SET stock = stock + ?2, description = ifnull(?3, description) RETURNING stock";
                let mut add = sql.prepare_cached(add)?;
                Ok(Ok(add.query_one((item, count, description), |row| row.get(0))?))
            }
            Command::Order { customer, item, count } => {
                let take = "UPDATE items SET stock = stock - ?2 WHERE name = ?1 AND stock >= ?2";
                if sql.prepare_cached(take)?.execute((&item, count))? == 0 {
                    return Ok(Err(Refusal::OutOfStock { item, count }));
                }
                let time = i64::try_from(context.log_time().as_ms())?;
                let add = "INSERT INTO orders VALUES (NULL, ?1, ?2, ?3, ?4)";
                sql.prepare_cached(add)?.execute((customer, item, count, time))?;
                Ok(Ok(sql.last_insert_rowid()))
            }
        }
    }

    fn commit(&mut self, records: &[Pair]) -> Result<()> {
        let sql = self.transaction()?;
        let mut put = sql.prepare_cached("REPLACE INTO quorate VALUES (?, ?)")?;
        let mut delete = sql.prepare_cached("DELETE FROM quorate WHERE key = ?")?;
        for Pair { key, value } in records {
            match value.as_deref() {
                Some(value) => put.execute([&key[..], value]),
                None => delete.execute([&key[..]]),
            }?;
        }
        Ok(sql.execute_batch("COMMIT")?)
    }

    fn flush(&mut self) -> Result<()> {
        // A write with `FULL` syncs the write-ahead log, and so all commits before it.
        Ok(self.sql.execute_batch(
            "PRAGMA synchronous = FULL; PRAGMA user_version = 1; PRAGMA synchronous = NORMAL",
        )?)
    }

    fn records(&mut self) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let mut select = self.sql.prepare("SELECT key, value FROM quorate")?;
        Ok(select.query_map([], |row| row.try_into())?.collect::<rusqlite::Result<_>>()?)
    }

    fn snapshot(&mut self) -> Result<Snapshot> {
        let sql = Connection::open_with_flags(&self.path, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
        // The first read fixes what the transaction sees.
        sql.execute_batch("BEGIN; PRAGMA user_version")?;
        Ok(Box::new(move |snapshot| {
            for table in EXPORT {
                for line in sql.prepare(table)?.query_map([], |row| row.get::<_, String>(0))? {
                    writeln!(snapshot, "{}", line?)?;
                }
            }
            Ok(())
        }))
    }

    fn install(&mut self, snapshot: &mut dyn Read, records: &[Pair]) -> Result<()> {
        let sql = self.transaction()?;
        sql.execute_batch("DELETE FROM items; DELETE FROM orders; DELETE FROM quorate")?;
        for line in BufReader::new(snapshot).lines() {
            let line = line?;
            let import = if line.starts_with(r#"["items""#) { IMPORT_ITEM } else { IMPORT_ORDER };
            sql.execute(import, [line])?;
        }
        self.commit(records)
    }

    fn reader(&mut self) -> Result<PathBuf> {
        Ok(self.path.clone())
    }

    fn query(path: &PathBuf, select: String) -> Result<Self::Answer> {
        let mut sql = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
        sql.set_limit(Limit::SQLITE_LIMIT_LENGTH, 2 * ANSWER_BYTES_MAX as i32)?;
        sql.set_limit(Limit::SQLITE_LIMIT_COLUMN, 32)?;
        let pages = "SELECT rootpage FROM sqlite_schema WHERE tbl_name IN ('items', 'orders')";
        let pages: Vec<i64> = sql
            .prepare(pages)?
            .query_map([], |row| row.get(0))?
            .collect::<rusqlite::Result<_>>()?;
        sql.authorizer(Some(only_reads_of_the_shop))?;
        let (began, mut steps, sorts) = (Instant::now(), 0, may_sort(&sql, &select, &pages)?);
        if sorts {
            sql.set_limit(Limit::SQLITE_LIMIT_LENGTH, SORTED_ROW_BYTES_MAX)?;
        }
        let is_over = move || {
            steps += if sorts { STEPS_PER_CHECK } else { 0 };
            steps > SORTING_STEPS_MAX || began.elapsed() > QUERY_TIME_MAX
        };
        sql.progress_handler(STEPS_PER_CHECK, Some(is_over))?;
        let (mut select, mut answer, mut bytes) = (sql.prepare(&select)?, Vec::new(), 0);
        let columns = select.column_count();
        for row in
            select.query_map([], |row| (0..columns).map(|at| row.get(at).map(text)).collect())?
        {
            let row: Vec<String> = row?;
            bytes += row.iter().map(|cell| cell.len() + 1).sum::<usize>();
            if bytes > ANSWER_BYTES_MAX {
                return Err("the answer has more than 1 MiB; add a LIMIT".into());
            }
            answer.push(row);
        }
        Ok(answer)
    }
}

/// The SQL of a query comes from a client, which must not attach files or read the sessions.
fn only_reads_of_the_shop(request: AuthContext<'_>) -> Authorization {
    match request.action {
        AuthAction::Read { table_name: "items" | "orders", .. } | AuthAction::Select => {
            Authorization::Allow
        }
        AuthAction::Function { function_name } if FUNCTIONS.contains(&function_name) => {
            Authorization::Allow
        }
        _ => Authorization::Deny,
    }
}

/// Returns whether a query keeps rows in a temporary file. Refuses one that opens a table outside
/// of `pages`, because SQLite does not ask the authorizer about the columns of a `NATURAL JOIN`.
fn may_sort(sql: &Connection, select: &str, pages: &[i64]) -> Result<bool> {
    let (mut program, mut sorts) = (sql.prepare(&format!("EXPLAIN {select}"))?, false);
    for step in
        program.query_map([], |row| Ok((row.get::<_, String>(1)?, row.get::<_, i64>(3)?)))?
    {
        let (operation, page) = step?;
        match &*operation {
            "SorterOpen" | "OpenEphemeral" | "OpenAutoindex" => sorts = true,
            "OpenRead" | "ReopenIdx" if pages.contains(&page) => {}
            "OpenRead" | "ReopenIdx" | "VOpen" => return Err("not authorized".into()),
            _ => {}
        }
    }
    Ok(sorts)
}

fn text(value: Value) -> String {
    match value {
        Value::Null => "NULL".into(),
        Value::Integer(number) => number.to_string(),
        Value::Real(number) => number.to_string(),
        Value::Text(text) => text,
        Value::Blob(bytes) => bytes.escape_ascii().to_string(),
    }
}
