//! The layers below the frame API: sessions, and the backend.

use std::sync::Arc;

use quorate_replicator::{Backend, Session};

use super::Node;

impl<S: ?Sized> Node<S> {
    /// Creates a session. Each payload proposed through it is applied at most once.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use quorate::ShardKey;
    /// use quorate::kv::Op;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let node = quorate::Node::open(quorate::Config::in_memory()).await?;
    /// let (session, within) = (node.session()?, Duration::from_secs(10));
    /// let users = ShardKey::new("acme", "users")?;
    /// let first = session.propose(&users, Op::put(b"7", b"Ada").encode(), within).await?;
    /// let second = session.propose(&users, Op::delete(b"7").encode(), within).await?;
    /// assert!(first.position.index < second.position.index);
    /// session.close(within).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails if the system's random source is unavailable.
    pub fn session(&self) -> std::io::Result<Session> {
        Session::new(Arc::clone(&self.shared.backend))
    }

    /// Returns the backend: the layer below the [replicator](Self::replicator), for a caller that
    /// assigns the ids of its frames itself.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use quorate::kv::PutOptions;
    /// use quorate::{Consistency, ShardKey};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let node = quorate::Node::open(quorate::Config::in_memory()).await?;
    /// let (users, within) = (ShardKey::new("acme", "users")?, Duration::from_secs(10));
    /// let put = node.kv().put(&users, b"7", b"Ada", PutOptions::default()).await?;
    /// let read = node.backend().read_barrier(&users, Consistency::Linearizable, within).await?;
    /// assert!(read.index >= put.position.index);
    /// # Ok(()) }
    /// ```
    pub fn backend(&self) -> &Arc<dyn Backend> {
        &self.shared.backend
    }
}
