//! `blixard vm logs`.

use blixard_proto::v1::LogsRequest;
use blixard_proto::v1::guest_service_client::GuestServiceClient;

use super::args::Logs;
use super::client::Client;
use super::error::CliError;
use super::output::Output;
use super::stdout::print;
use super::vm::check_name;

pub(super) async fn run(args: &Logs, client: &mut Client, output: Output) -> Result<(), CliError> {
    let name = check_name(args.vm.get().unwrap_or_default())?.to_string();
    let mut request = LogsRequest {
        name: name.clone(),
        lines: args.lines,
        follow: args.follow,
        previous: args.previous,
        stale: args.stale,
        ..LogsRequest::default()
    };
    loop {
        let mut stream = client
            .call(|channel| {
                let request = request.clone();
                async move { GuestServiceClient::new(channel).logs(request).await }
            })
            .await?;
        let status = loop {
            match stream.message().await {
                Ok(Some(chunk)) => {
                    // The connection works, so the next one may take the full time again.
                    client.restart_timeout();
                    if !chunk.notice.is_empty() {
                        output.progress(&format!("{name}: {}", chunk.notice));
                    }
                    if !chunk.place.is_empty() {
                        request.after = chunk.place;
                    }
                    if !print(&chunk.data) {
                        return Ok(());
                    }
                }
                Ok(None) => return Ok(()),
                Err(status) => break status,
            }
        };
        let reason = client.stream_broke(&status)?;
        output.progress(&format!("lost the connection ({reason}); connecting again"));
    }
}
