//! Awaits several futures at once, without a runtime or a further dependency.

use std::future::poll_fn;
use std::task::Poll;

/// Polls all `futures` concurrently, and returns their outputs in the order of completion.
///
/// Every wake-up polls all pending futures, so this is not meant for hot paths.
///
/// # Cancel safety
///
/// Dropping the future drops the pending futures and the outputs collected so far.
pub async fn join_unordered<F: Future>(futures: Vec<F>) -> Vec<F::Output> {
    let mut outputs = Vec::with_capacity(futures.len());
    let mut pending: Vec<_> = futures.into_iter().map(Box::pin).collect();
    poll_fn(|context| {
        pending.retain_mut(|future| {
            let Poll::Ready(output) = future.as_mut().poll(context) else { return true };
            outputs.push(output);
            false
        });
        if pending.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    outputs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn outputs_are_in_the_order_of_completion() {
        let after = |yields: u32| async move {
            for _ in 0..yields {
                tokio::task::yield_now().await;
            }
            yields
        };
        assert_eq!(join_unordered(vec![after(2), after(0), after(1)]).await, [0, 1, 2]);
    }
}
