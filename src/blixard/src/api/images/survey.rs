//! The images and names in the stores of all hosts.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use blixard_node::ids::NodeId;
use blixard_node::request::Consistency;
use blixard_proto::v1::image_service_client::ImageServiceClient;
use blixard_proto::v1::{ImageName, LabelImageRequest, ListImagesRequest, StoredImage};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::transport::Channel;

use super::digest;
use crate::api::Api;
use crate::hypervisor::image_store::{ImageError, Name, Reference, Result};
use crate::net::{Tls, connect_for_copy};

/// The number of hosts that are asked at once.
const HOSTS_AT_ONCE: usize = 64;

/// How long a host may take to list its images.
const LIST_MAX: Duration = Duration::from_secs(4);

/// How long a host may take to name or remove an image.
pub(super) const CHANGE_MAX: Duration = Duration::from_secs(30);

/// The longest answer of a host, in bytes.
const ANSWER_LEN_MAX: usize = 16 << 20;

#[derive(Debug, Default)]
pub(super) struct Survey {
    /// The images by digest. Each name is on one of them only.
    pub(super) images: BTreeMap<String, StoredImage>,
    pub(super) reached: Vec<u64>,
    pub(super) silent: Vec<u64>,
    /// The hosts that know each name, for whatever image.
    knowing: BTreeMap<String, Vec<u64>>,
}

impl Survey {
    pub(super) fn add(&mut self, host: u64, mut image: StoredImage) {
        let names = std::mem::take(&mut image.names);
        let known = self.images.entry(image.digest.clone()).or_insert_with(|| image.clone());
        if let Err(at) = known.nodes.binary_search(&host) {
            known.nodes.insert(at, host);
        }
        known.used_ms = known.used_ms.max(image.used_ms);
        if !image.backs.is_empty() {
            known.backs = image.backs;
        }
        for (text, name) in names {
            self.knowing.entry(text.clone()).or_default().push(host);
            let newest = self.named(&text).map(|other| (other.names[&text].given_ms, &other.digest));
            if newest < Some((name.given_ms, &image.digest)) {
                self.move_name(&text, name, &image.digest);
            }
        }
    }

    fn move_name(&mut self, text: &str, name: ImageName, to: &str) {
        for image in self.images.values_mut() {
            if image.digest == to {
                image.names.insert(text.into(), name);
            } else {
                image.names.remove(text);
            }
        }
    }

    /// Gives a name to an image. It counts as newer than its earlier use, whatever the clocks say.
    pub(super) fn give_name(&mut self, text: &str, chosen: bool, to: &str) {
        let earlier = self.named(text).map_or(0, |image| image.names[text].given_ms);
        let given_ms = unix_ms(SystemTime::now()).max(earlier.saturating_add(1));
        self.move_name(text, ImageName { given_ms, chosen }, to);
    }

    pub(super) fn named(&self, name: &str) -> Option<&StoredImage> {
        self.images.values().find(|image| image.names.contains_key(name))
    }

    pub(super) fn find(&self, reference: &Reference) -> Option<&StoredImage> {
        match &reference.pin {
            Some(pin) => self.images.get(&pin.to_string()),
            None => self.named(&reference.name),
        }
    }

    /// The hosts that have an image or one of its names.
    pub(super) fn concerned(&self, image: &StoredImage) -> Vec<u64> {
        let knowing = image.names.keys().filter_map(|name| self.knowing.get(name)).flatten();
        let mut hosts: Vec<u64> = knowing.chain(&image.nodes).copied().collect();
        hosts.sort_unstable();
        hosts.dedup();
        hosts
    }
}

impl Api {
    /// Asks all hosts that are not lost.
    pub(super) async fn survey(&self, with_uses: bool) -> Result<Survey> {
        let cluster = match self.cluster(Consistency::Linearizable).await {
            Ok(cluster) => cluster,
            Err(_) => self.cluster(Consistency::Stale).await?,
        };
        let (mut survey, mut hosts) = (Survey::default(), Vec::new());
        for member in &cluster.members {
            let list = if member.healthy || member.node == self.me { &mut hosts } else { &mut survey.silent };
            list.push(member.node.0);
        }
        let list = move |api: Api, host| async move {
            if host == api.me.0 {
                return api.own_images(with_uses).await;
            }
            let request = ListImagesRequest { local: true, with_uses, with_catalogue: false };
            Ok(api.image_client(host).await?.list(request).await?.into_inner().images)
        };
        for (host, answer) in self.on_each(&hosts, LIST_MAX, list).await {
            match answer {
                Ok(images) => {
                    survey.reached.push(host);
                    images.into_iter().for_each(|image| survey.add(host, image));
                }
                Err(_) => survey.silent.push(host),
            }
        }
        survey.silent.sort_unstable();
        Ok(survey)
    }

    pub(super) async fn own_images(&self, with_uses: bool) -> Result<Vec<StoredImage>> {
        let me = self.me.0;
        self.in_store(move |store| {
            let bases = if with_uses { store.bases()? } else { BTreeMap::new() };
            let name = |(text, Name { given_ms, chosen })| (text, ImageName { given_ms, chosen });
            let images = store.list()?.into_iter().map(|image| StoredImage {
                digest: image.digest.to_string(),
                manifest: image.manifest.json(),
                names: image.names().into_iter().map(name).collect(),
                nodes: vec![me],
                used_ms: unix_ms(image.used),
                vms: Vec::new(),
                backs: bases
                    .get(&image.digest)
                    .map(|disk| format!("{} on node {me}", disk.display()))
                    .unwrap_or_default(),
            });
            Ok(images.collect())
        })
        .await
    }

    /// Sends names to hosts. That also counts as a use of the image.
    pub(super) async fn label_all(
        &self,
        hosts: &[u64],
        request: &LabelImageRequest,
    ) -> BTreeMap<u64, Result<()>> {
        let label = |api: Api, host| {
            let request = request.clone();
            async move { api.label_on(host, request).await }
        };
        self.on_each(hosts, CHANGE_MAX, label).await
    }

    pub(super) async fn label_on(&self, host: u64, request: LabelImageRequest) -> Result<()> {
        if host != self.me.0 {
            return Ok(self.image_client(host).await?.label(request).await.map(drop)?);
        }
        let digest = (!request.digest.is_empty()).then(|| digest(&request.digest)).transpose()?;
        let name = |(text, ImageName { given_ms, chosen })| (text, Name { given_ms, chosen });
        let names = request.names.into_iter().map(name).collect();
        self.in_store(move |store| {
            let image = digest.and_then(|digest| store.touch(&digest));
            store.name(image.as_ref().map(|image| &image.digest), &names)
        })
        .await
    }

    pub(super) async fn on_each<T, F>(
        &self,
        hosts: &[u64],
        limit: Duration,
        ask: impl Fn(Self, u64) -> F,
    ) -> BTreeMap<u64, Result<T>>
    where
        T: Send + 'static,
        F: Future<Output = Result<T>> + Send + 'static,
    {
        let (mut asked, mut answers) = (JoinSet::new(), BTreeMap::new());
        for host in hosts.iter().copied() {
            if asked.len() >= HOSTS_AT_ONCE {
                answers.extend(asked.join_next().await.and_then(std::result::Result::ok));
            }
            let answer = timeout(limit, ask(self.clone(), host));
            asked.spawn(async move {
                (host, answer.await.unwrap_or_else(|_| Err(unreachable(host, "timed out"))))
            });
        }
        while let Some(answer) = asked.join_next().await {
            answers.extend(answer.ok());
        }
        answers
    }

    pub(super) async fn image_client(&self, host: u64) -> Result<ImageServiceClient<Channel>> {
        let channel = match self.key.as_ref().and_then(|key| Tls::new(key).ok()) {
            Some(tls) => self.connect_with(NodeId(host), &connect_for_copy(tls)).await?,
            None => self.connect_to(NodeId(host)).await?,
        };
        let channel = channel.map_err(|reason| unreachable(host, &reason))?;
        Ok(ImageServiceClient::new(channel).max_decoding_message_size(ANSWER_LEN_MAX))
    }
}

fn unreachable(host: u64, reason: &str) -> ImageError {
    ImageError::Transfer(format!("cannot reach node {host} ({reason}): try again"))
}

fn unix_ms(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}
