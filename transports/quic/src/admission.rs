//! Admission control for unauthenticated connections: sans-IO, with bounded state.
//!
//! 1. Packets from an unvalidated address never use up the quota of the validated address, so
//!    spoofing cannot lock out the owner.
//! 2. Under load, or after many failed handshakes, every dialler must validate its address first.
//!    Validation needs no local state.
//! 3. Each address has a limited share of the handshakes, and a rate limit.
//! 4. An address with many open handshakes loses one to an address with fewer, so idle handshakes
//!    cannot lock out other diallers.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use crate::Limits;

/// The maximum number of tracked addresses. Each costs about 100 bytes.
const ADDRESSES_MAX: usize = 4096;

/// How long a failed handshake from an unvalidated address counts against the limit. Each failure
/// is reported, with an address that may be spoofed.
const FAILURE_WINDOW: Duration = Duration::from_secs(60);

/// The decision about an incoming connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AdmissionDecision {
    /// Start the handshake. The caller must pass its number to [`Admission::ended`] later.
    Accept {
        /// Identifies the handshake.
        number: u64,
        /// The handshake that this one displaces, which already counts as ended.
        instead_of: Option<u64>,
    },
    /// The dialler must validate its address first, with a QUIC Retry.
    Retry,
    /// Refuse the connection for this reason.
    Refuse(String),
}

/// Tracks the handshakes in flight and the rate of each address.
#[derive(Debug)]
pub(crate) struct Admission {
    handshakes_max: usize,
    per_address_max: usize,
    unproved_max: usize,
    per_second: f64,
    /// The handshakes in flight, oldest first.
    in_flight: BTreeMap<u64, Handshake>,
    unproved: usize,
    /// The times of recent failed handshakes from unvalidated addresses.
    recent_failures: VecDeque<Duration>,
    accepted: u64,
    addresses: HashMap<IpAddr, Address>,
    pruned_at: Duration,
}

#[derive(Clone, Copy, Debug)]
struct Handshake {
    from: IpAddr,
    proved: bool,
}

#[derive(Debug)]
struct Address {
    /// The number of validated handshakes in flight.
    proved: usize,
    /// Token buckets for validated and unvalidated connections.
    proved_tokens: f64,
    unproved_tokens: f64,
    at: Duration,
}

impl Admission {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self {
            handshakes_max: limits.handshakes_max,
            per_address_max: limits.handshakes_per_address_max,
            unproved_max: limits.handshakes_unproved_max,
            per_second: f64::from(limits.accepts_per_second),
            in_flight: BTreeMap::new(),
            unproved: 0,
            recent_failures: VecDeque::new(),
            accepted: 0,
            addresses: HashMap::new(),
            pruned_at: Duration::ZERO,
        }
    }

    /// Decides whether to accept a connection from `ip`. `proved` means that the address is
    /// validated. `now` is measured from an arbitrary origin.
    pub(crate) fn decide(&mut self, now: Duration, ip: IpAddr, proved: bool) -> AdmissionDecision {
        while self
            .recent_failures
            .front()
            .is_some_and(|at| now.saturating_sub(*at) >= FAILURE_WINDOW)
        {
            self.recent_failures.pop_front();
        }
        if !proved && self.unproved + self.recent_failures.len() >= self.unproved_max {
            return AdmissionDecision::Retry;
        }
        let mut instead_of = None;
        if self.in_flight.len() >= self.handshakes_max {
            if !proved {
                return AdmissionDecision::Retry;
            }
            instead_of = self.select_displaced(network(ip));
            if instead_of.is_none() {
                let max = self.handshakes_max;
                return AdmissionDecision::Refuse(format!(
                    "{max} handshakes are in flight (limits.handshakes_max)"
                ));
            }
        }
        let (rate, per_address_max) = (self.per_second, self.per_address_max);
        match self.address(now, ip) {
            Some(address) if proved => {
                if address.proved >= per_address_max {
                    return AdmissionDecision::Refuse(format!(
                        "{per_address_max} handshakes are in flight from that address \
                         (limits.handshakes_per_address_max)"
                    ));
                }
                if address.proved_tokens < 1.0 {
                    return AdmissionDecision::Refuse(format!(
                        "more than {rate} connections per second from that address \
                         (limits.accepts_per_second)"
                    ));
                }
                address.proved_tokens -= 1.0;
                address.proved += 1;
            }
            Some(address) => {
                if address.unproved_tokens < 1.0 {
                    return AdmissionDecision::Retry;
                }
                address.unproved_tokens -= 1.0;
            }
            // The table is full. A validated address is still admitted, within the global limit.
            None if !proved => return AdmissionDecision::Retry,
            None => {}
        }
        if let Some(number) = instead_of {
            self.ended(now, number, false);
        }
        self.accepted += 1;
        self.unproved += usize::from(!proved);
        let number = self.accepted;
        self.in_flight.insert(number, Handshake { from: network(ip), proved });
        AdmissionDecision::Accept { number, instead_of }
    }

    /// Records the end of an accepted handshake; `greeted` means that it succeeded. Does nothing
    /// for a displaced handshake.
    pub(crate) fn ended(&mut self, now: Duration, number: u64, greeted: bool) {
        let Some(Handshake { from, proved }) = self.in_flight.remove(&number) else { return };
        if !proved {
            self.unproved -= 1;
            if !greeted {
                self.recent_failures.push_back(now);
            }
        } else if let Some(address) = self.addresses.get_mut(&from) {
            address.proved = address.proved.saturating_sub(1);
        }
    }

    /// Returns the number of handshakes in flight.
    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Selects the handshake to displace for `ip`: the oldest unvalidated one, or else one from the
    /// address with the most handshakes.
    fn select_displaced(&self, ip: IpAddr) -> Option<u64> {
        let mut all = self.in_flight.iter();
        let unproved = all.find(|(_, handshake)| !handshake.proved).map(|(number, _)| *number);
        let held = self.in_flight.iter().map(|(number, handshake)| (*number, handshake.from));
        unproved.or_else(|| oldest_of_largest_holder(held, ip))
    }

    fn address(&mut self, now: Duration, ip: IpAddr) -> Option<&mut Address> {
        let (rate, burst) = (self.per_second, self.per_second * 2.0);
        let ip = network(ip);
        if !self.addresses.contains_key(&ip) && self.addresses.len() >= ADDRESSES_MAX {
            // A full scan is expensive, so run it at most once per second.
            if now.saturating_sub(self.pruned_at) < Duration::from_secs(1) {
                return None;
            }
            self.pruned_at = now;
            // An idle address with full buckets is equivalent to an unknown one.
            self.addresses
                .retain(|_, address| address.proved > 0 || address.refilled(now, rate) < burst);
            if self.addresses.len() >= ADDRESSES_MAX {
                return None;
            }
        }
        let address = self.addresses.entry(ip).or_insert(Address {
            proved: 0,
            proved_tokens: burst,
            unproved_tokens: burst,
            at: now,
        });
        let passed = now.saturating_sub(address.at).as_secs_f64() * rate;
        address.proved_tokens = (address.proved_tokens + passed).min(burst);
        address.unproved_tokens = (address.unproved_tokens + passed).min(burst);
        address.at = now;
        Some(address)
    }
}

impl Address {
    fn refilled(&self, now: Duration, rate: f64) -> f64 {
        let passed = now.saturating_sub(self.at).as_secs_f64() * rate;
        self.proved_tokens.min(self.unproved_tokens) + passed
    }
}

/// Selects the entry to evict for `newcomer`. `held` must be ordered oldest first.
///
/// Returns the oldest entry of the largest holder, if that holder has at least two more entries
/// than the newcomer. Shares therefore even out, and a holder never evicts itself.
pub(crate) fn oldest_of_largest_holder<T: Copy + Ord>(
    held: impl Iterator<Item = (u64, T)> + Clone,
    newcomer: T,
) -> Option<u64> {
    let mut counts = BTreeMap::<T, usize>::new();
    for (_, holder) in held.clone() {
        *counts.entry(holder).or_default() += 1;
    }
    let own = counts.get(&newcomer).copied().unwrap_or(0);
    let (most, _) = counts
        .into_iter()
        .filter(|(_, count)| *count >= own + 2)
        .max_by_key(|(_, count)| *count)?;
    held.into_iter().find(|(_, holder)| *holder == most).map(|(number, _)| number)
}

/// Returns the key for per-address limits. One IPv6 user typically controls a whole /64.
fn network(ip: IpAddr) -> IpAddr {
    match ip {
        IpAddr::V4(_) => ip,
        IpAddr::V6(v6) => match v6.to_ipv4_mapped() {
            Some(v4) => v4.into(),
            None => std::net::Ipv6Addr::from(u128::from(v6) >> 64 << 64).into(),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn ip(number: u32) -> IpAddr {
        std::net::Ipv4Addr::from(number).into()
    }

    fn limits() -> Limits {
        Limits {
            handshakes_max: 8,
            handshakes_per_address_max: 3,
            handshakes_unproved_max: 4,
            accepts_per_second: 2,
            ..Limits::default()
        }
    }

    fn accept(admission: &mut Admission, now: Duration, ip: IpAddr, proved: bool) -> u64 {
        match admission.decide(now, ip, proved) {
            AdmissionDecision::Accept { number, instead_of: None } => number,
            other => panic!("{ip} should be accepted: {other:?}"),
        }
    }

    #[test]
    fn address_validation_is_required_under_load() {
        let mut admission = Admission::new(&limits());
        let first = accept(&mut admission, SECOND, ip(0), false);
        for number in 1..4 {
            accept(&mut admission, SECOND, ip(number), false);
        }
        assert_eq!(admission.decide(SECOND, ip(9), false), AdmissionDecision::Retry);
        accept(&mut admission, SECOND, ip(9), true);
        admission.ended(SECOND, first, true);
        accept(&mut admission, SECOND, ip(10), false);
    }

    #[test]
    fn address_validation_is_required_after_many_failures() {
        let mut admission = Admission::new(&limits());
        for number in 0..4 {
            let number = accept(&mut admission, SECOND, ip(number), false);
            admission.ended(SECOND, number, false);
        }
        assert_eq!(admission.decide(SECOND, ip(9), false), AdmissionDecision::Retry);
        accept(&mut admission, SECOND, ip(9), true);
        accept(&mut admission, SECOND + FAILURE_WINDOW, ip(9), false);
    }

    #[test]
    fn forged_addresses_cost_their_owner_nothing() {
        let mut admission = Admission::new(&limits());
        for _ in 0..1000 {
            if let AdmissionDecision::Accept { number, .. } = admission.decide(SECOND, ip(1), false)
            {
                admission.ended(SECOND, number, true);
            }
        }
        assert_eq!(admission.decide(SECOND, ip(1), false), AdmissionDecision::Retry);
        accept(&mut admission, SECOND, ip(1), true);
    }

    #[test]
    fn one_address_has_a_share_and_a_rate() {
        let mut admission = Admission::new(&limits());
        let three = [(); 3].map(|()| accept(&mut admission, SECOND, ip(1), true));
        assert!(matches!(admission.decide(SECOND, ip(1), true), AdmissionDecision::Refuse(_)));
        accept(&mut admission, SECOND, ip(2), true);
        three.into_iter().for_each(|number| admission.ended(SECOND, number, true));
        // One token is left from the burst of four.
        let fourth = accept(&mut admission, SECOND, ip(1), true);
        admission.ended(SECOND, fourth, true);
        assert!(matches!(admission.decide(SECOND, ip(1), true), AdmissionDecision::Refuse(_)));
        accept(&mut admission, SECOND * 2, ip(1), true);
    }

    #[test]
    fn address_with_most_handshakes_is_displaced() {
        let mut admission = Admission::new(&limits());
        let forged = accept(&mut admission, SECOND, ip(7), false);
        let held =
            [1, 1, 1, 2, 2, 3, 4].map(|number| accept(&mut admission, SECOND, ip(number), true));
        // Unvalidated handshakes are displaced first, then the oldest of the largest holder.
        let AdmissionDecision::Accept { instead_of: Some(first), .. } =
            admission.decide(SECOND, ip(5), true)
        else {
            panic!("an address without handshakes should be admitted");
        };
        assert_eq!(first, forged);
        let AdmissionDecision::Accept { number, instead_of } =
            admission.decide(SECOND, ip(6), true)
        else {
            panic!("an address without handshakes should be admitted");
        };
        assert_eq!(instead_of, Some(held[0]));
        assert_eq!(admission.in_flight(), 8);
        // Ending a displaced handshake frees no capacity.
        admission.ended(SECOND, held[0], true);
        assert_eq!(admission.in_flight(), 8);
        // An address cannot displace a handshake if that would leave the shares no more even.
        for known in [1, 2, 3] {
            assert!(
                matches!(admission.decide(SECOND, ip(known), true), AdmissionDecision::Refuse(_)),
                "{known}"
            );
        }
        admission.ended(SECOND, number, true);
        accept(&mut admission, SECOND, ip(3), true);
    }

    #[test]
    fn handshakes_and_address_table_are_bounded() {
        let mut admission = Admission::new(&limits());
        let mut accepted = 0;
        for number in 0..100_000 {
            let decision = admission.decide(SECOND, ip(number), number % 2 == 0);
            accepted += usize::from(matches!(decision, AdmissionDecision::Accept { .. }));
        }
        // Validated handshakes displaced the four unvalidated ones.
        assert_eq!((accepted, admission.in_flight()), (12, 8));
        let mut admission = Admission::new(&limits());
        for number in 0..100_000 {
            if let AdmissionDecision::Accept { number, .. } =
                admission.decide(SECOND, ip(number), false)
            {
                admission.ended(SECOND, number, true);
            }
        }
        assert_eq!(admission.addresses.len(), ADDRESSES_MAX);
        // Idle addresses are pruned from the table.
        accept(&mut admission, SECOND * 10, ip(200_000), false);
        assert_eq!(admission.addresses.len(), 1);
    }

    #[test]
    fn a_network_of_64_bits_is_one_address() {
        let parse = |text: &str| network(text.parse().unwrap());
        assert_eq!(parse("2001:db8::1"), parse("2001:db8::ffff:1:2:3"));
        assert_ne!(parse("2001:db8::1"), parse("2001:db8:0:1::1"));
        assert_eq!(parse("::ffff:127.0.0.1"), parse("127.0.0.1"));
    }
}
