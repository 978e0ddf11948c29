//! Three members of etcd.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use tempfile::TempDir;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::PrivatePkcs8KeyDer;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::Result;
use crate::grpc::{Call, Connection, tcp};
use crate::process::{Process, free_addresses};
use crate::system::{Attempt, MEMBERS, Operation, PAUSE, System, eventually, name, value};

/// A `PutRequest`. Without a value, it is a `RangeRequest` for one key.
#[derive(prost::Message)]
struct KeyValue {
    #[prost(string, tag = 1)]
    key: String,
    #[prost(string, tag = 2)]
    value: String,
}

#[derive(prost::Message)]
struct Status {
    #[prost(message, required, tag = 1)]
    header: Header,
    #[prost(uint64, tag = 4)]
    leader: u64,
}

#[derive(prost::Message)]
struct Header {
    #[prost(uint64, tag = 2)]
    member: u64,
    #[prost(uint64, tag = 3)]
    revision: u64,
}

pub(crate) struct Etcd {
    members: Vec<Process>,
    tls: TlsConnector,
    _folder: TempDir,
}

impl Etcd {
    pub(crate) async fn start(binary: &Path, folder: &Path) -> Result<Self> {
        let (folder, addresses) = (TempDir::new_in(folder)?, free_addresses(2 * MEMBERS)?);
        // The members run in another folder.
        let binary = &fs::canonicalize(binary).unwrap_or(binary.into());
        let (clients, peers) = addresses.split_at(MEMBERS);
        let tls = write_certificate(folder.path())?;
        let all: Vec<_> =
            peers.iter().enumerate().map(|(id, peer)| format!("m{id}=https://{peer}")).collect();
        let start = |id: usize| {
            let (client, peer, all) = (&clients[id], &peers[id], all.join(","));
            let options = format!(
                "--name m{id} --initial-cluster {all} \
                 --listen-client-urls https://{client} --advertise-client-urls https://{client} \
                 --listen-peer-urls https://{peer} --initial-advertise-peer-urls https://{peer} \
                 --client-cert-auth --cert-file cert --key-file key --trusted-ca-file cert \
                 --peer-client-cert-auth --peer-cert-file cert --peer-key-file key --peer-trusted-ca-file cert"
            );
            let mut command = Command::new(binary);
            command.args(options.split(' ')).current_dir(&folder);
            Process::start(command, client, &folder.path().join(format!("{id}.log")))
        };
        let etcd = Self { members: (0..MEMBERS).map(start).collect::<Result<_>>()?, tls, _folder: folder };
        eventually(PAUSE, async || etcd.leader().await).await?;
        Ok(etcd)
    }
}

/// Writes the certificate that all members and the client have, and trust.
fn write_certificate(folder: &Path) -> Result<TlsConnector> {
    let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    let (certificate, key) = (own.cert.der(), own.signing_key.serialize_der());
    for (file, label, der) in [("cert", "CERTIFICATE", &certificate[..]), ("key", "PRIVATE KEY", &key[..])] {
        let text = BASE64_STANDARD.encode(der);
        fs::write(folder.join(file), format!("-----BEGIN {label}-----\n{text}\n-----END {label}-----\n"))?;
    }
    let mut roots = RootCertStore::empty();
    roots.add(certificate.clone())?;
    #[expect(deprecated, reason = "the alternative takes a minute to build")]
    let mut config = ClientConfig::builder()
        .with_root_certificates(roots)
        .with_client_auth_cert(vec![certificate.clone()], PrivatePkcs8KeyDer::from(key).into())?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config).into())
}

impl System for Etcd {
    const NAME: &str = "etcd";

    fn members(&mut self) -> &mut [Process] {
        &mut self.members
    }

    async fn connect(&self, member: usize) -> Result<Connection> {
        let stream = tcp(&self.members[member].address).await?;
        Connection::open(self.tls.connect("127.0.0.1".try_into()?, stream).await?).await
    }

    async fn leader(&self) -> Result<(usize, u64)> {
        for member in 0..MEMBERS {
            let status: Status =
                self.connect(member).await?.call("/etcdserverpb.Maintenance/Status", &()).await?;
            if status.leader == status.header.member {
                return Ok((member, status.header.revision));
            }
        }
        Err("etcd has no leader".into())
    }

    fn request(operation: Operation, key: usize, attempt: Attempt) -> Call {
        let (path, value) = match operation {
            Operation::Create | Operation::Write => ("/etcdserverpb.KV/Put", value(attempt)),
            Operation::Read => ("/etcdserverpb.KV/Range", String::new()),
        };
        Call::new(path, &KeyValue { key: name(key), value })
    }
}
