//! `blixard cluster backup`

use std::path::Path;
use std::time::{Duration, Instant};

use blixard_node::recovery::read_backup;
use blixard_node::secrets::{Keyring, Reader};
use blixard_proto::v1::BackupRequest;
use blixard_proto::v1::cluster_service_client::ClusterServiceClient;
use bytes::Bytes;

use super::backup_file::BackupFile;
use super::client::Client;
use super::error::CliError;
use super::output::Output;
use super::view::SavedState;

/// The time between two reports of progress.
const REPORT_EVERY: Duration = Duration::from_secs(1);

/// Gets a backup and writes it to `path`, or to standard output. Returns None in the second case.
pub(super) async fn run(
    client: &mut Client,
    output: Output,
    path: &Path,
) -> Result<Option<SavedState>, CliError> {
    let file = download(client, output).await?;
    let saved = read_backup(&file);
    let saved = saved.map_err(|error| CliError::BadAnswer { reason: error.to_string() })?;
    if let Some(warning) = secrets_warning(&saved.state.keyring) {
        output.progress(warning);
    }
    let mut target = BackupFile::create(path)?;
    target.write(&file)?;
    Ok(target.finish()?.map(|path| SavedState::new(&saved, Some(path))))
}

/// The leader shares the key for secrets only after it has acknowledged a new recovery key.
fn secrets_warning(keyring: &Keyring) -> Option<&'static str> {
    let opens = |key| keyring.copies.iter().any(|copy| copy.reader == Reader { node: Reader::RECOVERY, key });
    match keyring.recovery {
        _ if keyring.newest == 0 => None,
        Some(key) if opens(key) => None,
        Some(_) => Some(
            "warning: the newest recovery key does not open this backup. Repeat the backup in a few seconds.",
        ),
        None => Some(
            "warning: no recovery key opens the secrets in this backup. \
             Run \"blixard cluster recovery-key FILE\", and repeat the backup.",
        ),
    }
}

async fn download(client: &mut Client, output: Output) -> Result<Bytes, CliError> {
    let cluster = client.status(false).await?;
    // Other members may have no copy of the state.
    let leader = cluster.members.iter().find(|member| Some(member.node) == cluster.leader);
    leader.into_iter().for_each(|leader| client.use_server(leader.address.clone()));
    let mut stream = client
        .call(|channel| async move { ClusterServiceClient::new(channel).backup(BackupRequest {}).await })
        .await?;
    let (mut file, mut reported) = (Vec::new(), Instant::now());
    loop {
        match stream.message().await {
            Ok(Some(chunk)) => {
                file.extend_from_slice(&chunk.data);
                if reported.elapsed() >= REPORT_EVERY {
                    reported = Instant::now();
                    output.progress(&format!("{} of {} MiB", file.len() >> 20, chunk.len >> 20));
                }
            }
            Ok(None) => return Ok(file.into()),
            Err(status) => {
                let reason = client.stream_broke(&status)?;
                return Err(CliError::Unreachable { servers: Vec::new(), reason });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use blixard_node::key::Key;
    use blixard_node::secrets::{KeyCopy, Sealed};

    use super::*;

    #[test]
    fn warns_unless_the_newest_recovery_key_opens_the_secrets() {
        let (old, new) = (Key([1; 32]), Key([2; 32]));
        let reader = Reader { node: Reader::RECOVERY, key: old };
        let warning = |recovery| {
            let copies = vec![KeyCopy { reader, by: old, sealed: Sealed::default() }];
            secrets_warning(&Keyring { newest: 1, copies, earlier: Vec::new(), recovery })
        };
        assert_eq!(secrets_warning(&Keyring::default()), None);
        assert_eq!(warning(Some(old)), None);
        assert!(warning(Some(new)).unwrap().contains("in a few seconds"));
        assert!(warning(None).unwrap().contains("recovery-key FILE"));
    }
}
