//! Checks the tags that services follow through this manager's own node, and starts their updates.
//! The rules are in [`shoal_core::git_source::image_update`].

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use shoal_core::git_source::image_update::{self, Check, CheckOutcome, Poller};
use shoal_core::store::{Changes, Event, Object, Store};
use shoal_proto::v1::CheckImageTagRequest;
use shoal_proto::v1::images_client::ImagesClient;

use crate::ca::Credentials;
use crate::loops::{Environment, Jobs, Loop, Now, Step};
use crate::node_client;
use crate::raft::Commit;
use crate::state_backups::own_node;

/// Time limit for resolving a tag and reading its manifests and signatures.
const CHECK_TIMEOUT: Duration = Duration::from_secs(45);

/// Resolves a tag, and vets its image.
pub(crate) async fn check(
    credentials: &Credentials,
    store: &Store,
    request: CheckImageTagRequest,
) -> CheckOutcome {
    let call = async {
        let node = own_node(credentials, store)?;
        let path = "/shoal.v1.Images/CheckImageTag";
        let channel = node_client::connect(credentials, node, path).await?;
        ImagesClient::new(channel).check_image_tag(request).await
    };
    match tokio::time::timeout(CHECK_TIMEOUT, call).await {
        Ok(Ok(found)) => CheckOutcome::Resolved(found.into_inner()),
        Ok(Err(status)) => CheckOutcome::Failed(status.message().to_owned()),
        Err(_) => CheckOutcome::Failed(format!("the check timed out after {CHECK_TIMEOUT:?}")),
    }
}

/// Polls the registries. It has no timer while no service follows a tag.
pub(crate) struct ImageUpdateLoop {
    env: Arc<dyn Environment>,
    poller: Poller,
    jobs: Jobs<(Check, CheckOutcome)>,
}

impl ImageUpdateLoop {
    pub(crate) fn new(env: &Arc<dyn Environment>) -> Self {
        Self { env: Arc::clone(env), poller: Poller::default(), jobs: Jobs::new() }
    }
}

impl Loop for ImageUpdateLoop {
    fn step(&mut self, store: &Store, now: &mut Now<'_>) -> Step {
        if let Some((check, outcome)) = self.jobs.finished.last() {
            let mut changes = Changes::default();
            image_update::record(store, check, outcome, &now.context, &mut changes);
            return Step::new(changes, Some(now.uptime));
        }
        for check in self.poller.due_checks(store, now.uptime, now.context.now) {
            let env = Arc::clone(&self.env);
            let request = check.request(store);
            self.jobs.start(async move { (check, env.check_image(request).await) });
        }
        let changes = self.poller.start_update(store, now.uptime, &now.context);
        Step::new(changes, self.poller.wake_at())
    }

    fn observe(&mut self, commit: &Commit) -> bool {
        commit.events.iter().flat_map(Event::objects).any(|object| match object {
            Object::Service(service) => service.spec.image_update.is_some(),
            // An update can be waiting for the stack's rollout.
            Object::Stack(stack) => commit
                .store
                .stack_services(stack.id)
                .any(|service| !service.image_update.digest.is_empty()),
            _ => false,
        })
    }

    fn committed(&mut self, _: Option<&Commit>) {
        if let Some((check, outcome)) = self.jobs.finished.pop() {
            self.poller.finish(&check, &outcome, self.env.uptime(), self.env.random());
        }
    }

    fn poll_jobs(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.jobs.poll(context)
    }
}
