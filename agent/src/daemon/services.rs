//! Creates the services behind the agent's API.

use std::sync::Arc;

use shoal_deploy::upload::ProjectService;
use shoal_engine::usage::UsageMonitor;
use shoal_engine::{
    BuildsApi, ClientTls, CommandRunner, ContainersApi, ImagesApi, Node, StandaloneContainers,
    StatsApi, VolumeSteps, VolumesApi,
};
use shoal_manager::ca::Credentials;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

use crate::api::{LockApi, RestoreApi, Router, TemplatesApi, UnlockAttempt, UserApi};
use crate::cluster::managers::Managers;
use crate::cluster::membership::NodeDir;
use crate::cluster::role::RoleHandle;
use crate::config::Config;
use crate::distribution::image_p2p;
use crate::distribution::registry::Registry;
use crate::git_runner::parser_limit;
use crate::server;

/// The parts of the agent that the services depend on.
pub(super) struct ServiceSetup<'a> {
    pub(super) config: &'a Config,
    pub(super) node: &'a Node,
    pub(super) standalone: &'a StandaloneContainers,
    pub(super) role: &'a RoleHandle,
    pub(super) managers: &'a Managers,
    /// The node's credentials, once its membership is loaded.
    pub(super) credentials: &'a watch::Receiver<Option<Credentials>>,
    /// Canceled when the agent stops.
    pub(super) stop: &'a CancellationToken,
    /// Canceled by a restore, to restart the agent.
    pub(super) restart: &'a CancellationToken,
}

/// The services that the daemon starts, serves and stops.
pub(super) struct Services {
    pub(super) commands: CommandRunner,
    pub(super) volume_steps: VolumeSteps,
    pub(super) registry: Registry,
    pub(super) usage: UsageMonitor,
    /// This node's gRPC services, without authorization.
    pub(super) handlers: Routes,
    pub(super) api: UserApi,
}

impl ServiceSetup<'_> {
    /// Creates the services. `attempts` passes on the keys with which users try to unlock a
    /// manager.
    pub(super) async fn open(self, attempts: mpsc::Sender<UnlockAttempt>) -> Services {
        let Self { config, node, standalone, role, managers, credentials, stop, restart } = self;

        let containers = ContainersApi::new(standalone.clone());
        let commands = CommandRunner::new(standalone.clone());
        let builds = BuildsApi::new(node.clone(), commands.clone(), stop.clone());
        let volume_steps = VolumeSteps::new(standalone.clone(), client_tls(credentials.clone()));
        let images = ImagesApi::new(standalone.clone());
        let usage = UsageMonitor::open(standalone.clone());
        let volumes = VolumesApi::new(standalone.clone(), volume_steps.clone(), usage.clone());

        let registry =
            Registry::new(node.clone(), role.clone(), managers.clone(), credentials.clone());
        node.images.set_peers(image_p2p::PeerClient::new(&node.leader_client, credentials.clone()));
        let blobs = image_p2p::BlobServer::new(node.images.clone());

        let lock = LockApi::new(role.clone(), attempts);
        let restore = RestoreApi::new(
            node.clone(),
            role.clone(),
            NodeDir::new(&config.data_dir),
            restart.clone(),
        );
        let stats = StatsApi { usage: usage.clone(), standalone: standalone.clone() };
        let projects = ProjectService::new(parser_limit(node));
        let templates = TemplatesApi::new(node.clone());

        let apis = server::Apis {
            builds,
            images,
            containers,
            volumes,
            blobs,
            lock,
            restore,
            stats,
            projects,
            templates,
        };
        let handlers = apis.into_handlers().await;
        let router = Router::new(
            handlers.clone(),
            standalone.clone(),
            role.clone(),
            managers.clone(),
            credentials.clone(),
        );
        let api = UserApi::new(router, managers.clone(), role.clone(), node.name.clone());
        Services { commands, volume_steps, registry, usage, handlers, api }
    }
}

fn client_tls(credentials: watch::Receiver<Option<Credentials>>) -> ClientTls {
    Arc::new(move || Some(credentials.borrow().as_ref()?.current().client_config()))
}
