//! A client's runner lives through a recovery of its cluster, or through a new start without data.

use std::future::ready;
use std::sync::atomic::Ordering;

use quorate::state::Effect;
use quorate::testing::Cluster;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::{
    Command, Jobs, MINUTE, Unreported, await_reports, jobs, nodes, reporting, run, start, tenant,
};
use crate::cluster::route::Route;

/// Returns two clusters. The first one refuses the commands of handlers.
async fn clusters() -> [Cluster; 2] {
    let builder = || Cluster::builder("raft", 1);
    [start(builder().register::<Unreported>()).await, start(builder().register::<Jobs>()).await]
}

#[tokio::test(start_paused = true)]
async fn effect_that_has_failed_is_not_retried_while_it_is_held() {
    let (clusters, (sender, mut calls)) = (clusters().await, mpsc::unbounded_channel());
    let ([node], route) = (nodes(&clusters[0]), Route::new(clusters.each_ref()));
    jobs(node, &tenant(true)).propose(Command::Start(1)).await.unwrap();
    run(&route.client(), move |it: Effect<u32>| {
        sender.send(it.value).unwrap();
        ready(Err::<(), _>("down"))
    });
    calls.recv().await.unwrap();
    route.is_held.store(true, Ordering::Relaxed);
    sleep(MINUTE).await;
    assert_eq!(calls.len(), 0);
    route.is_held.store(false, Ordering::Relaxed);
    sleep(MINUTE).await;
    assert_eq!(calls.try_recv(), Ok(1));
}

#[tokio::test(start_paused = true)]
async fn pending_removal_covers_no_effect_of_a_new_history() {
    let (clusters, (handler, mut calls), own) = (clusters().await, reporting(), tenant(true));
    let ([old], [new], route) =
        (nodes(&clusters[0]), nodes(&clusters[1]), Route::new(clusters.each_ref()));
    // The effect of the old history gets a higher id than those of the new one.
    for count in [0; 100].into_iter().chain([1]) {
        jobs(old, &own).propose(Command::Start(count)).await.unwrap();
    }
    jobs(new, &own).propose(Command::Start(2)).await.unwrap();
    run(&route.client(), handler);
    calls.recv().await.unwrap();
    sleep(MINUTE).await;
    route.has_switched.store(true, Ordering::Relaxed);
    await_reports(new, &own, 2).await;
}
