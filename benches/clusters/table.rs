//! Prints the results as a Markdown table.

use crate::common::contest::Sample;
use crate::common::median::{median, range};

pub(crate) fn print_head() {
    println!(
        "| bench | | frames/s | slowest to fastest turn | CPU ns/frame | cores | other cores | \
         batches/s | frames/batch | CPU us/batch | frames/sync | to the first |"
    );
    println!("|---|---|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|");
}

/// Prints a row for each system. Its ratio to the first system is computed within each turn.
pub(crate) fn print(id: &str, systems: &[(&str, Vec<Sample>)]) {
    let shown =
        |number: f64| if number.is_finite() { format!("{number:.1}") } else { String::new() };
    for (name, own) in systems {
        let of = |what: fn(&Sample) -> f64| median(own.iter().map(what));
        let (rate, cpu) = (of(|sample| sample.rate), of(|sample| sample.cpu_ns));
        let (slowest, fastest) = range(own.iter().map(|sample| sample.rate));
        let ratio = median(own.iter().zip(&systems[0].1).map(|(own, first)| own.rate / first.rate));
        let per_sync = shown(of(|sample| sample.per_sync));
        let per_batch = of(|sample| sample.per_batch);
        let (batches, batch_cpu) = (shown(rate / per_batch), shown(per_batch * cpu / 1e3));
        let batches = if per_batch.is_finite() { batches } else { String::new() };
        println!(
            "| {id} | {name} | {rate:.0} | {slowest:.0} - {fastest:.0} | {cpu:.0} | {:.2} | {:.2} \
             | {batches} | {} | {batch_cpu} | {per_sync} | {ratio:.2} |",
            rate * cpu / 1e9,
            of(|sample| sample.others),
            shown(per_batch),
        );
    }
}
