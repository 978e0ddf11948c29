//! An estimate of the memory that the HTTP/2 server has for a connection.
//!
//! The library has limits for each connection, but does not say how much of them a caller uses. The
//! heads of the frames in both directions show which calls are open, and how much they have received.
//! The sizes below come from floods against a daemon. They are not proven bounds.

use std::collections::BTreeMap;

/// The memory of a connection without calls. Unsent records of TLS can add up to 64 KiB.
pub(super) const CONNECTION_LEN: usize = 32 << 10;

/// The memory of a call without its headers and data.
const CALL_LEN: usize = 8 << 10;

/// The memory for each byte of compressed headers. A single byte can stand for a whole header.
const HEADER_BYTE_LEN: usize = 64;

/// The largest memory of a call's headers. The library refuses more than 16 KiB of them.
const HEADERS_LEN_MAX: usize = 64 << 10;

/// The memory of an unread frame, without its data.
const FRAME_LEN: usize = 512;

/// The size of a buffer for received bytes. An unread frame keeps all of its buffer.
const BUFFER_LEN: usize = 16 << 10;

/// The memory of a stream that was reset. It stays for as long as the client does not read.
const RESET_LEN: usize = 1 << 10;

/// The number of streams that a server may reset for errors of the client. It then ends the connection.
pub(crate) const STREAM_ERRORS_MAX: usize = 256;

/// The first bytes of a client.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The length of the head of a frame.
const HEAD_LEN: usize = 9;

/// The kinds of frames and the flag that matter here. RFC 9113 has all of them.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const PRIORITY: u8 = 2;
const RST_STREAM: u8 = 3;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 1;

/// The estimate for one connection.
#[derive(Debug)]
pub(super) struct Http2Memory {
    /// The rest of the preface. None if the client has sent something else, such as HTTP/1.
    preface: Option<&'static [u8]>,
    received: Frames,
    sent: Frames,
    calls: Calls,
}

impl Http2Memory {
    pub(super) fn new() -> Self {
        let (received, sent, calls) = Default::default();
        Self { preface: Some(PREFACE), received, sent, calls }
    }

    /// Follows the next bytes from the client. Returns the memory with them.
    pub(super) fn receive(&mut self, bytes: &[u8]) -> usize {
        let (first, mut frames) = bytes.split_at(self.preface.map_or(0, <[u8]>::len).min(bytes.len()));
        self.preface = self.preface.and_then(|preface| preface.strip_prefix(first));
        let mut peak = self.calls.memory();
        while self.preface.is_some()
            && let Some(head) = self.received.next(&mut frames)
        {
            self.calls.receive(&head);
            peak = peak.max(self.calls.memory());
        }
        CONNECTION_LEN + peak
    }

    /// Follows the next bytes to the client.
    pub(super) fn send(&mut self, mut bytes: &[u8]) {
        while let Some(head) = self.sent.next(&mut bytes) {
            let is_last = matches!(head.kind, DATA | HEADERS) && head.flags & END_STREAM != 0;
            if is_last || head.kind == RST_STREAM {
                self.calls.end(head.stream);
            }
        }
    }

    /// Notes that calls have read so many frames with data.
    pub(super) fn free(&mut self, frames: usize) {
        self.calls.limit_unread(self.calls.unread.saturating_sub(frames));
    }
}

/// The calls of a connection.
#[derive(Debug, Default)]
struct Calls {
    open: BTreeMap<u32, Call>,
    /// The sums over the open calls.
    total: Call,
    /// The number of unread frames with data.
    unread: usize,
    /// The bytes of all frames since that number was 0.
    buffered: usize,
    /// The number of frames that the server may have answered with a reset.
    errors: usize,
    /// The number of calls that the client has reset.
    resets: usize,
}

#[derive(Debug, Default)]
struct Call {
    /// The memory of the headers.
    headers: usize,
    /// The number of frames with data, even if they were read.
    frames: usize,
}

impl Calls {
    fn memory(&self) -> usize {
        let data = self.unread * FRAME_LEN + self.buffered.min(self.unread * BUFFER_LEN);
        let resets = (self.errors.min(STREAM_ERRORS_MAX) + self.resets) * RESET_LEN;
        self.open.len() * CALL_LEN + self.total.headers + data + resets
    }

    fn receive(&mut self, head: &Head) {
        // Any stream counts, because the server decides which ones are valid. It resets the others.
        if head.kind == HEADERS {
            self.open.entry(head.stream).or_default();
        }
        match (head.kind, self.open.get_mut(&head.stream)) {
            (HEADERS | CONTINUATION, Some(call)) => {
                let more = (head.len * HEADER_BYTE_LEN).min(HEADERS_LEN_MAX - call.headers);
                call.headers += more;
                self.total.headers += more;
            }
            (DATA, Some(call)) => {
                call.frames += 1;
                self.total.frames += 1;
                self.unread += 1;
            }
            (RST_STREAM, Some(_)) => {
                self.resets += 1;
                self.end(head.stream);
            }
            (DATA | PRIORITY, _) => self.errors += 1,
            _ => {}
        }
        if self.unread > 0 {
            self.buffered += HEAD_LEN + head.len;
        }
    }

    fn end(&mut self, stream: u32) {
        let Some(call) = self.open.remove(&stream) else { return };
        self.total.headers -= call.headers;
        self.total.frames -= call.frames;
        // The server drops the frames that the call has not read.
        self.limit_unread(self.total.frames);
    }

    fn limit_unread(&mut self, max: usize) {
        self.unread = self.unread.min(max);
        if self.unread == 0 {
            self.buffered = 0;
        }
    }
}

/// The head of a frame.
struct Head {
    len: usize,
    kind: u8,
    flags: u8,
    stream: u32,
}

/// The position in a sequence of frames.
#[derive(Debug, Default)]
struct Frames {
    /// The rest of the last frame.
    left: usize,
    head: [u8; HEAD_LEN],
    filled: usize,
}

impl Frames {
    /// Takes bytes up to the end of the next head, or all of them.
    fn next(&mut self, bytes: &mut &[u8]) -> Option<Head> {
        let mut take = |max: usize| bytes.split_off(..max.min(bytes.len())).unwrap_or_default();
        self.left -= take(self.left).len();
        let part = take(HEAD_LEN - self.filled);
        self.head[self.filled..][..part.len()].copy_from_slice(part);
        self.filled += part.len();
        if self.filled < HEAD_LEN {
            return None;
        }
        let [high, middle, low, kind, flags, stream @ ..] = self.head;
        (self.left, self.filled) = (u32::from_be_bytes([0, high, middle, low]) as usize, 0);
        // The highest bit is reserved.
        Some(Head { len: self.left, kind, flags, stream: u32::from_be_bytes(stream) & (u32::MAX >> 1) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PING: u8 = 6;

    fn frame(kind: u8, flags: u8, stream: u32, len: usize) -> Vec<u8> {
        [&(len as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), &vec![1; len]].concat()
    }

    /// A connection whose call 1 has received 100 bytes.
    fn with_a_call() -> (Http2Memory, usize) {
        let mut memory = Http2Memory::new();
        let len = memory.receive(&[PREFACE, &frame(HEADERS, 0, 1, 0), &frame(DATA, 0, 1, 100)].concat());
        (memory, len)
    }

    #[test]
    fn calls_count_with_their_headers_and_data_however_the_bytes_arrive() {
        let frames = [
            frame(HEADERS, 0, 1, 10),
            frame(CONTINUATION, 0, 1, 5),
            frame(PING, 0, 0, 8),
            frame(HEADERS, 0, 3, 10_000),
            frame(DATA, 0, 1 << 31 | 3, 1),
            frame(DATA, END_STREAM, 1, 10_000),
        ];
        let bytes = [PREFACE, &frames.concat()].concat();
        let calls = 2 * CALL_LEN + 15 * HEADER_BYTE_LEN + HEADERS_LEN_MAX + 2 * FRAME_LEN + 10_019;
        for step in [1, 7, 9, 100, bytes.len()] {
            let mut memory = Http2Memory::new();
            let peak = bytes.chunks(step).map(|part| memory.receive(part)).max();
            assert_eq!(peak, Some(CONNECTION_LEN + calls), "{step} bytes at a time");
        }
    }

    #[test]
    fn call_counts_until_its_end_is_sent() {
        for (kind, flags) in [(HEADERS, END_STREAM), (DATA, END_STREAM), (RST_STREAM, 0)] {
            let (mut memory, len) = with_a_call();
            memory.send(&[frame(HEADERS, 0, 1, 5), frame(DATA, 0, 1, 5), frame(PING, 1, 0, 8)].concat());
            assert_eq!(memory.receive(&[]), len);
            memory.send(&frame(kind, flags, 1, 4));
            assert_eq!(memory.receive(&[]), CONNECTION_LEN);
        }
    }

    #[test]
    fn call_that_its_client_resets_keeps_a_little_for_good() {
        let (mut memory, len) = with_a_call();
        let resets = frame(RST_STREAM, 0, 1, 4).repeat(2);
        assert_eq!((memory.receive(&resets), memory.receive(&[])), (len, CONNECTION_LEN + RESET_LEN));
    }

    #[test]
    fn frames_that_may_be_errors_count_up_to_the_limit_of_the_server() {
        for kind in [DATA, PRIORITY] {
            let mut memory = Http2Memory::new();
            let len = memory.receive(&[PREFACE, &frame(kind, 0, 2, 5).repeat(1_000)].concat());
            assert_eq!(len, CONNECTION_LEN + STREAM_ERRORS_MAX * RESET_LEN);
        }
    }

    #[test]
    fn unread_frame_counts_with_the_other_bytes_of_its_buffer() {
        let (mut memory, _) = with_a_call();
        let len = memory.receive(&frame(PING, 0, 0, 8).repeat(10_000));
        assert_eq!(len, CONNECTION_LEN + CALL_LEN + FRAME_LEN + BUFFER_LEN);
    }

    #[test]
    fn long_call_that_reads_its_data_does_not_grow() {
        let (mut memory, len) = with_a_call();
        for _ in 0..10_000 {
            memory.free(1);
            assert_eq!(memory.receive(&frame(DATA, 0, 1, 100)), len);
        }
    }

    #[test]
    fn other_protocols_have_no_frames() {
        let mut memory = Http2Memory::new();
        memory.receive(&[b'a'; PREFACE.len()]);
        assert_eq!(memory.receive(&frame(HEADERS, 0, 1, 10)), CONNECTION_LEN);
    }
}
