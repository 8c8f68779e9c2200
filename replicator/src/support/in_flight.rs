//! A request that outlives a cancelled call.

use std::fmt;
use std::pin::Pin;

use parking_lot::Mutex;

/// The request of a method that is called in a `select!` loop, with a key that describes it.
///
/// A method that started over at each call would never finish beside a branch that is faster than
/// a round trip. It keeps its request here instead, and the next call continues to wait for it.
// The mutex is never locked. It keeps the owner `Sync`.
pub struct InFlight<K, T>(Mutex<Option<Request<K, T>>>);

type Request<K, T> = (K, Pin<Box<dyn Future<Output = T> + Send>>);

impl<K, T> InFlight<K, T> {
    /// Returns the key of the request, if there is one.
    pub fn key(&mut self) -> Option<&K> {
        self.request().as_ref().map(|(key, _)| key)
    }

    /// Sets the request, and cancels an earlier one. It runs only during [`finish`](Self::finish).
    pub fn start(&mut self, key: K, request: impl Future<Output = T> + Send + 'static) {
        *self.request() = Some((key, Box::pin(request)));
    }

    /// Waits for the request, and returns its key and its result.
    ///
    /// # Panics
    ///
    /// If there is no request.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: the request stays.
    pub async fn finish(&mut self) -> (K, T) {
        let (_, request) = self.request().as_mut().expect("a request was started");
        let result = request.await;
        (self.request().take().expect("it is still there").0, result)
    }

    fn request(&mut self) -> &mut Option<Request<K, T>> {
        self.0.get_mut()
    }
}

impl<K, T> Default for InFlight<K, T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<K, T> fmt::Debug for InFlight<K, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InFlight").finish_non_exhaustive()
    }
}
