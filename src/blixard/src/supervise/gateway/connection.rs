//! Copies between a socket of the host and a TCP connection to the guest.

use std::ops::ControlFlow;
use std::os::fd::{AsFd as _, OwnedFd};
use std::time::{Duration, Instant};

use rustix::event::PollFlags;
use rustix::io::Errno;
use rustix::net::sockopt::set_socket_linger;
use rustix::net::{RecvFlags, SendFlags, Shutdown, recv, send, shutdown};
use smoltcp::socket::tcp::{RecvError, Socket, State};

use super::{Interest, Ready};

/// How long the guest may take to accept a connection.
const CONNECT_MAX: Duration = Duration::from_secs(30);

/// How long the guest may be silent after the host's side has sent its last byte.
const HALF_CLOSED_MAX: Duration = Duration::from_secs(600);

pub(super) struct Connection {
    host: OwnedFd,
    /// The daemon gets a line that says whether the guest has accepted.
    is_daemon: bool,
    is_accepted: bool,
    to_host: Vec<u8>,
    /// How the guest has ended its side: in order, or by a reset.
    guest_end: Option<RecvError>,
    deadline: Option<Instant>,
}

impl Connection {
    pub(super) fn new(host: OwnedFd, is_daemon: bool) -> Self {
        let deadline = Some(Instant::now() + CONNECT_MAX);
        Self { host, is_daemon, is_accepted: false, to_host: Vec::new(), guest_end: None, deadline }
    }

    pub(super) fn has_deadline(&self) -> bool {
        self.deadline.is_some()
    }

    pub(super) fn interest(&self, guest: &Socket<'_>) -> Interest<'_> {
        let mut flags = PollFlags::empty();
        flags.set(PollFlags::IN, guest.can_send() || (self.is_daemon && !self.is_accepted));
        flags.set(PollFlags::OUT, !self.to_host.is_empty());
        (self.host.as_fd(), flags)
    }

    /// Breaks when the connection has ended. A failure of one side resets the other one.
    pub(super) fn turn(&mut self, guest: &mut Socket<'_>, ready: &Ready) -> ControlFlow<()> {
        if self.copy(guest, ready.has(&self.host)).is_err() {
            guest.abort();
            let _ = set_socket_linger(&self.host, Some(Duration::ZERO));
        } else if guest.is_open() || !self.to_host.is_empty() {
            return ControlFlow::Continue(());
        }
        ControlFlow::Break(())
    }

    fn copy(&mut self, guest: &mut Socket<'_>, is_ready: bool) -> Result<(), Errno> {
        if self.deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            return Err(Errno::TIMEDOUT);
        }
        if !self.is_accepted {
            let answer = match guest.state() {
                // The daemon sends nothing before the answer, so it has left.
                State::SynSent | State::SynReceived if self.is_daemon && is_ready && self.has_left() => {
                    return Err(Errno::CONNABORTED);
                }
                State::SynSent | State::SynReceived => return Ok(()),
                State::Closed if !guest.can_recv() => "the guest refuses the connection\n",
                _ => "\n",
            };
            (self.is_accepted, self.deadline) = (true, None);
            if self.is_daemon {
                self.to_host = answer.into();
            }
        }
        if is_ready {
            self.copy_to_guest(guest)?;
        }
        self.copy_to_host(guest)
    }

    fn has_left(&self) -> bool {
        recv(&self.host, &mut [0; 1], RecvFlags::DONTWAIT | RecvFlags::PEEK) != Err(Errno::AGAIN)
    }

    fn copy_to_guest(&mut self, guest: &mut Socket<'_>) -> Result<(), Errno> {
        while guest.can_send() {
            let read = guest.send(|room| {
                let read = recv(&self.host, room, RecvFlags::DONTWAIT).map(|(len, _)| len);
                (read.unwrap_or(0), read)
            });
            match read.unwrap_or(Err(Errno::PIPE)) {
                Ok(0) => {
                    guest.close();
                    self.deadline = Some(Instant::now() + HALF_CLOSED_MAX);
                }
                Ok(_) => {}
                Err(Errno::AGAIN) => break,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn copy_to_host(&mut self, guest: &mut Socket<'_>) -> Result<(), Errno> {
        let was_complete = self.guest_end.is_some() && self.to_host.is_empty();
        loop {
            // The stack soon forgets the data of a closed connection.
            if self.to_host.is_empty() || !guest.is_open() {
                self.read_guest(guest);
            }
            if self.to_host.is_empty() {
                break;
            }
            match send(&self.host, &self.to_host, SendFlags::DONTWAIT | SendFlags::NOSIGNAL) {
                Ok(len) => self.to_host = self.to_host.split_off(len),
                Err(Errno::AGAIN) => return Ok(()),
                Err(error) => return Err(error),
            }
            self.deadline = self.deadline.map(|_| Instant::now() + HALF_CLOSED_MAX);
        }
        match self.guest_end {
            Some(RecvError::Finished) if !was_complete => shutdown(&self.host, Shutdown::Write),
            Some(RecvError::InvalidState) => Err(Errno::CONNRESET),
            _ => Ok(()),
        }
    }

    fn read_guest(&mut self, guest: &mut Socket<'_>) {
        while self.guest_end.is_none() && (guest.can_recv() || !guest.may_recv()) {
            let read = guest.recv(|data| {
                self.to_host.extend_from_slice(data);
                (data.len(), ())
            });
            self.guest_end = read.err();
        }
    }
}
