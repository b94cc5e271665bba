//! Looks up the platforms of images through this manager's own node, because a worker could lie.
//! The rules are in [`image_platforms`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use prost::Message as _;
use shoal_core::rules::placement::image_platforms;
use shoal_core::store::{Changes, Event, Object, Service, Store};
use shoal_proto::ServiceId;
use shoal_proto::backoff::doubled;
use shoal_proto::v1::images_client::ImagesClient;
use shoal_proto::v1::{
    ImagePlatforms, InspectRemoteImageRequest, InspectRemoteImageResponse, RegistryAuth, TaskSpec,
    TaskState,
};
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use crate::ca::Credentials;
use crate::loops::{Environment, Jobs, Loop, Now, Step};
use crate::node_client;
use crate::raft::Commit;
use crate::state_backups::own_node;

/// Maximum time for which lookups delay a request or a task.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_CONCURRENT_LOOKUPS: usize = 16;
/// Maximum size of a stored result. The image's author chooses its contents.
const MAX_RESULT_BYTES: usize = 2048;
/// Time from the start of a failed lookup to its first retry. It doubles with each failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(15);
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(900);

/// Returns the request for the image of `spec`.
pub(crate) fn request(spec: &TaskSpec, login: Option<RegistryAuth>) -> InspectRemoteImageRequest {
    InspectRemoteImageRequest {
        reference: spec.container().image.clone(),
        registry_auth: login,
        origin: Some(spec.image_origin),
        with_volumes: false,
    }
}

/// Returns the registry credentials that are stored with a service.
pub(crate) fn stored_login(store: &Store, service: &Service) -> Option<RegistryAuth> {
    RegistryAuth::decode(&*store.payload(service.registry_auth?)?.data).ok()
}

/// Runs lookups concurrently. The result of a failed lookup has no platforms.
pub(crate) async fn run(
    credentials: &Credentials,
    store: &Store,
    requests: Vec<InspectRemoteImageRequest>,
) -> Vec<ImagePlatforms> {
    let all = inspect(credentials, store, requests).await.into_iter();
    all.map(|(image, found)| ImagePlatforms {
        image,
        platforms: found.unwrap_or_default().platforms,
    })
    .collect()
}

/// Inspects images concurrently. Returns each name with its result, or with `None` after a failure.
pub(crate) async fn inspect(
    credentials: &Credentials,
    store: &Store,
    requests: Vec<InspectRemoteImageRequest>,
) -> Vec<(String, Option<InspectRemoteImageResponse>)> {
    let deadline = Instant::now() + LOOKUP_TIMEOUT;
    let lookups = stream::iter(requests).map(|request| async move {
        let image = request.reference.clone();
        let call = async {
            let node = own_node(credentials, store)?;
            let path = "/shoal.v1.Images/InspectRemoteImage";
            let channel = node_client::connect(credentials, node, path).await?;
            let found =
                ImagesClient::new(channel).inspect_remote_image(request).await?.into_inner();
            match found.encoded_len() <= MAX_RESULT_BYTES {
                true => Ok(found),
                false => Err(Status::out_of_range("the image lists too many platforms or volumes")),
            }
        };

        let found = timeout_at(deadline, call).await;
        let found = found.unwrap_or_else(|_| Err(Status::deadline_exceeded("timed out")));
        let found = found.inspect_err(|status| {
            tracing::info!(image, error = status.message(), "cannot look up the image's platforms");
        });
        (image, found.ok())
    });
    lookups.buffer_unordered(MAX_CONCURRENT_LOOKUPS).collect().await
}

/// Looks up the images that no deploy has looked up: those from before the cluster became mixed,
/// and those whose lookup failed. It has no timer while there are none.
pub(crate) struct PlatformLoop {
    env: Arc<dyn Environment>,
    jobs: Jobs<(ServiceId, Vec<ImagePlatforms>)>,
    /// The number of jobs whose results are not yet committed.
    open_jobs: usize,
    is_needed: bool,
    /// The uptime of the next attempt, and the interval after it, by service and image.
    retries: BTreeMap<(ServiceId, String), (Duration, Duration)>,
}

impl PlatformLoop {
    pub(crate) fn new(env: &Arc<dyn Environment>) -> Self {
        Self {
            env: Arc::clone(env),
            jobs: Jobs::new(),
            open_jobs: 0,
            is_needed: false,
            retries: BTreeMap::new(),
        }
    }

    /// Returns the changes that store the results of the finished lookups.
    fn record(&self, store: &Store, now: &Now<'_>) -> Changes {
        let mut results: BTreeMap<ServiceId, Vec<ImagePlatforms>> = BTreeMap::new();
        for (id, found) in &self.jobs.finished {
            results.entry(*id).or_default().extend_from_slice(found);
        }
        let mut changes = Changes::default();
        for (id, found) in results {
            let Some(old) = store.service(id) else { continue };
            let image_platforms = image_platforms::merged(store, old, &found);
            if image_platforms != old.image_platforms {
                changes.update(&now.context, Service { image_platforms, ..(**old).clone() });
            }
        }
        changes
    }
}

impl Loop for PlatformLoop {
    fn step(&mut self, store: &Store, now: &mut Now<'_>) -> Step {
        if !self.jobs.finished.is_empty() {
            return Step::new(self.record(store, now), Some(now.uptime));
        }

        let earlier = std::mem::take(&mut self.retries);
        self.is_needed = image_platforms::are_needed(store);
        if !self.is_needed {
            return Step::default();
        }

        // Pending tasks come first, because they wait for the result.
        let pending = store.pending_tasks();
        let pending = pending.filter_map(|task| Some((store.service(task.service)?, &*task.spec)));
        let current = store.services().map(|service| (service, service.spec.task()));
        for (service, spec) in pending.chain(current) {
            if !image_platforms::can_look_up(spec)
                || image_platforms::recorded(service, spec).is_some_and(|all| !all.is_empty())
            {
                continue;
            }

            let key = (service.id, spec.container().image.clone());
            let retry = earlier.get(&key).copied().unwrap_or((now.uptime, RETRY_INTERVAL));
            let (due, interval) = self.retries.entry(key).or_insert(retry);
            if *due <= now.uptime && self.open_jobs < MAX_CONCURRENT_LOOKUPS {
                *due = now.uptime + *interval;
                *interval = doubled(*interval, 1, MAX_RETRY_INTERVAL);
                let env = Arc::clone(&self.env);
                let id = service.id;
                let request = request(spec, stored_login(store, service));
                self.jobs.start(async move { (id, env.look_up_platforms(request).await) });
                self.open_jobs += 1;
            }
        }

        let retries = self.retries.values().map(|(due, _)| *due);
        Step::new(Changes::default(), retries.filter(|due| *due > now.uptime).min())
    }

    fn observe(&mut self, commit: &Commit) -> bool {
        let is_relevant = |event: &Event| match event {
            Event::Put { old: Some(Object::Node(old)), new: Object::Node(new) } => {
                old.description.platform != new.description.platform
            }
            Event::Put { new: Object::Node(_) | Object::Cluster(_), .. } => true,
            Event::Put { new: Object::Service(_), .. } => self.is_needed,
            Event::Put { new: Object::Task(task), .. } => {
                self.is_needed && task.state() == TaskState::Pending
            }
            _ => false,
        };
        commit.from_snapshot || commit.events.iter().any(is_relevant)
    }

    fn committed(&mut self, _: Option<&Commit>) {
        self.open_jobs -= std::mem::take(&mut self.jobs.finished).len();
    }

    fn poll_jobs(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.jobs.poll(context)
    }
}
