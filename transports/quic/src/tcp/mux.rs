//! Multiplexes streams over one ordered connection. No I/O and no clock.
//!
//! 1. A sender never sends more than the receiver has capacity for. The receiver can therefore
//!    always read the connection, and an unread stream blocks no other.
//! 2. Frames without data go first, then data by priority. Streams of one priority take turns.
//! 3. All output follows from the state, so no input can make a queue of answers grow.
//!
//! The id of a stream is `4 * number + 2 * class + side`, where `side` is 0 if the dialler has
//! opened it. Each side numbers its streams of each [`Class`] from 0.

use std::collections::{BTreeMap, VecDeque};
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;

use crate::protocol::{CloseCode, ConnectionError, Ended, HELLO_STREAMS};
use crate::tcp::frame::{HEAD_BYTES, Head, Kind, REASON_BYTES_MAX, Violation};
use crate::tcp::stream::{End, FIRST_WINDOW_BYTES, Receiving, Sending};

/// The data of one call of [`Mux::emit`]. Nothing can overtake what has been emitted.
const BURST_BYTES: usize = 60 << 10;

/// The end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Dialler = 0,
    Listener = 1,
}

/// The directions that a stream has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    Bi = 0,
    Uni = 1,
}

impl Class {
    const fn of(stream: u64) -> Self {
        if stream & 2 == 0 { Self::Bi } else { Self::Uni }
    }

    const fn id(self, number: u64, side: u64) -> u64 {
        4 * number + 2 * self as u64 + side
    }
}

/// A stream. A direction is `None` if the stream lacks it, or if both ends are done with it.
#[derive(Debug)]
struct Stream {
    sending: Option<Sending>,
    receiving: Option<Receiving>,
    /// The value of [`Mux::turns`] when the stream last sent data.
    turn: u64,
}

/// The streams of one class.
#[derive(Debug, Default)]
struct Counts {
    /// How many this end has opened, has announced, and may open in total.
    opened: u64,
    announced: u64,
    opened_max: u64,
    /// How many the other end has opened, and may open in total.
    received: u64,
    received_max: u64,
    /// How many more the other end should be allowed.
    grant_due: u32,
    unaccepted: VecDeque<u64>,
}

/// What the next bytes of the input are.
#[derive(Debug)]
enum Expected {
    Head { bytes: [u8; HEAD_BYTES], filled: usize },
    Data { stream: u64, left: usize },
    Reason { code: u64, reason: Vec<u8>, left: usize },
}

const NEXT_HEAD: Expected = Expected::Head { bytes: [0; HEAD_BYTES], filled: 0 };

/// One end of a connection.
#[derive(Debug)]
pub(crate) struct Mux {
    side: u64,
    /// The most bytes that one stream holds in each direction.
    window: u32,
    streams: BTreeMap<u64, Stream>,
    counts: [Counts; 2],
    expected: Expected,
    turns: u64,
    ping_due: Option<u64>,
    pong_due: Option<u64>,
    close_due: Option<(u32, String)>,
    ended: Option<ConnectionError>,
    /// Wakes the task that calls `emit`.
    driver: Option<Waker>,
    /// Whether a stream may now be opened or accepted, or a stream or the connection has ended.
    has_changed: bool,
    pub(crate) arrived_bytes: u64,
    pub(crate) round_trip: Duration,
}

impl Mux {
    /// Creates an end in which only the dialler may open a stream: the one for the hello.
    pub(crate) fn new(side: Side) -> Self {
        let mut bi = Counts::default();
        match side {
            Side::Dialler => bi.opened_max = HELLO_STREAMS.into(),
            Side::Listener => bi.received_max = HELLO_STREAMS.into(),
        }
        Self {
            side: side as u64,
            window: FIRST_WINDOW_BYTES,
            streams: BTreeMap::new(),
            counts: [bi, Counts::default()],
            expected: NEXT_HEAD,
            turns: 0,
            ping_due: None,
            pong_due: None,
            close_due: None,
            ended: None,
            driver: None,
            has_changed: false,
            arrived_bytes: 0,
            round_trip: Duration::ZERO,
        }
    }

    /// Lets the other end open more streams, and sets the window of all streams.
    pub(crate) fn admit(&mut self, bi: u32, uni: u32, window: u32) {
        self.counts[Class::Bi as usize].grant_due += bi;
        self.counts[Class::Uni as usize].grant_due += uni;
        self.window = window.max(FIRST_WINDOW_BYTES);
        self.wake_driver();
    }

    // ----- streams

    /// Opens a stream, unless the other end allows no more for now.
    pub(crate) fn open(&mut self, class: Class) -> Option<u64> {
        let counts = &mut self.counts[class as usize];
        if counts.opened == counts.opened_max {
            return None;
        }
        let id = class.id(counts.opened, self.side);
        counts.opened += 1;
        let receiving = (class == Class::Bi).then(Receiving::new);
        self.streams.insert(id, Stream { sending: Some(Sending::new()), receiving, turn: 0 });
        self.wake_driver();
        Some(id)
    }

    /// Returns the next stream that the other end has opened.
    pub(crate) fn accept(&mut self, class: Class) -> Option<u64> {
        self.counts[class as usize].unaccepted.pop_front()
    }

    pub(crate) fn write(
        &mut self,
        stream: u64,
        chunks: &mut [Bytes],
        waker: &Waker,
    ) -> Poll<Result<usize, Ended>> {
        if let Some(error) = &self.ended {
            return Poll::Ready(Err(Ended::Lost(error.clone())));
        }
        let window = self.window;
        self.change_sending(stream, |sending| sending.write(chunks, window, waker))
    }

    /// Changes a sending direction that has not been released.
    pub(crate) fn change_sending<T>(
        &mut self,
        stream: u64,
        change: impl FnOnce(&mut Sending) -> T,
    ) -> T {
        self.wake_driver();
        change(self.sending(stream).expect("a direction is kept until it is released"))
    }

    /// Reads from a direction that has not been released. Data outlasts the connection.
    pub(crate) fn read(
        &mut self,
        stream: u64,
        chunks: &mut [Bytes],
        waker: &Waker,
    ) -> Poll<Result<Option<usize>, Ended>> {
        let window = self.window;
        let receiving = self.receiving(stream).expect("a direction is kept until it is released");
        let read = receiving.read(chunks, waker);
        if receiving.credit_due(window).is_some() {
            self.wake_driver();
        }
        match (read, &self.ended) {
            (Poll::Pending, Some(error)) => Poll::Ready(Err(Ended::Lost(error.clone()))),
            (read, _) => read,
        }
    }

    pub(crate) fn release_receiving(&mut self, stream: u64) {
        self.receiving(stream).expect("a direction is released once").release();
        self.wake_driver();
    }

    /// Returns whether the receiver has stopped a stream, or its sending direction is gone.
    pub(crate) fn is_stopped(&mut self, stream: u64) -> bool {
        self.sending(stream).is_none_or(|sending| sending.is_stopped())
    }

    fn sending(&mut self, stream: u64) -> Option<&mut Sending> {
        self.streams.get_mut(&stream)?.sending.as_mut()
    }

    fn receiving(&mut self, stream: u64) -> Option<&mut Receiving> {
        self.streams.get_mut(&stream)?.receiving.as_mut()
    }

    // ----- the connection

    /// Asks the other end for an answer. `now` is the age of the connection.
    pub(crate) fn ping(&mut self, now: Duration) {
        self.ping_due = Some(u64::try_from(now.as_micros()).unwrap_or(u64::MAX));
    }

    /// Returns how long the other end may be silent: the idle timeout plus three round trips. After
    /// a lost packet, TCP delivers nothing until it has retransmitted the packet, which takes a few
    /// round trips.
    pub(crate) fn silence_max(&self, idle_timeout: Duration) -> Duration {
        idle_timeout + 3 * self.round_trip
    }

    /// Ends the connection, and notifies the other end.
    pub(crate) fn close(&mut self, code: u32, reason: &str) {
        self.close_as(ConnectionError::LocallyClosed, code, reason);
    }

    fn close_as(&mut self, error: ConnectionError, code: u32, reason: &str) {
        if self.ended.is_none() {
            let reason = &reason[..reason.floor_char_boundary(REASON_BYTES_MAX)];
            self.close_due = Some((code, reason.to_owned()));
            self.end(error);
        }
    }

    /// Ends the connection. Only the first cause counts.
    pub(crate) fn end(&mut self, error: ConnectionError) {
        self.ended.get_or_insert(error);
        self.has_changed = true;
        self.wake_driver();
        for stream in self.streams.values_mut() {
            stream.sending.iter_mut().for_each(Sending::reset);
            stream.receiving.iter_mut().for_each(Receiving::wake);
        }
    }

    pub(crate) const fn ended(&self) -> Option<&ConnectionError> {
        self.ended.as_ref()
    }

    pub(crate) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    fn wake_driver(&mut self) {
        if let Some(driver) = self.driver.take() {
            driver.wake();
        }
    }

    // ----- output

    /// Appends the frames that are due. Wakes `driver` when there may be more.
    pub(crate) fn emit(&mut self, out: &mut Vec<u8>, driver: &Waker) {
        self.driver = Some(driver.clone());
        if self.ended.is_some() {
            if let Some((code, reason)) = self.close_due.take() {
                Kind::Close.write(code.into(), reason.len() as u32, out);
                out.extend_from_slice(reason.as_bytes());
            }
            return;
        }
        for (kind, due) in [(Kind::Pong, self.pong_due.take()), (Kind::Ping, self.ping_due.take())]
        {
            due.into_iter().for_each(|subject| kind.write(subject, 0, out));
        }
        for (class, counts) in [Class::Bi, Class::Uni].into_iter().zip(&mut self.counts) {
            for number in counts.announced..counts.opened {
                Kind::Open.write(class.id(number, self.side), 0, out);
            }
            counts.announced = counts.opened;
        }
        for (id, stream) in &mut self.streams {
            stream.receiving.iter_mut().for_each(|it| it.emit(*id, self.window, out));
        }
        self.emit_data(out);
        self.emit_ends(out);
    }

    fn emit_data(&mut self, out: &mut Vec<u8>) {
        let full = out.len() + BURST_BYTES;
        while out.len() < full {
            let ready = self.streams.iter_mut().filter_map(|(id, Stream { sending, turn, .. })| {
                Some((*id, sending.as_mut().filter(|sending| sending.has_data())?, turn))
            });
            let next = ready.max_by_key(|(_, sending, turn)| (sending.priority, !**turn));
            let Some((id, sending, turn)) = next else { return };
            sending.emit_data(id, full - out.len(), out);
            self.turns += 1;
            *turn = self.turns;
        }
    }

    /// Ends and forgets streams, and lets the other end replace those that it had opened.
    fn emit_ends(&mut self, out: &mut Vec<u8>) {
        self.streams.retain(|id, Stream { sending, receiving, .. }| {
            sending.iter_mut().for_each(|sending| sending.emit_end(*id, out));
            self.has_changed |= sending.take_if(|sending| sending.is_done()).is_some();
            receiving.take_if(|receiving| receiving.is_done());
            let is_done = sending.is_none() && receiving.is_none();
            self.counts[Class::of(*id) as usize].grant_due +=
                u32::from(is_done && id & 1 != self.side);
            !is_done
        });
        for (class, counts) in (0..).zip(&mut self.counts) {
            if counts.grant_due > 0 {
                counts.received_max += u64::from(counts.grant_due);
                Kind::Streams.write(class, std::mem::take(&mut counts.grant_due), out);
            }
        }
    }

    // ----- input

    /// Takes bytes from the other end. A violation of the protocol closes the connection.
    pub(crate) fn receive(&mut self, mut input: &[u8], now: Duration) {
        while !input.is_empty() && self.ended.is_none() {
            if let Err(violation) = self.receive_part(&mut input, now) {
                let how = violation.to_string();
                let reason = format!("the protocol was broken: {how}");
                self.close_as(ConnectionError::Broken(how), CloseCode::Protocol as u32, &reason);
            }
        }
    }

    /// Consumes the input up to the end of a head or a payload.
    fn receive_part(&mut self, input: &mut &[u8], now: Duration) -> Result<(), Violation> {
        let mut take = |wanted: usize| {
            input.split_off(..wanted.min(input.len())).expect("the input is that long")
        };
        match &mut self.expected {
            Expected::Head { bytes, filled } => {
                let part = take(HEAD_BYTES - *filled);
                bytes[*filled..][..part.len()].copy_from_slice(part);
                *filled += part.len();
                if *filled == HEAD_BYTES {
                    let head = Head::read(bytes)?;
                    self.expected = NEXT_HEAD;
                    let broken = |how| Violation::Stream { stream: head.subject, how };
                    self.receive_head(head, now).map_err(broken)?;
                }
            }
            Expected::Data { stream, left } => {
                let (stream, part) = (*stream, take(*left));
                *left -= part.len();
                self.arrived_bytes += part.len() as u64;
                self.receiving(stream).expect("a direction is kept until its end").on_data(part);
            }
            Expected::Reason { reason, left, .. } => {
                let part = take(*left);
                *left -= part.len();
                reason.extend_from_slice(part);
            }
        }
        match &self.expected {
            Expected::Data { left: 0, .. } => self.expected = NEXT_HEAD,
            Expected::Reason { code, reason, left: 0 } => {
                let reason = String::from_utf8_lossy(reason).into_owned();
                self.end(ConnectionError::Closed { code: *code, reason });
            }
            _ => {}
        }
        Ok(())
    }

    /// The error is a phrase that follows the name of the stream.
    fn receive_head(&mut self, head: Head, now: Duration) -> Result<(), &'static str> {
        const NOT_OPEN: &str = "is not open";

        let Head { kind, subject, value } = head;
        match kind {
            Kind::Open => return self.receive_open(subject),
            Kind::Data => {
                self.receiving(subject).ok_or(NOT_OPEN)?.on_data_head(value)?;
                self.expected = Expected::Data { stream: subject, left: value as usize };
            }
            Kind::Finish => self.receiving(subject).ok_or(NOT_OPEN)?.on_end(End::Finish)?,
            Kind::Reset => self.receiving(subject).ok_or(NOT_OPEN)?.on_end(End::Reset)?,
            // These two may have crossed the end of their stream.
            Kind::Credit => self.sending(subject).into_iter().for_each(|it| it.on_credit(value)),
            Kind::Stop => {
                self.sending(subject).into_iter().for_each(Sending::on_stop);
                self.has_changed = true;
            }
            Kind::Streams => {
                let counts = &mut self.counts[usize::from(subject != Class::Bi as u64)];
                counts.opened_max = counts.opened_max.saturating_add(value.into());
                self.has_changed = true;
            }
            Kind::Ping => self.pong_due = Some(subject),
            Kind::Pong => self.round_trip = now.saturating_sub(Duration::from_micros(subject)),
            Kind::Close => {
                let left = value as usize;
                self.expected = Expected::Reason { code: subject, reason: Vec::new(), left };
            }
        }
        Ok(())
    }

    fn receive_open(&mut self, id: u64) -> Result<(), &'static str> {
        let class = Class::of(id);
        let counts = &mut self.counts[class as usize];
        if id != class.id(counts.received, 1 - self.side) {
            return Err("is opened out of order");
        }
        if counts.received == counts.received_max {
            return Err("is opened beyond the limit");
        }
        counts.received += 1;
        counts.unaccepted.push_back(id);
        let sending = (class == Class::Bi).then(Sending::new);
        self.streams.insert(id, Stream { sending, receiving: Some(Receiving::new()), turn: 0 });
        self.has_changed = true;
        Ok(())
    }
}

#[cfg(test)]
mod tests;
