//! The options of `blixard node` for images.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;

use crate::hypervisor::image_store::sources::catalogue::Catalogue;
use crate::hypervisor::image_store::{LIMIT, Store};
use crate::hypervisor::volumes::Size;

#[derive(Debug, Args)]
pub(super) struct ImageStoreArgs {
    /// Space for images on this host; unused ones are removed to stay below it
    #[arg(
        long,
        env = "BLIXARD_IMAGE_STORE_LIMIT",
        value_name = "SIZE",
        default_value_t = LIMIT,
        value_parser = |text: &str| Size::try_from(text.to_owned())
    )]
    image_store_limit: Size,
    /// File with further images, mirrors and registry logins [default: /etc/blixard/catalogue.toml]
    #[arg(long, env = "BLIXARD_IMAGE_CATALOGUE", value_name = "FILE")]
    image_catalogue: Option<PathBuf>,
}

impl ImageStoreArgs {
    /// The store. With a wrong catalogue, the daemon still runs its VMs.
    pub(super) fn open(&self, data_dir: &Path, state_dir: &Path) -> Arc<Store> {
        if let Err(error) = Catalogue::load(self.image_catalogue.as_deref()) {
            tracing::error!(%error, "this node cannot download images");
        }
        Arc::new(Store::new(data_dir, state_dir, self.image_store_limit, self.image_catalogue.clone()))
    }
}
