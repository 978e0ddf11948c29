//! Health checks: how a host finds out whether a guest does its work.

use std::fmt;
use std::ops::RangeInclusive;

use crate::time::Duration;

/// The health check of a VM.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct HealthCheck {
    /// The text of a [`Check`].
    pub check: String,
    /// How long the check may fail after a start.
    pub boot_timeout: Duration,
    /// How long it may fail once it has passed.
    pub unhealthy_after: Duration,
}

/// The thing that a healthy guest answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check<'a> {
    /// `ssh`: an SSH server greets on port 22.
    Ssh,
    /// `agent`: the QEMU guest agent answers.
    Agent,
    /// `tcp:PORT`: the port accepts a connection.
    Tcp(u16),
    /// `http://HOST:PORT/PATH`: the answer has a status below 400. The request always goes to the guest,
    /// and `host` only into its header.
    Http { host: &'a str, port: u16, path: &'a str },
}

/// The health of a running VM.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Health {
    Healthy,
    Unhealthy,
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Healthy => "healthy",
            Self::Unhealthy => "unhealthy",
        })
    }
}

impl HealthCheck {
    /// The longest `check`, in bytes.
    pub const LEN_MAX: usize = 512;
    /// The limits of both times.
    pub const TIMES: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(86_400);

    /// A check with the default times.
    pub fn new(check: impl Into<String>) -> Self {
        let (boot_timeout, unhealthy_after) = (Duration::from_secs(600), Duration::from_secs(30));
        Self { check: check.into(), boot_timeout, unhealthy_after }
    }

    /// The parts of `check`. None if it is invalid.
    #[must_use]
    pub fn parse(&self) -> Option<Check<'_>> {
        let port = |text: &str| text.parse().ok().filter(|port| *port != 0);
        match self.check.split_once(':') {
            _ if !self.check.bytes().all(|byte| byte.is_ascii_graphic()) => None,
            None if self.check == "ssh" => Some(Check::Ssh),
            None if self.check == "agent" => Some(Check::Agent),
            Some(("tcp", number)) => port(number).map(Check::Tcp),
            Some(("http", rest)) => {
                let rest = rest.strip_prefix("//")?;
                let (server, path) = rest.find('/').map_or((rest, "/"), |at| rest.split_at(at));
                let (host, number) = server.split_once(':').unwrap_or((server, "80"));
                Some(Check::Http {
                    host: if host.is_empty() { "localhost" } else { host },
                    port: port(number)?,
                    path,
                })
            }
            _ => None,
        }
    }

    pub(super) fn validate(&self) -> Result<(), String> {
        let Self { check, boot_timeout, unhealthy_after } = self;
        if check.len() > Self::LEN_MAX {
            return Err(format!("wait has {} bytes: at most {}", check.len(), Self::LEN_MAX));
        }
        if self.parse().is_none() {
            return Err(format!(
                "invalid wait {check:?}: use \"ssh\", \"agent\", \"tcp:80\" or \"http://:80/path\""
            ));
        }
        let times = [("boot_timeout", boot_timeout), ("unhealthy_after", unhealthy_after)];
        match times.into_iter().find(|(_, time)| !Self::TIMES.contains(time)) {
            Some((key, time)) => Err(format!("{key} is {time}: use 1 second to 24 hours")),
            None => Ok(()),
        }
    }
}
