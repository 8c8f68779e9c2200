//! `quorate txn`: compares, reads and writes several keys of a namespace atomically.

use std::time::Duration;

use quorate::Kv;
use quorate::kv::{
    Compare, Condition, Op, Transaction, TransactionOp, TransactionReply, TransactionResult,
};
use quorate_http::json::StepResult;
use serde_json::{Value, json};

use crate::cli::{Output, TxnArgs, time_to_live};
use crate::duration_error::DurationError;
use crate::exit::{Exit, Failure};
use crate::keys::kv::{MAY_BE_APPLIED, close_session, write_failure};
use crate::nodes::target::TargetSpec;
use crate::nodes::within::Within;
use crate::terminal::output::{column, json_with, print_done, text_column};

pub(crate) async fn run(
    spec: TargetSpec,
    arguments: &TxnArgs,
    within: Within,
    output: Output,
) -> Result<Exit, Failure> {
    let transaction = parse(&arguments.words)
        .map_err(|problem| Failure::usage(format!("{problem}; see `quorate txn --help`")))?;
    Op::Transaction(transaction.clone()).check().map_err(Failure::usage)?;
    let target = spec.open().await?;
    let work = execute(target.kv(), arguments, transaction, within.time(), output);
    let result = within.unless_majority_lost(&target, Duration::ZERO, work).await;
    let result = result
        .unwrap_or_else(|reason| Err(Failure::service(format!("{reason}; {MAY_BE_APPLIED}"))));
    close_session(target.kv()).await;
    target.close(result).await
}

async fn execute(
    kv: &Kv,
    arguments: &TxnArgs,
    transaction: Transaction<'_>,
    within: Duration,
    output: Output,
) -> Result<Exit, Failure> {
    let done = kv.transaction(&arguments.shard, transaction.clone(), within).await;
    let TransactionReply { revision, succeeded, results, .. } =
        done.map_err(|error| write_failure(kv, error))?.reply;
    let steps = if succeeded { &transaction.then } else { &transaction.otherwise };
    let steps = || steps.iter().zip(&results);
    print_done(
        output,
        || {
            let results = steps().map(|(step, result)| result_json(step, result, revision));
            let results: Vec<_> = results.collect();
            json!({ "succeeded": succeeded, "revision": revision, "results": results })
        },
        || {
            let head = format!("{}\t{revision}", if succeeded { "succeeded" } else { "failed" });
            let lines = steps().map(|(step, result)| result_text(&key_of(step), result));
            std::iter::once(head).chain(lines).collect::<Vec<_>>().join("\n")
        },
    );
    Ok(if succeeded { Exit::Done } else { Exit::Problems })
}

fn key_of(step: &TransactionOp<'_>) -> String {
    match step {
        TransactionOp::Put { key, .. }
        | TransactionOp::Delete { key }
        | TransactionOp::Get { key } => String::from_utf8_lossy(key).into_owned(),
        _ => unreachable!("`parse` makes no other steps"),
    }
}

fn result_json(step: &TransactionOp<'_>, result: &TransactionResult, revision: u64) -> Value {
    let own = match result {
        TransactionResult::Got(entry) => {
            json!({ "entry": entry.as_ref().map(|_| json!({ "namespace_revision": revision })) })
        }
        _ => json!({}),
    };
    json_with(StepResult::of(step, result), own)
}

fn result_text(key: &str, result: &TransactionResult) -> String {
    let key = text_column(key);
    match result {
        TransactionResult::Put { .. } => format!("put\t{key}"),
        TransactionResult::Deleted { existed: true } => format!("del\t{key}"),
        TransactionResult::Got(Some(entry)) => {
            let value = column(&entry.value);
            format!("get\t{key}\t{}\t{}", entry.modified, String::from_utf8_lossy(&value))
        }
        _ => format!("missing\t{key}"),
    }
}

/// Why the arguments do not form a valid transaction.
#[derive(Debug, PartialEq, thiserror::Error)]
enum SyntaxError {
    /// The arguments end too early. `missing` describes the word that must follow.
    #[error("the transaction ends before {missing}")]
    Incomplete { missing: &'static str },
    #[error("the transaction ends before the key of `{condition}`")]
    NoKey { condition: String },
    #[error("`else` needs an `if`")]
    ElseWithoutIf,
    #[error(
        "unknown condition `{word}`; expected exists, absent, revision or value, and `then` before \
         the steps"
    )]
    UnknownCondition { word: String },
    #[error("`{word}` is not a revision")]
    Revision { word: String },
    #[error("unknown step `{word}`; expected put, del or get")]
    UnknownStep { word: String },
    /// The `word` after `ttl` is not a valid time to live.
    #[error("ttl {word}: {cause}")]
    TimeToLive { word: String, cause: DurationError },
}

/// Parses `[if CONDITION.. then] STEP.. [else STEP..]`.
///
/// Each keyword takes a fixed number of words, so a key or value may equal a keyword.
fn parse(words: &[String]) -> Result<Transaction<'_>, SyntaxError> {
    let mut words = Words(words);
    let mut transaction = Transaction::default();
    let is_conditional = words.skip("if");
    if is_conditional {
        transaction.compare.push(words.compare()?);
        while !words.is_at_end_of_branch() && !words.skip("then") {
            transaction.compare.push(words.compare()?);
        }
    }
    while !words.is_at_end_of_branch() {
        transaction.then.push(words.step()?);
    }
    if words.skip("else") {
        if !is_conditional {
            return Err(SyntaxError::ElseWithoutIf);
        }
        transaction.otherwise.push(words.step()?);
        while !words.0.is_empty() {
            transaction.otherwise.push(words.step()?);
        }
    }
    Ok(transaction)
}

/// The words that are not parsed yet.
struct Words<'a>(&'a [String]);

impl<'a> Words<'a> {
    fn next(&mut self, missing: &'static str) -> Result<&'a str, SyntaxError> {
        let word = self.0.split_off_first();
        word.map(String::as_str).ok_or(SyntaxError::Incomplete { missing })
    }

    /// Consumes the next word if it is `keyword`.
    fn skip(&mut self, keyword: &str) -> bool {
        self.0.first().is_some_and(|word| word == keyword) && self.0.split_off_first().is_some()
    }

    fn is_at_end_of_branch(&self) -> bool {
        self.0.first().is_none_or(|word| word == "else")
    }

    fn compare(&mut self) -> Result<Compare<'a>, SyntaxError> {
        let kind = self.next("its condition")?;
        if !["exists", "absent", "revision", "value"].contains(&kind) {
            return Err(SyntaxError::UnknownCondition { word: kind.into() });
        }
        let key = self.0.split_off_first();
        let key = key.ok_or_else(|| SyntaxError::NoKey { condition: kind.into() })?.as_bytes();
        let condition = match kind {
            "exists" => Condition::Exists,
            "absent" => Condition::Missing,
            "value" => Condition::Value(self.next("the value to compare")?.as_bytes()),
            _ => {
                let number = self.next("the revision to compare")?;
                let revision =
                    number.parse().map_err(|_| SyntaxError::Revision { word: number.into() });
                Condition::Revision(revision?)
            }
        };
        Ok(Compare { key, condition })
    }

    fn step(&mut self) -> Result<TransactionOp<'a>, SyntaxError> {
        match self.next("its step")? {
            "get" => Ok(TransactionOp::Get { key: self.next("the key of `get`")?.as_bytes() }),
            "del" => Ok(TransactionOp::Delete { key: self.next("the key of `del`")?.as_bytes() }),
            "put" => {
                let key = self.next("the key of `put`")?.as_bytes();
                let value = self.next("the value of `put`")?.as_bytes();
                let mut ttl_ms = None;
                if self.skip("ttl") {
                    let time = self.next("the time of `ttl`")?;
                    let ttl = time_to_live(time)
                        .map_err(|cause| SyntaxError::TimeToLive { word: time.into(), cause })?;
                    ttl_ms = Some(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
                }
                Ok(TransactionOp::Put { key, value, ttl_ms })
            }
            other => Err(SyntaxError::UnknownStep { word: other.into() }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> Vec<String> {
        text.split(' ').map(String::from).collect()
    }

    #[test]
    fn keys_and_values_may_equal_keywords() {
        let words =
            words("if value then else revision if 3 then put else ttl ttl 2s else get else");
        let expected = Transaction {
            compare: vec![
                Compare { key: b"then", condition: Condition::Value(b"else") },
                Compare { key: b"if", condition: Condition::Revision(3) },
            ],
            then: vec![TransactionOp::Put { key: b"else", value: b"ttl", ttl_ms: Some(2000) }],
            otherwise: vec![TransactionOp::Get { key: b"else" }],
        };
        assert_eq!(parse(&words), Ok(expected));
    }

    #[test]
    fn mistakes_are_named() {
        for (text, problem) in [
            ("if", "ends before its condition"),
            ("if then put a 1", "unknown condition `then`"),
            ("if exists a put a 1", "`then` before the steps"),
            ("if revision a -1", "`-1` is not a revision"),
            ("put a", "ends before the value of `put`"),
            ("put a 1 ttl 0s", "at least 1ms"),
            ("put a 1 2", "unknown step `2`"),
            ("put a 1 else del a", "`else` needs an `if`"),
            ("if exists a else", "ends before its step"),
        ] {
            let found = parse(&words(text)).unwrap_err().to_string();
            assert!(found.contains(problem), "{text}: {found}");
        }
    }
}
