//! A client of QEMU and of its guest agent. Both speak JSON in lines.

use std::io::{self, BufRead as _, BufReader, IoSlice, Write as _};
use std::mem::MaybeUninit;
use std::os::fd::BorrowedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, SocketType, sendmsg};
use serde_json::{Value, json};

use crate::supervise::unix_socket;

/// The longest line, in bytes. A guest can send anything in the name of its agent.
const LINE_LEN_MAX: usize = 1 << 20;

#[derive(Debug)]
pub(in crate::hypervisor) struct JsonSocket {
    stream: BufReader<UnixStream>,
    /// The most values in a line. Each takes a hundred times its text in memory.
    values_max: usize,
}

impl JsonSocket {
    pub(in crate::hypervisor) fn connect(path: &Path, values_max: usize) -> io::Result<Self> {
        let stream = UnixStream::from(unix_socket::connect(path, SocketType::STREAM)?);
        stream.set_nonblocking(false)?;
        Ok(Self { stream: BufReader::new(stream), values_max })
    }

    pub(in crate::hypervisor) fn ask(
        &mut self,
        command: &str,
        arguments: &Value,
        time: Duration,
    ) -> io::Result<Value> {
        let until = Instant::now() + time;
        self.send(format!("{}\n", json!({ "execute": command, "arguments": arguments })).as_bytes(), time)?;
        self.answer(until)
    }

    pub(in crate::hypervisor) fn send(&mut self, line: &[u8], time: Duration) -> io::Result<()> {
        self.stream.get_ref().set_write_timeout(Some(time))?;
        self.stream.get_mut().write_all(line)
    }

    /// Gives QEMU an open file, which later commands can name.
    pub(in crate::hypervisor) fn give(
        &mut self,
        name: &str,
        file: BorrowedFd<'_>,
        time: Duration,
    ) -> io::Result<()> {
        let line = format!("{}\n", json!({ "execute": "getfd", "arguments": { "fdname": name } }));
        let files = [file];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&files));
        // The line is short, and so sent as a whole.
        sendmsg(self.stream.get_ref(), &[IoSlice::new(line.as_bytes())], &mut control, SendFlags::NOSIGNAL)?;
        self.answer(Instant::now() + time).map(drop)
    }

    /// The next answer. Skips events.
    pub(in crate::hypervisor) fn answer(&mut self, until: Instant) -> io::Result<Value> {
        loop {
            let line = self.read_to(b'\n', until)?;
            if line.iter().filter(|byte| b"{[,".contains(byte)).count() > self.values_max {
                return Err(io::ErrorKind::InvalidData.into());
            }
            let mut line: Value = serde_json::from_slice(&line)?;
            if let Some(value) = line.get_mut("return") {
                return Ok(value.take());
            }
            if let Some(error) = line.get("error") {
                return Err(io::Error::other(error["desc"].as_str().unwrap_or("unknown error").to_owned()));
            }
        }
    }

    /// Drops everything up to this byte, such as the rest of a line that was too long.
    pub(in crate::hypervisor) fn skip_to(&mut self, end: u8, until: Instant) -> io::Result<()> {
        loop {
            match self.read_to(end, until) {
                Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {}
                read => return read.map(drop),
            }
        }
    }

    /// Reads up to this byte.
    fn read_to(&mut self, end: u8, until: Instant) -> io::Result<Vec<u8>> {
        let mut read = Vec::new();
        while read.last() != Some(&end) {
            let left = until.saturating_duration_since(Instant::now());
            if read.len() > LINE_LEN_MAX {
                return Err(io::ErrorKind::FileTooLarge.into());
            }
            if left.is_zero() {
                return Err(io::ErrorKind::TimedOut.into());
            }
            self.stream.get_ref().set_read_timeout(Some(left))?;
            let part = self.stream.fill_buf()?;
            if part.is_empty() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let len = part.iter().position(|byte| *byte == end).map_or(part.len(), |at| at + 1);
            read.extend_from_slice(&part[..len]);
            self.stream.consume(len);
        }
        Ok(read)
    }
}
