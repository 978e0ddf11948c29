//! The `Exec` call: runs a command through the QEMU guest agent.

use std::io;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use blixard_proto::convert::BadMessage;
use blixard_proto::error::{bad_message, failure, refusal};
use blixard_proto::v1::guest_service_client::GuestServiceClient;
use blixard_proto::v1::{ExecRequest, ExecResponse};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use super::forwarded_error;
use super::inside::{self, LocalGuest, Place, lacks};
use crate::api::{Api, vm_name};

/// Limit of a command together with its input, in bytes.
pub(crate) const EXEC_LEN_MAX: usize = 512 << 10;

/// How long the agent may take for one answer.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// How long it may give no status. It gives none while a snapshot has frozen the guest.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// The shortest and the longest time between two questions for the status.
const POLL_MIN: Duration = Duration::from_millis(20);
const POLL_MAX: Duration = Duration::from_secs(1);

pub(super) async fn run(api: &Api, request: ExecRequest) -> Result<ExecResponse, Status> {
    let _permit = api.guests.permit()?;
    let name = vm_name(&request.name)?;
    if request.command.is_empty() || request.command.iter().any(|word| word.contains('\0')) {
        return Err(bad_message(&BadMessage::new("command", "is empty or contains a NUL byte")));
    }
    if request.command.iter().map(|word| word.len() + 1).sum::<usize>() + request.input.len() > EXEC_LEN_MAX {
        let reason = format!("the guest agent takes {EXEC_LEN_MAX} bytes at most: use SSH for more");
        return Err(bad_message(&BadMessage::new("input", reason)));
    }
    let local = match inside::find(api, &name, request.forwarded.clone()).await? {
        Place::Here(local) => local,
        Place::There(host, forwarded) => {
            let mut client = GuestServiceClient::new(api.connect_to_host(host, &name).await?);
            let answer = client.exec(ExecRequest { forwarded: Some(forwarded), ..request }).await;
            return Ok(answer.map_err(|status| forwarded_error(status, &name, host))?.into_inner());
        }
    };
    if !local.spec.guest_agent {
        return Err(lacks(format!(
            "VM \"{name}\" has no guest agent: add guest_agent = true to its VM file."
        )));
    }
    let pid = start(&local, &request).await.map_err(|error| {
        let fix = match error.kind() {
            io::ErrorKind::NotConnected => " Install and start qemu-guest-agent in the guest.",
            _ => "",
        };
        let message = format!("cannot run the command in VM \"{name}\": {error}.{fix}");
        refusal(Code::FailedPrecondition, "BLX-GUEST-003", message)
    })?;
    tracing::info!(%name, caller = local.caller, "started a command through the guest agent");
    wait(&local, pid).await.map_err(|error| {
        let message = format!(
            "the command has started in VM \"{name}\", but its result is unknown: {error}. Check its effect \
             before you repeat it."
        );
        failure(Code::FailedPrecondition, "BLX-GUEST-004", message)
    })
}

async fn start(local: &LocalGuest, request: &ExecRequest) -> io::Result<i64> {
    // Unlike the agent's own option, `env` keeps the other variables. It also ends with 127 for a missing program.
    let env = local.spec.env.iter().map(|(name, value)| format!("{name}={value}"));
    let words: Vec<String> = ["--".into()].into_iter().chain(env).chain(request.command.clone()).collect();
    let mut arguments = json!({ "path": "env", "arg": words, "capture-output": true });
    if !request.input.is_empty() {
        arguments["input-data"] = STANDARD.encode(&request.input).into();
    }
    local.access.ask_agent("guest-exec", arguments, ANSWER_MAX).await?["pid"].as_i64().ok_or_else(invalid)
}

async fn wait(local: &LocalGuest, pid: i64) -> io::Result<ExecResponse> {
    let began = Instant::now();
    let mut answered_at = began;
    loop {
        sleep((began.elapsed() / 4).clamp(POLL_MIN, POLL_MAX)).await;
        match local.access.ask_agent("guest-exec-status", json!({ "pid": pid }), ANSWER_MAX).await {
            Ok(status) if status["exited"] == true => return result(&status).ok_or_else(invalid),
            Ok(_) => answered_at = Instant::now(),
            Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
                return Err(io::Error::other("its output exceeds the 750 KiB that the guest agent may send"));
            }
            Err(error) if answered_at.elapsed() >= SILENCE_MAX => return Err(error),
            Err(_) => {}
        }
    }
}

fn result(status: &Value) -> Option<ExecResponse> {
    let data = |key: &str| STANDARD.decode(status[key].as_str().unwrap_or_default()).ok();
    let code = status["exitcode"].as_u64().or_else(|| status["signal"].as_u64()?.checked_add(128))?;
    let exit_status = u8::try_from(code).unwrap_or(u8::MAX).into();
    Some(ExecResponse { exit_status, output: data("out-data")?, errors: data("err-data")? })
}

fn invalid() -> io::Error {
    io::Error::other("the answer of the guest agent is invalid")
}
