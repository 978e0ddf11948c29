//! `blixard dashboard`.

use blixard_node::access::UserRole;
use blixard_proto::error::refusal;
use blixard_proto::v1::DashboardRequest;
use blixard_proto::v1::access_service_client::AccessServiceClient;
use clap::Args;
use hyper::http::uri::Authority;
use serde::Serialize;
use tonic::{Code, Status};

use super::args::ClientArgs;
use super::client::{Client, bad_answer};
use super::error::{CliError, Exit};
use super::output::{Output, Show};

#[derive(Args, Clone, Debug)]
pub(super) struct DashboardArgs {
    /// Address at which your browser reaches the member, such as that of an SSH tunnel [default: the
    /// member's own address]
    #[arg(long, env = "BLIXARD_ADDRESS", value_name = "HOST:PORT")]
    address: Option<Authority>,
    #[command(flatten)]
    pub(super) client: ClientArgs,
}

/// `dashboard`. Scripts read these fields: add new ones, but never rename or remove any.
#[derive(Serialize)]
struct Link {
    url: String,
    valid_ms: u64,
    /// The SHA-256 of the certificate.
    fingerprint: String,
    name: String,
    role: String,
}

impl Show for Link {
    fn table(&self, _: Output) -> String {
        format!("{}\n", self.url)
    }
}

pub(super) async fn run(args: &DashboardArgs, mut client: Client, output: Output) -> Exit {
    let link = match link(args, &mut client).await {
        Ok(link) => link,
        Err(error) => {
            output.fail(&error, None);
            return error.exit();
        }
    };
    output.show(&link);
    if output.is_table() {
        let Link { name, role, fingerprint, valid_ms, .. } = link;
        output.progress(&format!(
            "The link works once, within {} minutes. It signs you in as {name} ({role}).\n\
             If your browser warns about the certificate, compare its SHA-256 fingerprint:\n  {fingerprint}",
            valid_ms / 60_000
        ));
    }
    Exit::Ok
}

async fn link(args: &DashboardArgs, client: &mut Client) -> Result<Link, CliError> {
    let ask = |channel| async move {
        AccessServiceClient::new(channel).dashboard(DashboardRequest {}).await.map_err(explain_older_member)
    };
    let answer = client.call(ask).await?;
    let role = UserRole::try_from(answer.role()).map_err(bad_answer)?.to_string();
    let address = args.address.as_ref().map_or(answer.address.as_str(), Authority::as_str);
    // Browsers send a fragment neither to servers nor in referrers.
    let url = format!("https://{address}/#login={}", answer.token);
    Ok(Link { url, valid_ms: answer.valid_ms, fingerprint: answer.fingerprint, name: answer.name, role })
}

fn explain_older_member(status: Status) -> Status {
    if status.code() != Code::Unimplemented {
        return status;
    }
    let message = "the version of this member has no dashboard. Upgrade it, or choose another --server.";
    refusal(Code::FailedPrecondition, "BLX-WEB-001", message.into())
}
