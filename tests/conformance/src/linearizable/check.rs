//! The search for a linearization.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use porcupine_rs::{CheckResult, Model, Operation, check_operations_timeout};

use super::{KvCall, KvOperation};

/// The search time limit per key. It is generous, because an inconclusive search is a failure.
const SEARCH_MAX: Duration = Duration::from_secs(120);

/// Checks that a history is linearizable. The calls can be given in any order.
///
/// # Errors
///
/// Returns the calls of the first key that has no linearization, or whose search timed out.
pub fn linearizable(calls: &[KvCall]) -> Result<(), NotLinearizable> {
    let mut keys: BTreeMap<u32, Vec<Operation<Register>>> = BTreeMap::new();
    for call in calls {
        keys.entry(call.key).or_default().push(Operation {
            client_id: Some(call.client),
            call_time: call.called,
            return_time: call.answered.unwrap_or(i64::MAX),
            op: call.what,
            metadata: None,
        });
    }
    for (key, history) in keys {
        let why = match check_operations_timeout::<Register>(&history, SEARCH_MAX) {
            CheckResult::Ok => continue,
            CheckResult::Illegal => "no order of these calls explains their results",
            CheckResult::Unknown => "the search timed out, so the result is inconclusive",
        };
        let mut calls: Vec<_> = calls.iter().filter(|call| call.key == key).cloned().collect();
        calls.sort_by_key(|call| call.called);
        return Err(NotLinearizable { key, why, calls });
    }
    Ok(())
}

/// A key for which no linearization was found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NotLinearizable {
    /// The affected key.
    pub key: u32,
    /// The reason why the check failed.
    pub why: &'static str,
    /// The calls on the key, sorted by start time.
    pub calls: Vec<KvCall>,
}

impl fmt::Display for NotLinearizable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "key {}: {}", self.key, self.why)?;
        for KvCall { client, what, called, answered, .. } in &self.calls {
            match answered {
                Some(answered) => writeln!(f, "{called}..{answered} client {client}: {what:?}")?,
                None => writeln!(f, "{called}.. client {client}: {what:?}")?,
            }
        }
        Ok(())
    }
}

impl std::error::Error for NotLinearizable {}

/// The sequential model of one key.
#[derive(Clone, Copy, Debug)]
struct Register;

impl Model for Register {
    type State = Option<u64>;
    type Op = KvOperation;
    type Metadata = ();

    fn init() -> Self::State {
        None
    }

    fn step(state: &Self::State, what: &KvOperation) -> (bool, Self::State) {
        match *what {
            KvOperation::Put { value } => (true, Some(value)),
            KvOperation::Delete { existed } => {
                (existed.is_none_or(|existed| existed == state.is_some()), None)
            }
            KvOperation::Swap { expected, value, done } => {
                let holds = *state == expected;
                let after = if holds { Some(value) } else { *state };
                (done.is_none_or(|done| done == holds), after)
            }
            KvOperation::Get { seen } => (seen == *state, *state),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(client: u32, what: KvOperation, called: i64, answered: i64) -> KvCall {
        KvCall { client, key: 0, what, called, answered: Some(answered) }
    }

    fn put(value: u64) -> KvOperation {
        KvOperation::Put { value }
    }

    fn get(seen: u64) -> KvOperation {
        KvOperation::Get { seen: Some(seen) }
    }

    fn is_linearizable(calls: &[KvCall]) -> bool {
        linearizable(calls).is_ok()
    }

    #[test]
    fn read_sees_latest_or_concurrent_write() {
        let writes = [call(1, put(1), 0, 10), call(1, put(2), 20, 30)];
        let with = |read: KvCall| is_linearizable(&[writes.as_slice(), &[read]].concat());
        assert!(with(call(2, get(1), 12, 18)));
        assert!(with(call(2, get(1), 25, 40)));
        assert!(with(call(2, get(2), 25, 40)));
        assert!(!with(call(2, get(1), 31, 40)), "a stale read");
        assert!(!with(call(2, get(2), 12, 18)), "a read of a future write");
        assert!(!with(call(2, get(3), 31, 40)), "a read of a value never written");
        assert!(!with(call(2, KvOperation::Get { seen: None }, 31, 40)), "a write that is lost");
        assert!(!is_linearizable(&[
            writes[0].clone(),
            call(1, put(2), 20, 90),
            call(2, get(2), 30, 40),
            call(3, get(1), 50, 60),
        ]));
    }

    #[test]
    fn unanswered_write_takes_effect_at_most_once() {
        let unknown = KvCall { answered: None, ..call(1, put(1), 0, 0) };
        let nothing = call(2, KvOperation::Get { seen: None }, 10, 11);
        assert!(is_linearizable(std::slice::from_ref(&unknown)));
        assert!(is_linearizable(&[unknown.clone(), nothing.clone(), call(2, get(1), 12, 13)]));
        assert!(!is_linearizable(&[
            unknown.clone(),
            call(2, get(1), 12, 13),
            call(2, KvOperation::Get { seen: None }, 14, 15)
        ]));
        let delete = call(2, KvOperation::Delete { existed: Some(true) }, 12, 13);
        assert!(is_linearizable(&[unknown.clone(), nothing, delete.clone()]));
        // The unanswered put cannot take effect twice.
        assert!(!is_linearizable(&[unknown, delete, call(2, get(1), 14, 15)]));
    }

    #[test]
    fn swap_result_must_match_previous_value() {
        let swap = |expected, value, done| KvOperation::Swap { expected, value, done };
        let first = call(1, swap(None, 1, Some(true)), 0, 1);
        let with = |what| is_linearizable(&[first.clone(), call(2, what, 2, 3)]);
        assert!(with(swap(Some(1), 2, Some(true))));
        assert!(with(swap(Some(7), 2, Some(false))));
        assert!(!with(swap(None, 2, Some(true))), "two swaps created the same key");
        assert!(!with(swap(Some(1), 2, Some(false))), "refused although the value matches");
        assert!(with(swap(Some(1), 2, None)));
        assert!(!with(KvOperation::Delete { existed: Some(false) }));
    }

    #[test]
    fn error_names_the_failing_key() {
        let good = KvCall { key: 4, ..call(1, put(1), 0, 1) };
        let bad = KvCall { key: 5, ..call(1, get(1), 0, 1) };
        let error = linearizable(&[good, bad.clone()]).unwrap_err();
        assert_eq!((error.key, error.calls.as_slice()), (5, &[bad][..]));
        assert!(error.to_string().contains("0..1 client 1: Get { seen: Some(1) }"), "{error}");
    }
}
