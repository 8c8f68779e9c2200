//! Compares random histories with a reference model, with and without restarts.

use std::cmp::Reverse;

use proptest::prelude::*;
use quorate_replicator::Bytes;
use quorate_services::lock::protocol::{self, Acquired};
use quorate_shard::envelope;

use crate::lock::support::{Harness, builder, cases, harness};

const HOLDERS: [&str; 4] = ["one", "two", "three", "four"];

#[derive(Clone, Debug)]
enum Step {
    Acquire {
        holder: usize,
        ttl_ms: u64,
        wait_ms: u64,
        priority: i32,
    },
    /// Uses the token from `age` grants ago.
    Renew {
        age: usize,
        ttl_ms: u64,
    },
    Release {
        age: usize,
    },
    Leave {
        holder: usize,
    },
}

fn step() -> impl Strategy<Value = Step> {
    let ms = || 1..30_u64;
    prop_oneof![
        4 => (0..HOLDERS.len(), ms(), prop_oneof![1 => Just(0), 3 => ms()], -1..=1).prop_map(
            |(holder, ttl_ms, wait_ms, priority)| {
                Step::Acquire { holder, ttl_ms, wait_ms, priority }
            }
        ),
        1 => (0..3_usize, ms()).prop_map(|(age, ttl_ms)| Step::Renew { age, ttl_ms }),
        1 => (0..3_usize).prop_map(|age| Step::Release { age }),
        1 => (0..HOLDERS.len()).prop_map(|holder| Step::Leave { holder }),
    ]
}

/// The reference model of one lock.
#[derive(Debug, Default)]
struct Model {
    now: u64,
    /// The holder and the expiry.
    held: Option<(usize, u64)>,
    queue: Vec<Waiter>,
    arrivals: u64,
    /// The tokens of all grants. The machine chooses them; the model only checks that they
    /// increase.
    tokens: Vec<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Waiter {
    priority: Reverse<i32>,
    arrival: u64,
    holder: usize,
    ttl_ms: u64,
    until: u64,
}

impl Model {
    fn pass(&mut self, ms: u64) {
        self.now += ms;
        self.queue.retain(|waiter| waiter.until > self.now);
        if self.held.is_some_and(|(_, until)| until <= self.now) {
            self.next();
        }
    }

    fn next(&mut self) {
        let next = if self.queue.is_empty() { None } else { Some(self.queue.remove(0)) };
        self.held = next.map(|next| (next.holder, next.until.min(self.now + next.ttl_ms)));
    }

    /// Returns the expected reply, with a token of 0.
    fn acquire(&mut self, holder: usize, ttl_ms: u64, wait_ms: u64, priority: i32) -> Acquired {
        let (by, until) = *self.held.get_or_insert((holder, 0));
        if by == holder {
            let until = until.max(self.now + ttl_ms);
            self.held = Some((holder, until));
            return Acquired::Granted { token: 0, left_ms: until - self.now };
        }
        let left_ms = until - self.now;
        let place = self.queue.iter().position(|waiter| waiter.holder == holder);
        let before = place.map(|place| self.queue.remove(place));
        if wait_ms == 0 {
            return Acquired::Held { by: HOLDERS[by].into(), left_ms };
        }
        self.arrivals += 1;
        let new = Waiter {
            priority: Reverse(priority),
            arrival: self.arrivals,
            holder,
            ttl_ms,
            until: 0,
        };
        let mut waiter = before.unwrap_or(new);
        waiter.until = waiter.until.max(self.now + wait_ms);
        self.queue.push(waiter);
        self.queue.sort();
        let place = self.queue.iter().position(|waiter| waiter.holder == holder).unwrap();
        Acquired::Waiting { place: place as u32 + 1, left_ms }
    }

    fn leave(&mut self, holder: usize) -> bool {
        if self.held.is_some_and(|(by, _)| by == holder) {
            self.next();
            return true;
        }
        let before = self.queue.len();
        self.queue.retain(|waiter| waiter.holder != holder);
        self.queue.len() < before
    }

    /// The token of `age` grants ago, and whether it is the one that holds the lock.
    fn token(&self, age: usize) -> (u64, bool) {
        let place = self.tokens.len().checked_sub(age + 1);
        (place.map_or(0, |place| self.tokens[place]), age == 0 && self.held.is_some())
    }
}

fn read<T: serde::de::DeserializeOwned>(answer: &Bytes) -> T {
    envelope::decode_body(envelope::open_answer(answer).unwrap().unwrap()).unwrap()
}

proptest! {
    #![proptest_config(cases(200))]

    #[test]
    fn lock_matches_the_model(
        steps in prop::collection::vec(
            (step(), prop_oneof![2 => Just(0), 1 => 0..25_u64], 0..10_u8),
            1..60,
        ),
    ) {
        let mut model = Model::default();
        let (mut steady, mut restarted) = (harness(), harness());
        for (step, ms, then) in steps {
            model.pass(ms);
            // Expiry can grant the lock, so record the new token before the step uses it.
            steady.pass(ms);
            restarted.pass(ms);
            learn(&mut model, &steady)?;
            let (op, expected) = match step {
                Step::Acquire { holder, ttl_ms, wait_ms, priority } => {
                    let body = ("a", HOLDERS[holder], ttl_ms, wait_ms, priority, "");
                    let answer = model.acquire(holder, ttl_ms, wait_ms, priority);
                    (envelope::encode_op(protocol::ACQUIRE, &body), Ok(answer))
                }
                Step::Renew { age, ttl_ms } => {
                    let (token, is_held) = model.token(age);
                    if let Some((_, until)) = model.held.as_mut().filter(|_| is_held) {
                        *until = (*until).max(model.now + ttl_ms);
                    }
                    (envelope::encode_op(protocol::RENEW, &("a", token, ttl_ms)), Err(is_held))
                }
                Step::Release { age } => {
                    let (token, is_held) = model.token(age);
                    if is_held {
                        model.next();
                    }
                    (envelope::encode_op(protocol::RELEASE, &("a", token)), Err(is_held))
                }
                Step::Leave { holder } => {
                    let op = envelope::encode_op(protocol::LEAVE, &("a", HOLDERS[holder]));
                    (op, Err(model.leave(holder)))
                }
            };
            let answer = steady.batch(0, vec![op.clone()]).remove(0);
            prop_assert_eq!(&answer, &restarted.batch(0, vec![op]).remove(0));
            learn(&mut model, &steady)?;
            match expected {
                Ok(expected) => {
                    let mut acquired: Acquired = read(&answer);
                    if let Acquired::Granted { token, .. } = &mut acquired {
                        prop_assert_eq!(Some(&*token), model.tokens.last());
                        *token = 0;
                    }
                    prop_assert_eq!(acquired, expected);
                }
                Err(is_done) => prop_assert_eq!(read::<bool>(&answer), is_done),
            }
            prop_assert_eq!(steady.rows(), model.queue.len() + usize::from(model.held.is_some()));
            match then {
                0 => restarted.checkpoint(),
                1 => restarted.restart(builder()),
                _ => {}
            }
        }
        steady.checkpoint();
        restarted.checkpoint();
        prop_assert_eq!(steady.store, restarted.store);
    }
}

/// Checks the holder against the model, and records its token if it is new.
fn learn(model: &mut Model, harness: &Harness) -> Result<(), TestCaseError> {
    let holder = harness.holder();
    let expected = model.held.map(|(holder, _)| HOLDERS[holder]);
    prop_assert_eq!(holder.as_ref().map(|(holder, _)| holder.as_str()), expected);
    if let Some((_, token)) = holder
        && model.tokens.last() != Some(&token)
    {
        prop_assert!(model.tokens.last().is_none_or(|last| *last < token), "tokens grow");
        model.tokens.push(token);
    }
    Ok(())
}
