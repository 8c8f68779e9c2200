//! The two directions of one stream, with their flow control. No I/O.

use std::collections::VecDeque;
use std::task::{Poll, Waker};

use bytes::{Buf as _, Bytes};

use crate::protocol::Ended;
use crate::tcp::frame::Kind;

/// How many bytes of a new stream its sender may send without a `Credit`. It must not change.
pub(crate) const FIRST_WINDOW_BYTES: u32 = 16 << 10;

/// Received pieces are joined up to this size, so that tiny frames cost no more than their bytes.
const PIECE_BYTES_MIN: usize = 4 << 10;

/// How a direction ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Finish,
    Reset,
}

fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}

/// The sending direction.
#[derive(Debug)]
pub(crate) struct Sending {
    pub(crate) priority: i32,
    queue: VecDeque<Bytes>,
    queued_bytes: usize,
    /// The free capacity at the receiver, beyond what is queued.
    credit: usize,
    end: Option<End>,
    is_end_sent: bool,
    is_stopped: bool,
    is_dropped: bool,
    writer: Option<Waker>,
}

impl Sending {
    pub(crate) const fn new() -> Self {
        Self {
            priority: 0,
            queue: VecDeque::new(),
            queued_bytes: 0,
            credit: FIRST_WINDOW_BYTES as usize,
            end: None,
            is_end_sent: false,
            is_stopped: false,
            is_dropped: false,
            writer: None,
        }
    }

    /// Queues what fits the receiver's capacity and `window`. Returns the number of whole chunks.
    pub(crate) fn write(
        &mut self,
        chunks: &mut [Bytes],
        window: u32,
        waker: &Waker,
    ) -> Poll<Result<usize, Ended>> {
        if self.end.is_some() {
            return Poll::Ready(Err(Ended::GivenUp));
        }
        let room = self.credit.min((window as usize).saturating_sub(self.queued_bytes));
        if room == 0 {
            self.writer = Some(waker.clone());
            return Poll::Pending;
        }
        let (mut left, mut whole) = (room, 0);
        for chunk in chunks {
            let taken = chunk.split_to(chunk.len().min(left));
            left -= taken.len();
            self.queue.extend(Some(taken).filter(|taken| !taken.is_empty()));
            if !chunk.is_empty() {
                break;
            }
            whole += 1;
        }
        self.credit -= room - left;
        self.queued_bytes += room - left;
        Poll::Ready(Ok(whole))
    }

    /// Returns `false` if the direction had ended.
    pub(crate) fn finish(&mut self) -> bool {
        let was_open = self.end.is_none();
        self.end.get_or_insert(End::Finish);
        was_open
    }

    pub(crate) fn reset(&mut self) {
        self.end = Some(End::Reset);
        (self.queue, self.queued_bytes) = (VecDeque::new(), 0);
        self.wake();
    }

    pub(crate) fn release(&mut self) {
        self.finish();
        self.is_dropped = true;
    }

    pub(crate) fn on_credit(&mut self, bytes: u32) {
        self.credit = self.credit.saturating_add(bytes as usize);
        self.wake();
    }

    pub(crate) fn on_stop(&mut self) {
        self.is_stopped = true;
        self.reset();
    }

    pub(crate) const fn is_stopped(&self) -> bool {
        self.is_stopped
    }

    pub(crate) const fn has_data(&self) -> bool {
        self.queued_bytes > 0
    }

    /// Appends a frame with at most `bytes_max` bytes of data.
    pub(crate) fn emit_data(&mut self, stream: u64, bytes_max: usize, out: &mut Vec<u8>) {
        let mut left = self.queued_bytes.min(bytes_max);
        self.queued_bytes -= left;
        Kind::Data.write(stream, left as u32, out);
        while left > 0 {
            let chunk = self.queue.front_mut().expect("the queue has `queued_bytes`");
            let bytes = chunk.len().min(left);
            out.extend_from_slice(&chunk[..bytes]);
            chunk.advance(bytes);
            left -= bytes;
            self.queue.pop_front_if(|chunk| chunk.is_empty());
        }
        self.wake();
    }

    /// Appends the end, once all data is sent.
    pub(crate) fn emit_end(&mut self, stream: u64, out: &mut Vec<u8>) {
        if let Some(end) = self.end.filter(|_| !self.is_end_sent && !self.has_data()) {
            self.is_end_sent = true;
            let kind = if end == End::Finish { Kind::Finish } else { Kind::Reset };
            kind.write(stream, 0, out);
        }
    }

    pub(crate) const fn is_done(&self) -> bool {
        self.is_dropped && self.is_end_sent
    }

    pub(crate) fn wake(&mut self) {
        wake(&mut self.writer);
    }
}

/// The receiving direction.
#[derive(Debug)]
pub(crate) struct Receiving {
    pieces: VecDeque<Vec<u8>>,
    unread_bytes: u32,
    /// How many more bytes the sender may send.
    allowed_bytes: u32,
    end: Option<End>,
    is_dropped: bool,
    is_stop_sent: bool,
    reader: Option<Waker>,
}

impl Receiving {
    pub(crate) const fn new() -> Self {
        Self {
            pieces: VecDeque::new(),
            unread_bytes: 0,
            allowed_bytes: FIRST_WINDOW_BYTES,
            end: None,
            is_dropped: false,
            is_stop_sent: false,
            reader: None,
        }
    }

    /// Moves pieces to `chunks`, and returns their number, or `None` at the end.
    pub(crate) fn read(
        &mut self,
        chunks: &mut [Bytes],
        waker: &Waker,
    ) -> Poll<Result<Option<usize>, Ended>> {
        let count = chunks.len().min(self.pieces.len());
        for (chunk, piece) in chunks.iter_mut().zip(self.pieces.drain(..count)) {
            self.unread_bytes -= piece.len() as u32;
            *chunk = piece.into();
        }
        Poll::Ready(match self.end {
            _ if count > 0 => Ok(Some(count)),
            Some(End::Finish) => Ok(None),
            Some(End::Reset) => Err(Ended::GivenUp),
            None => {
                self.reader = Some(waker.clone());
                return Poll::Pending;
            }
        })
    }

    pub(crate) fn release(&mut self) {
        self.is_dropped = true;
        self.discard();
    }

    /// Counts a frame of data against the window, before its bytes arrive.
    pub(crate) fn on_data_head(&mut self, bytes: u32) -> Result<(), &'static str> {
        self.check_open()?;
        self.allowed_bytes =
            self.allowed_bytes.checked_sub(bytes).ok_or("gets more than its window")?;
        self.unread_bytes += bytes;
        Ok(())
    }

    pub(crate) fn on_data(&mut self, data: &[u8]) {
        match self.pieces.back_mut() {
            _ if self.is_dropped => self.unread_bytes -= data.len() as u32,
            Some(last) if last.len() + data.len() <= PIECE_BYTES_MIN => {
                last.extend_from_slice(data);
            }
            _ => self.pieces.push_back(data.to_vec()),
        }
        self.wake();
    }

    pub(crate) fn on_end(&mut self, end: End) -> Result<(), &'static str> {
        self.check_open()?;
        self.end = Some(end);
        if end == End::Reset {
            self.discard();
        }
        self.wake();
        Ok(())
    }

    /// Returns the free capacity to report to the sender. Small amounts wait, to save frames.
    pub(crate) fn credit_due(&self, window: u32) -> Option<u32> {
        let room = window.saturating_sub(self.allowed_bytes + self.unread_bytes);
        (room >= window / 4 && self.end.is_none() && !self.is_dropped).then_some(room)
    }

    /// Appends a `Credit` or a `Stop`, if one is due.
    pub(crate) fn emit(&mut self, stream: u64, window: u32, out: &mut Vec<u8>) {
        if let Some(room) = self.credit_due(window) {
            self.allowed_bytes += room;
            Kind::Credit.write(stream, room, out);
        } else if self.is_dropped && self.end.is_none() && !self.is_stop_sent {
            self.is_stop_sent = true;
            Kind::Stop.write(stream, 0, out);
        }
    }

    pub(crate) const fn is_done(&self) -> bool {
        self.is_dropped && self.end.is_some()
    }

    pub(crate) fn wake(&mut self) {
        wake(&mut self.reader);
    }

    fn check_open(&self) -> Result<(), &'static str> {
        self.end.map_or(Ok(()), |_| Err("continues after its end"))
    }

    fn discard(&mut self) {
        let pieces = std::mem::take(&mut self.pieces);
        self.unread_bytes -= pieces.iter().map(|piece| piece.len() as u32).sum::<u32>();
    }
}
