//! The options of `blixard node` for browsers.

use std::path::{Path, PathBuf};

use clap::Args;

use crate::net::Certificate;

#[derive(Debug, Args)]
pub(super) struct DashboardOptions {
    /// PEM file with the certificate chain for browsers [default: a self-signed certificate]
    #[arg(long, env = "BLIXARD_DASHBOARD_CERT", value_name = "FILE")]
    dashboard_cert: Option<PathBuf>,
    /// PEM file with the private key for --dashboard-cert [default: the same file]
    #[arg(long, env = "BLIXARD_DASHBOARD_KEY", value_name = "FILE", requires = "dashboard_cert")]
    dashboard_key: Option<PathBuf>,
    /// Refuse browsers
    #[arg(long, env = "BLIXARD_NO_DASHBOARD")]
    no_dashboard: bool,
}

impl DashboardOptions {
    /// The certificate for browsers, if there is one. Without it, the daemon still runs its VMs.
    pub(super) fn certificate(&self, data_dir: &Path, address: &str) -> Option<Certificate> {
        let certificate = match &self.dashboard_cert {
            _ if self.no_dashboard => return None,
            Some(chain) => Certificate::read(chain, self.dashboard_key.as_ref().unwrap_or(chain)),
            None => Certificate::open(data_dir, address),
        };
        certificate.inspect_err(|error| tracing::error!(%error, "this node offers no dashboard")).ok()
    }
}
