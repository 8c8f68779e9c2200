use super::*;

const WINDOW: u32 = 256 << 10;

/// Returns two ends that have admitted each other.
fn pair() -> (Mux, Mux) {
    let (mut dialler, mut listener) = (Mux::new(Side::Dialler), Mux::new(Side::Listener));
    dialler.admit(0, 2, WINDOW);
    listener.admit(0, 2, WINDOW);
    settle(&mut dialler, &mut listener);
    (dialler, listener)
}

/// Delivers one burst, and returns whether there was one.
fn pass(from: &mut Mux, to: &mut Mux) -> bool {
    let mut out = Vec::new();
    from.emit(&mut out, Waker::noop());
    to.receive(&out, Duration::ZERO);
    !out.is_empty()
}

fn settle(a: &mut Mux, b: &mut Mux) {
    while pass(a, b) | pass(b, a) {}
}

/// Offers `bytes` bytes, and returns how many the stream took.
fn offer(mux: &mut Mux, stream: u64, bytes: usize) -> usize {
    let mut chunks = [Bytes::from(vec![7; bytes])];
    let _ = mux.write(stream, &mut chunks, Waker::noop());
    bytes - chunks[0].len()
}

fn drain(mux: &mut Mux, stream: u64) -> usize {
    let (mut chunks, mut bytes) = ([Bytes::new()], 0);
    while mux.read(stream, &mut chunks, Waker::noop()) == Poll::Ready(Ok(Some(1))) {
        bytes += chunks[0].len();
    }
    bytes
}

/// Opens the two streams in one direction that the listener allows.
fn two_streams() -> (Mux, Mux, [u64; 2]) {
    let (mut dialler, mut listener) = pair();
    let streams = [(); 2].map(|()| dialler.open(Class::Uni).unwrap());
    settle(&mut dialler, &mut listener);
    assert_eq!(streams.map(|_| listener.accept(Class::Uni).unwrap()), streams);
    (dialler, listener, streams)
}

#[test]
fn unread_stream_holds_one_window_and_blocks_no_other() {
    let (mut dialler, mut listener, [unread, other]) = two_streams();
    let mut taken = 0;
    for _ in 0..3 {
        taken += offer(&mut dialler, unread, 1 << 20);
        settle(&mut dialler, &mut listener);
    }
    assert_eq!(taken, WINDOW as usize);
    assert_eq!(offer(&mut dialler, other, 5), 5);
    settle(&mut dialler, &mut listener);
    assert_eq!([other, unread].map(|stream| drain(&mut listener, stream)), [5, taken]);
    settle(&mut dialler, &mut listener);
    assert_eq!(offer(&mut dialler, unread, 1 << 20), taken, "reading makes room");
}

#[test]
fn higher_priority_overtakes_queued_data() {
    let (mut dialler, mut listener, streams) = two_streams();
    for [entries, votes] in [streams, [streams[1], streams[0]]] {
        dialler.change_sending(entries, |sending| sending.priority = 1);
        dialler.change_sending(votes, |sending| sending.priority = 3);
        offer(&mut dialler, entries, 1 << 20);
        for _ in 0..2 {
            offer(&mut dialler, votes, 5);
            pass(&mut dialler, &mut listener);
            assert_eq!(drain(&mut listener, votes), 5);
        }
        assert!(drain(&mut listener, entries) < WINDOW as usize / 2);
        settle(&mut dialler, &mut listener);
        drain(&mut listener, entries);
        settle(&mut dialler, &mut listener);
    }
}

#[test]
fn streams_of_one_priority_take_turns() {
    let (mut dialler, mut listener, streams) = two_streams();
    assert_eq!(streams.map(|stream| offer(&mut dialler, stream, 200 << 10)), [200 << 10; 2]);
    assert!(pass(&mut dialler, &mut listener) && pass(&mut dialler, &mut listener));
    assert_eq!(streams.map(|stream| drain(&mut listener, stream)), [BURST_BYTES; 2]);
}

#[test]
fn stream_is_replaced_only_when_both_ends_are_done_with_it() {
    let (mut dialler, mut listener, [first, _]) = two_streams();
    dialler.change_sending(first, Sending::release);
    settle(&mut dialler, &mut listener);
    assert_eq!(dialler.open(Class::Uni), None);
    listener.release_receiving(first);
    settle(&mut dialler, &mut listener);
    assert!(dialler.open(Class::Uni).is_some());
    assert_eq!((dialler.streams.len(), listener.streams.len()), (2, 1));
}

#[test]
fn dropped_receiver_stops_its_sender_and_a_reset_is_no_end() {
    let (mut dialler, mut listener, [stopped, reset]) = two_streams();
    listener.release_receiving(stopped);
    offer(&mut dialler, stopped, 1 << 20);
    offer(&mut dialler, reset, 5);
    dialler.change_sending(reset, Sending::reset);
    settle(&mut dialler, &mut listener);
    assert!(dialler.is_stopped(stopped) && !dialler.is_stopped(reset));
    let chunks = &mut [Bytes::from("a")];
    assert_eq!(dialler.write(stopped, chunks, Waker::noop()), Poll::Ready(Err(Ended::GivenUp)));
    assert_eq!(listener.read(reset, chunks, Waker::noop()), Poll::Ready(Err(Ended::GivenUp)));
}

#[test]
fn close_overtakes_queued_data_and_has_a_bounded_reason() {
    let (mut dialler, mut listener, [stream, _]) = two_streams();
    offer(&mut dialler, stream, 1 << 20);
    dialler.close(7, &"€".repeat(1000));
    pass(&mut dialler, &mut listener);
    let closed = ConnectionError::Closed { code: 7, reason: "€".repeat(341) };
    assert_eq!((listener.ended(), listener.arrived_bytes), (Some(&closed), 0));
}

#[test]
fn each_violation_closes_the_connection_and_is_named() {
    use Kind::*;

    let open = (Open, 0, 0);
    let cases: [(&[_], _); 8] = [
        (&[(Open, 4, 0)], "stream 4 is opened out of order"),
        (&[(Open, 1, 0)], "stream 1 is opened out of order"),
        (&[(Open, 2, 0)], "stream 2 is opened beyond the limit"),
        (&[open, (Open, 4, 0)], "stream 4 is opened beyond the limit"),
        (&[(Data, 0, 1)], "stream 0 is not open"),
        (&[open, (Data, 0, FIRST_WINDOW_BYTES + 1)], "stream 0 gets more than its window"),
        (&[open, (Finish, 0, 0), (Data, 0, 1)], "stream 0 continues after its end"),
        (&[(Close, 0, 1025)], "the reason of a close has 1025 bytes"),
    ];
    for (frames, how) in cases {
        let (mut listener, mut input) = (Mux::new(Side::Listener), Vec::new());
        frames.iter().for_each(|(kind, subject, value)| kind.write(*subject, *value, &mut input));
        listener.receive(&input, Duration::ZERO);
        assert_eq!(listener.ended(), Some(&ConnectionError::Broken(how.into())));
        let mut dialler = Mux::new(Side::Dialler);
        pass(&mut listener, &mut dialler);
        assert!(dialler.ended().unwrap().to_string().contains(how));
    }
}

#[test]
fn allowed_silence_grows_with_the_round_trip() {
    let ((mut dialler, mut listener), ms) = (pair(), Duration::from_millis);
    assert_eq!(dialler.silence_max(ms(500)), ms(500));
    dialler.ping(ms(100));
    pass(&mut dialler, &mut listener);
    let mut pong = Vec::new();
    listener.emit(&mut pong, Waker::noop());
    dialler.receive(&pong, ms(800));
    assert_eq!(dialler.silence_max(ms(500)), ms(500 + 3 * 700));
}

#[test]
fn frames_keep_their_encoding() {
    let (mut dialler, mut out) = (Mux::new(Side::Dialler), Vec::new());
    let stream = dialler.open(Class::Bi).unwrap();
    offer(&mut dialler, stream, 2);
    dialler.ping(Duration::from_micros(0x0102));
    dialler.emit(&mut out, Waker::noop());
    let ping = [8, 2, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    let open = [1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    let data = [2, 0, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 7, 7];
    assert_eq!(out, [&ping[..], &open, &data].concat());
}
