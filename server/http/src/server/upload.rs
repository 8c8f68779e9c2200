//! Reports the progress of a request body to the principal's account, to detect stalled clients.

use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::{Body, Bytes, HttpBody};
use hyper::body::{Frame, SizeHint};
use quorate_client::account::{Holder, Transfer, Transfers};

/// A request body that is registered in `transfers` while the server waits for more of it.
pub(crate) struct Upload {
    body: Body,
    transfers: Transfers,
    holder: Holder,
    waiting: Option<Transfer>,
}

impl Upload {
    pub(crate) fn wrap(body: Body, transfers: &Transfers, holder: &Holder) -> Body {
        Body::new(Self {
            body,
            transfers: transfers.clone(),
            holder: holder.clone(),
            waiting: None,
        })
    }
}

impl HttpBody for Upload {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(context);
        if polled.is_ready() {
            self.waiting = None;
        } else if self.waiting.is_none() {
            self.waiting = Some(self.transfers.begin(&self.holder));
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
