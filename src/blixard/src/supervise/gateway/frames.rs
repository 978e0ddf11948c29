//! Ethernet frames on a stream socket, as QEMU and `passt` send them: each after its length.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use bytes::{Buf as _, BufMut as _, BytesMut};
use rustix::buffer::spare_capacity;
use rustix::event::PollFlags;
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags, recv, send};

use super::Interest;

/// The size of one read, and the output from which senders wait, in bytes. Holds three of the longest
/// frames.
const BUFFER_LEN: usize = 256 << 10;

/// The output from which frames are dropped, in bytes.
const OUTPUT_LEN_MAX: usize = 4 * BUFFER_LEN;

pub(super) struct Frames {
    socket: OwnedFd,
    input: Vec<u8>,
    output: BytesMut,
    is_open: bool,
}

impl AsFd for Frames {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl Frames {
    pub(super) fn new(socket: impl AsFd) -> io::Result<Self> {
        let socket = socket.as_fd().try_clone_to_owned()?;
        Ok(Self { socket, input: Vec::with_capacity(BUFFER_LEN), output: BytesMut::new(), is_open: true })
    }

    pub(super) fn is_open(&self) -> bool {
        self.is_open
    }

    pub(super) fn has_room(&self) -> bool {
        self.output.len() < BUFFER_LEN
    }

    pub(super) fn interest(&self, reads: bool) -> Interest<'_> {
        let mut flags = PollFlags::empty();
        flags.set(PollFlags::IN, reads && self.is_open);
        flags.set(PollFlags::OUT, !self.output.is_empty());
        (self.as_fd(), flags)
    }

    /// Reads once, and passes on each complete frame. A frame that does not fit ends the input.
    pub(super) fn receive(&mut self, mut handle: impl FnMut(&[u8])) {
        match recv(&self.socket, spare_capacity(&mut self.input), RecvFlags::DONTWAIT) {
            Ok((1.., _)) | Err(Errno::AGAIN | Errno::INTR) => {}
            _ => self.is_open = false,
        }
        let mut rest = &self.input[..];
        while let Some((len, after)) = rest.split_first_chunk()
            && let Some((frame, after)) = after.split_at_checked(u32::from_be_bytes(*len) as usize)
        {
            handle(frame);
            rest = after;
        }
        let used = self.input.len() - rest.len();
        self.input.drain(..used);
    }

    pub(super) fn push(&mut self, frame: &[u8]) {
        if self.output.len() < OUTPUT_LEN_MAX {
            self.output.put_u32(frame.len() as u32);
            self.output.put_slice(frame);
        }
    }

    pub(super) fn flush(&mut self) {
        if self.output.is_empty() {
            return;
        }
        match send(&self.socket, &self.output, SendFlags::DONTWAIT | SendFlags::NOSIGNAL) {
            Ok(len) => self.output.advance(len),
            Err(Errno::AGAIN | Errno::INTR) => {}
            Err(_) => self.output.clear(),
        }
    }
}
