//! Writes and reads back as protocol version 5 does, faults included. This must not change.

use std::cmp::Ordering;

use super::guessed::{Guesses, Site, Trial};
use crate::state::encoding::draft::Echo;
use crate::state::encoding::error::EncodeError;
use crate::state::encoding::writer::{Writer, Written};

/// A hash table is too unlikely to keep the order of this many neighbouring entries.
const NEIGHBOURS_AS_PROOF: usize = 128;

/// Runs `write`, and runs it again if it has sorted a map whose order turns out to matter.
pub(crate) fn write(
    new_writer: &dyn Fn() -> Writer,
    write: &dyn Fn(&mut Writer) -> Written,
    echo: Echo<'_>,
) -> Result<Writer, EncodeError> {
    let run = |trial| {
        let mut writer = new_writer();
        writer.guesses = Some(Box::new(Guesses { trial, ..Guesses::default() }));
        write(&mut writer).map(|()| writer)
    };
    let round_trip = |site: Site, order| {
        let mut observer = Writer::new(usize::MAX);
        let trial = Some(Trial::new(site, None));
        observer.guesses = Some(Box::new(Guesses { trial, ..Guesses::default() }));
        echo(&run(Some(Trial::new(site, order))).ok()?.bytes, &mut observer).ok()?;
        observer.guesses?.trial
    };
    let keeps_order = |site| {
        let mut kept = 0;
        for order in [Ordering::Greater, Ordering::Less].into_iter().cycle() {
            // If the type refuses the reordered entries, their order matters.
            let Some(seen) = round_trip(site, Some(order)) else { break };
            let Some(neighbours) = seen.neighbours_all_in(order) else { return false };
            kept += neighbours.min(NEIGHBOURS_AS_PROOF / 2);
            if kept >= NEIGHBOURS_AS_PROOF {
                break;
            }
        }
        true
    };
    let (first, mut is_missorted) = (run(None)?, false);
    let unknown = first.guesses.iter().flat_map(|it| &it.unknown);
    for &site in unknown.filter(|site| round_trip(**site, None).is_some()) {
        is_missorted |= site.remember(keeps_order(site));
    }
    if is_missorted { run(None) } else { Ok(first) }
}

/// Returns whether `again`, the encoding of what `original` decodes to, has lost nothing.
///
/// The order of the bytes does not count, because an unknown kind of hash table may change it.
pub(crate) fn is_read_back(original: &[u8], again: &[u8]) -> bool {
    let counts = |bytes: &[u8]| {
        let mut counts = [0_usize; 256];
        bytes.iter().for_each(|byte| counts[usize::from(*byte)] += 1);
        counts
    };
    original == again || counts(original) == counts(again)
}
