//! `blixard image`

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use blixard_proto::v1::image_service_client::ImageServiceClient;
use blixard_proto::v1::{
    DeleteImageRequest, ListImagesRequest, ListImagesResponse, PublishImageRequest, PullImageRequest,
};
use clap::{Args, Subcommand};

use super::args::ClientArgs;
use super::client::Client;
use super::error::{CliError, Exit};
use super::image_transfer::{LocalImage, Meter, follow, pull};
use super::image_view::{Deleted, ImageList, Pulled, is_public};
use super::output::Output;
use crate::hypervisor::image_store::{COPIES, ImageError, Part, Reference};
use crate::hypervisor::qemu::ROOT_DISK;

/// The longest list that is read, in bytes.
const LIST_LEN_MAX: usize = 128 << 20;

/// Arguments of `blixard image`.
#[derive(Args, Clone, Debug)]
pub(super) struct ImageArgs {
    #[command(flatten)]
    pub(super) client: ClientArgs,
    #[command(subcommand)]
    command: ImageCommand,
}

#[derive(Clone, Debug, Subcommand)]
enum ImageCommand {
    /// Show the stored images
    #[command(visible_alias = "ls")]
    List {
        /// Also show the images that can be pulled by name
        #[arg(long, env = "BLIXARD_CATALOGUE", alias = "catalog")]
        catalogue: bool,
    },
    /// Download the current version of an image, or copy a stored image to more hosts
    Pull {
        /// A name such as debian/13, https://URL#sha256=HEX, or docker:NAME:TAG
        #[arg(value_name = "IMAGE")]
        image: String,
        #[command(flatten)]
        copies: Copies,
    },
    /// Store files of this machine as an image
    Import(Import),
    /// Store the disk of a stopped VM as an image
    Publish {
        /// Name of the VM
        #[arg(value_name = "VM")]
        vm: String,
        /// Name of the image [default: that of the VM]
        #[arg(value_name = "IMAGE", value_parser = image_name)]
        name: Option<String>,
        /// Volume to publish
        #[arg(long, env = "BLIXARD_VOLUME", default_value = ROOT_DISK)]
        volume: String,
        #[command(flatten)]
        copies: Copies,
    },
    /// Remove images that no VM uses from all hosts
    #[command(visible_alias = "rm")]
    Delete {
        /// Names, or the first digits of digests
        #[arg(value_name = "IMAGE", required = true)]
        images: Vec<String>,
    },
}

#[derive(Args, Clone, Debug)]
struct Import {
    /// A qcow2 or raw disk (also .gz, .xz or .zst), a kernel, or a folder with vmlinuz, initrd, disk.* and cmdline
    file: PathBuf,
    /// Name of the image [default: that of the file, without its endings]
    #[arg(value_name = "IMAGE", value_parser = image_name)]
    name: Option<String>,
    /// Kernel that boots the disk
    #[arg(long, env = "BLIXARD_KERNEL", value_name = "FILE")]
    kernel: Option<PathBuf>,
    /// Initial RAM disk of the kernel
    #[arg(long, env = "BLIXARD_INITRD", value_name = "FILE")]
    initrd: Option<PathBuf>,
    /// Parameters of the kernel
    #[arg(long, env = "BLIXARD_CMDLINE", value_name = "TEXT")]
    cmdline: Option<String>,
    #[command(flatten)]
    copies: Copies,
}

#[derive(Args, Clone, Copy, Debug)]
struct Copies {
    /// Number of hosts that get the image now, or "all"; others fetch it when they need it
    #[arg(long, env = "BLIXARD_COPIES", value_name = "N", default_value_t = COPIES, value_parser = copies)]
    copies: u32,
}

impl Copies {
    fn request(self, reference: &str, name: Option<&String>) -> PullImageRequest {
        let (reference, names) = (reference.into(), name.into_iter().cloned().collect());
        PullImageRequest { reference, names, copies: self.copies, refresh: true, local: false }
    }
}

fn copies(text: &str) -> Result<u32, &'static str> {
    let count = if text == "all" { Some(u32::MAX) } else { text.parse().ok() };
    count.filter(|count| *count > 0).ok_or("write a number from 1 on, or \"all\"")
}

fn image_name(text: &str) -> Result<String, String> {
    Reference::check_name(text).map(|()| text.into())
}

pub(super) async fn run(args: &ImageArgs, mut client: Client, output: Output) -> Exit {
    let client = &mut client;
    let pulled = match &args.command {
        ImageCommand::List { catalogue } => return exit(output, show_list(client, output, *catalogue).await),
        ImageCommand::Delete { images } => return delete(client, output, images).await,
        ImageCommand::Pull { image, copies } => pull(client, output, image, &copies.request(image, None))
            .await
            .and_then(|done| Pulled::new(done, None)),
        ImageCommand::Import(args) => import(client, output, args).await,
        ImageCommand::Publish { vm, name, volume, copies } => {
            let request = PublishImageRequest { vm: vm.clone(), disk: volume.clone(), node: None };
            publish(client, output, &request, name.as_ref().unwrap_or(vm), *copies).await
        }
    };
    exit(output, pulled.map(|pulled| output.show(&pulled)))
}

fn exit(output: Output, result: Result<(), CliError>) -> Exit {
    result.inspect_err(|error| output.fail(error, None)).map_or_else(|error| error.exit(), |()| Exit::Ok)
}

pub(super) async fn list(
    client: &mut Client,
    request: ListImagesRequest,
) -> Result<ListImagesResponse, CliError> {
    let service = |channel| ImageServiceClient::new(channel).max_decoding_message_size(LIST_LEN_MAX);
    client.call(|channel| async move { service(channel).list(request).await }).await
}

/// The names of the stored images and of those in the catalogue.
pub(super) async fn names(client: &mut Client) -> Result<Vec<String>, CliError> {
    let all =
        list(client, ListImagesRequest { with_catalogue: true, ..ListImagesRequest::default() }).await?;
    let stored =
        all.images.into_iter().flat_map(|image| image.names.into_keys()).filter(|name| is_public(name));
    let offered =
        all.catalogue.into_iter().filter(|entry| entry.unavailable.is_empty()).map(|entry| entry.name);
    Ok(stored.chain(offered).collect::<BTreeSet<_>>().into_iter().collect())
}

async fn show_list(client: &mut Client, output: Output, with_catalogue: bool) -> Result<(), CliError> {
    let all = list(client, ListImagesRequest { local: false, with_uses: true, with_catalogue }).await?;
    for host in &all.silent {
        output.progress(&format!("warning: node {host} does not answer, so its images are not listed"));
    }
    output.show(&ImageList::new(all)?);
    Ok(())
}

async fn import(client: &mut Client, output: Output, args: &Import) -> Result<Pulled, CliError> {
    let mut files = LocalImage::at(&args.file)?;
    files.parts.extend(args.kernel.clone().map(|path| (Part::Kernel, path)));
    files.parts.extend(args.initrd.clone().map(|path| (Part::Initrd, path)));
    files.cmdline = args.cmdline.clone().unwrap_or(files.cmdline);
    let name = args.name.clone().map_or_else(|| name_of(&args.file), Ok).map_err(ImageError::Invalid)?;
    Pulled::new(files.import(client, output, args.copies.request("", Some(&name))).await?, Some(&name))
}

fn name_of(file: &Path) -> Result<String, String> {
    let file = file.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
    let mut stems = std::iter::successors(Some(&*file), |name| Some(name.rsplit_once('.')?.0));
    stems
        .find_map(|name| image_name(name).ok())
        .ok_or_else(|| format!("{file:?} is no name of an image: add a name after the file"))
}

async fn publish(
    client: &mut Client,
    output: Output,
    request: &PublishImageRequest,
    name: &String,
    copies: Copies,
) -> Result<Pulled, CliError> {
    let reports = client
        .call(|channel| async move { ImageServiceClient::new(channel).publish(request.clone()).await })
        .await?;
    output.progress(&format!("{name}: reading the disk of {}", request.vm));
    let stored = follow(client, Meter::new(output, name), reports, drop).await?;
    Pulled::new(pull(client, output, name, &copies.request(&stored.reference, Some(name))).await?, Some(name))
}

async fn delete(client: &mut Client, output: Output, images: &[String]) -> Exit {
    let (mut deleted, mut worst) = (Vec::new(), Exit::Ok);
    for image in images {
        let request = &DeleteImageRequest { image: image.clone(), local: false };
        let answer = client
            .call(|channel| async move { ImageServiceClient::new(channel).delete(request.clone()).await })
            .await;
        for host in answer.iter().flat_map(|answer| &answer.silent) {
            output.progress(&format!("warning: node {host} does not answer, and may still have {image}"));
        }
        let result = answer.map(|answer| {
            deleted.push(Deleted { name: image.clone(), digest: answer.digest, kept: answer.kept });
        });
        worst = worst.max(exit(output, result));
    }
    output.show_each(&deleted);
    worst
}
