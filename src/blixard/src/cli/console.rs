//! `blixard vm console`.

use std::io::{self, IsTerminal, Read};
use std::os::fd::AsFd;
use std::pin::pin;
use std::thread;
use std::time::Duration;

use blixard_proto::v1::guest_service_client::GuestServiceClient;
use blixard_proto::v1::{ConsoleInput, ConsoleOpen, ConsoleOutput};
use rustix::termios::{OptionalActions, OutputModes, Termios, tcgetattr, tcsetattr};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status, Streaming};

use super::args::{Console, Escape};
use super::client::Client;
use super::error::CliError;
use super::output::Output;
use super::stdout::print;
use super::vm::check_name;

/// The size of the buffer for input.
const READ_MAX: usize = 4 << 10;

/// The length of the queue between standard input and the connection.
const CHUNKS_MAX: usize = 16;

/// How long the last input may take to reach the guest.
const FLUSH_MAX: Duration = Duration::from_secs(1);

/// Why a session ended without an error.
enum End {
    Detached,
    /// The VM closed its console.
    Closed,
    /// Standard input has ended, and the guest is silent.
    Silent,
    /// Standard output is closed.
    OutputClosed,
    Signal,
}

pub(super) async fn run(args: &Console, client: &mut Client, output: Output) -> Result<(), CliError> {
    let name = check_name(args.vm.get().unwrap_or_default())?.to_string();
    let (sender, stream) = open(client, &name, args.stale).await?;
    let is_terminal = io::stdin().is_terminal();
    let escape = if is_terminal { args.escape } else { Escape(None) };
    let raw_mode = is_terminal.then(RawMode::enter).transpose();
    let raw_mode = raw_mode.map_err(|error| CliError::Usage(format!("cannot use the terminal: {error}")))?;
    if is_terminal {
        let how = match escape {
            Escape(Some(_)) => format!("{escape} detaches"),
            Escape(None) => "no key detaches; to detach, kill this command".into(),
        };
        output.progress(&format!("attached to {name}; {how}\r"));
    }
    client.restart_timeout();
    let session =
        Session { sender: Some(sender), stream, escape, linger: args.linger, linger_max: client.time_left() };
    let ended = session.run().await;
    drop(raw_mode);
    match ended {
        Ok(End::Detached) => output.progress(&format!("\ndetached from {name}; the VM still runs")),
        Ok(End::Closed) => output.progress(&format!("\nthe console of {name} was closed: the VM has ended")),
        Ok(End::Silent | End::OutputClosed | End::Signal) => {}
        Err(status) => {
            let reason = client.stream_broke(&status)?;
            let reason = format!("lost the connection to the console of {name}: {reason}");
            return Err(CliError::Unreachable { servers: Vec::new(), reason });
        }
    }
    Ok(())
}

async fn open(
    client: &mut Client,
    name: &str,
    stale: bool,
) -> Result<(mpsc::Sender<ConsoleInput>, Streaming<ConsoleOutput>), CliError> {
    client
        .call(|channel| {
            let open = ConsoleOpen { name: name.to_owned(), stale, vm: None };
            async move {
                let (sender, receiver) = mpsc::channel(CHUNKS_MAX);
                // Cannot fail: the channel is empty.
                let _ = sender.try_send(ConsoleInput { open: Some(open), ..ConsoleInput::default() });
                let answer = GuestServiceClient::new(channel).console(ReceiverStream::new(receiver)).await?;
                Ok(Response::new((sender, answer.into_inner())))
            }
        })
        .await
}

struct Session {
    /// None once standard input has ended.
    sender: Option<mpsc::Sender<ConsoleInput>>,
    stream: Streaming<ConsoleOutput>,
    escape: Escape,
    linger: Duration,
    /// The longest wait for a guest that is never silent.
    linger_max: Duration,
}

impl Session {
    async fn run(mut self) -> Result<End, Status> {
        let mut input = read_input();
        let mut signalled = pin!(signalled()?);
        let mut last_output = Instant::now();
        let mut input_ended = last_output;
        loop {
            tokio::select! {
                biased;
                () = &mut signalled => return Ok(End::Signal),
                () = sleep_until((last_output + self.linger).min(input_ended + self.linger_max)),
                    if self.sender.is_none() =>
                {
                    return Ok(End::Silent);
                }
                output = self.stream.message() => match output? {
                    Some(ConsoleOutput { data }) => {
                        last_output = Instant::now();
                        if !print(&data) {
                            return Ok(End::OutputClosed);
                        }
                    }
                    None => return Ok(End::Closed),
                },
                data = input.recv(), if self.sender.is_some() => match data {
                    Some(data) => {
                        if !self.send(&data).await {
                            self.flush().await;
                            return Ok(End::Detached);
                        }
                    }
                    None => {
                        self.sender = None;
                        last_output = Instant::now();
                        input_ended = last_output;
                    }
                },
            }
        }
    }

    /// Sends input up to the escape key. Returns false if the input contains that key.
    async fn send(&mut self, input: &[u8]) -> bool {
        let until = self.escape.0.and_then(|key| input.iter().position(|byte| *byte == key));
        let data = input[..until.unwrap_or(input.len())].to_vec().into();
        if let Some(sender) = &self.sender {
            // If the stream has ended, the receiving side reports why.
            let _ = sender.send(ConsoleInput { open: None, data, end: until.is_some() }).await;
        }
        until.is_none()
    }

    /// Waits until the guest has received all input. The host then ends the stream.
    async fn flush(&mut self) {
        let _ = timeout(FLUSH_MAX, async {
            while let Ok(Some(ConsoleOutput { data })) = self.stream.message().await {
                print(&data);
            }
        })
        .await;
    }
}

/// Reads standard input on a separate thread, because nothing can interrupt a blocked read. The
/// thread ends with the process.
fn read_input() -> mpsc::Receiver<Vec<u8>> {
    let (sender, receiver) = mpsc::channel(CHUNKS_MAX);
    thread::spawn(move || {
        let mut buffer = [0; READ_MAX];
        loop {
            match io::stdin().lock().read(&mut buffer) {
                Ok(0) => return,
                Ok(count) if sender.blocking_send(buffer[..count].to_vec()).is_err() => return,
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => return,
            }
        }
    });
    receiver
}

/// Ready at a signal that would end the process while the terminal is in raw mode.
pub(super) fn signalled() -> io::Result<impl Future<Output = ()>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
}

/// A terminal in raw mode, which passes on every key. Dropping it restores the old mode.
struct RawMode(Termios);

impl RawMode {
    fn enter() -> io::Result<Self> {
        let before = tcgetattr(io::stdin().as_fd())?;
        let mut raw = before.clone();
        raw.make_raw();
        // VMs of the process backend end lines without a carriage return. Guests that send one are
        // not affected.
        raw.output_modes |= OutputModes::OPOST | OutputModes::ONLCR;
        tcsetattr(io::stdin().as_fd(), OptionalActions::Drain, &raw)?;
        Ok(Self(before))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        let _ = tcsetattr(io::stdin().as_fd(), OptionalActions::Drain, &self.0);
    }
}
