//! Runs the handlers of effects outside of the node's runtime, which may have only one thread.
//!
//! A handler that blocks that thread would silence its node, and then each node that takes over.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, LazyLock};

use quorate::state::{Effect, EffectHandler};
use quorate_services::state::EffectError;
use quorate_shard::state::wire::Request;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;

/// Each running call has a thread. A runner has at most 1,024, and they may need further ones.
const THREADS_MAX: usize = 2048;

static RUNTIME: LazyLock<Result<Runtime, Arc<io::Error>>> = LazyLock::new(|| {
    Builder::new_multi_thread()
        .max_blocking_threads(THREADS_MAX)
        .thread_name("quorate-effects")
        .enable_all()
        .build()
        .map_err(Arc::new)
});

/// The command that a handler has returned, or why it cannot be encoded.
type Command = Result<Request, quorate::Error>;

pub(crate) struct OnOwnThreads<H>(Arc<H>);

impl<H> OnOwnThreads<H> {
    pub(crate) fn new(handler: H) -> Self {
        Self(Arc::new(handler))
    }
}

impl<V: Send + 'static, H: EffectHandler<V>> EffectHandler<V> for OnOwnThreads<H> {
    fn call(
        &self,
        effect: Effect<V>,
    ) -> Pin<Box<dyn Future<Output = Result<Option<Command>, EffectError>> + Send>> {
        let handler = Arc::clone(&self.0);
        Box::pin(async move {
            let runtime =
                RUNTIME.as_ref().map_err(|error| EffectError::Threads(Arc::clone(error)))?;
            // Dropping the sender cancels the call.
            let (_wanted, cancelled) = oneshot::channel::<()>();
            let call = async move {
                tokio::select! {
                    ended = handler.call(effect) => ended,
                    _ = cancelled => Err(EffectError::Cancelled),
                }
            };
            runtime.spawn_blocking(|| runtime.handle().block_on(call)).await?
        })
    }
}

#[cfg(test)]
mod tests {
    use quorate::state::{Context, Emits, Replicated};
    use quorate::{Config, NodeBuilder, ShardKey};

    use super::*;

    #[derive(Default, serde::Serialize, serde::Deserialize)]
    struct Bell;

    impl Replicated for Bell {
        const NAME: &str = "bell";
        type Command = ();
        type Reply = ();

        fn apply(&mut self, (): (), context: &Context) {
            context.emit::<Self>(&()).unwrap();
        }
    }

    impl Emits for Bell {
        type Effect = ();
    }

    #[tokio::test]
    async fn handler_does_not_run_on_the_thread_of_the_node() {
        let node = NodeBuilder::new(Config::in_memory()).register::<Bell>().open().await.unwrap();
        let bell = node.state::<Bell>(&ShardKey::new("acme", "door").unwrap());
        bell.within(std::time::Duration::from_secs(60)).propose(()).await.unwrap();
        let (sender, mut threads) = tokio::sync::mpsc::unbounded_channel();
        let handler = move |_| std::future::ready(sender.send(std::thread::current().id()));
        tokio::select! {
                    ended = node.run_effects::<Bell>(OnOwnThreads::new(handler)) => panic!("{ended:?}"),
                    thread = threads.recv() => assert_ne!(thread.unwrap(), std::thread::current().id()),
        }
    }
}
