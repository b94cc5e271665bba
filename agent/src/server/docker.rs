//! The listeners of the Docker Engine API: one on the host, and one for each container that mounts
//! the Docker socket.

mod symlink;

use std::path::PathBuf;
use std::time::Duration;

use shoal_engine::{DockerSockets, Node, short_id};
use shoal_findings::HostCheck;
use shoal_proto::spec::docker_socket::FILE_NAME;
use shoal_proto::v1::{Author, UserRole};
use shoal_rpc::auth::{LOCAL_ADDRESS, Principal, User};
use shoal_rpc::client::Transport;
use tokio::net::UnixListener;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use self::symlink::SocketSymlink;
use crate::api::UserApi;
use crate::config::Config;

/// Delay before asking an unresponsive shim for its socket again.
const SHIM_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The Docker API's server before it starts accepting connections.
pub(crate) struct DockerServer {
    listener: UnixListener,
    created: mpsc::UnboundedReceiver<String>,
}

/// The server's files on the host, which are removed on drop.
pub(crate) struct SocketFiles {
    socket: PathBuf,
    symlink: Option<SocketSymlink>,
}

impl Drop for SocketFiles {
    fn drop(&mut self) {
        // The next agent replaces a socket that remains.
        let _ = std::fs::remove_file(&self.socket);
    }
}

impl DockerServer {
    /// Creates the host's socket. Also returns the settings through which the engine reports
    /// containers.
    pub(crate) fn bind(config: &Config) -> anyhow::Result<(Self, DockerSockets, SocketFiles)> {
        let socket = config.run_dir.join(FILE_NAME);
        let group = config.group.as_deref();
        let listener = super::bind_socket(&socket, group)?;
        let mut host_paths = vec![socket.clone()];
        let mut files = SocketFiles { socket, symlink: None };
        if let Some(path) = &config.docker_socket {
            // A dockerd that won the race at boot must not keep the node out of its cluster.
            match SocketSymlink::create(path, &files.socket) {
                Ok(symlink) => {
                    files.symlink = Some(symlink);
                    host_paths.push(path.clone());
                }
                Err(error) => {
                    let problem = format!("cannot use --docker-socket: {error:#}");
                    let fix = "free the path or remove the setting, and restart the agent";
                    shoal_findings::set("docker-socket", [HostCheck::Agent.warning(problem, fix)]);
                }
            }
        }

        let (sender, created) = mpsc::unbounded_channel();
        let group = super::socket_group(group)?;
        Ok((
            Self { listener, created },
            DockerSockets { host_paths, group, created: sender },
            files,
        ))
    }

    /// Serves all sockets until the future is dropped.
    pub(crate) async fn serve(mut self, node: Node, api: UserApi) {
        let mut servers = JoinSet::new();
        let host = transport(&node, &api, FILE_NAME.to_owned(), UserRole::Admin);
        servers.spawn(shoal_docker_api::serve(self.listener, host, UserRole::Admin, FILE_NAME));

        // Discard the reports so far, because the runtime's list includes those containers.
        while self.created.try_recv().is_ok() {}
        for id in node.runtime.list().unwrap_or_default() {
            servers.spawn(serve_container(node.clone(), api.clone(), id));
        }
        loop {
            tokio::select! {
                Some(id) = self.created.recv() => {
                    servers.spawn(serve_container(node.clone(), api.clone(), id));
                }
                Some(_) = servers.join_next() => {}
                else => return,
            }
        }
    }
}

fn transport(node: &Node, api: &UserApi, user: String, role: UserRole) -> Transport {
    let author = Author { user, node: node.name.clone(), address: LOCAL_ADDRESS.to_owned() };
    api.transport(Principal::User(User::new(author, role)))
}

/// Serves a container's socket, if it has one, until the container exits.
async fn serve_container(node: Node, api: UserApi, id: String) {
    let has_socket =
        |role: &UserRole| node.runtime.socket_path(&id, &DockerSockets::file_name(*role)).exists();
    let Some(role) = [UserRole::Viewer, UserRole::Admin].into_iter().find(has_socket) else {
        return;
    };
    let user = format!("container:{}", short_id(&id));
    let transport = transport(&node, &api, user.clone(), role);
    let serve = async {
        loop {
            match held_listener(&node, &id).await {
                Ok(listener) => {
                    break shoal_docker_api::serve(listener, transport, role, &user).await;
                }
                Err(error) => {
                    // A container that has exited cancels this future during the pause.
                    tokio::time::sleep(SHIM_RETRY_INTERVAL).await;
                    tracing::warn!(container.id = id, %error, "cannot serve the Docker socket");
                }
            }
        }
    };
    tokio::select! {
        () = serve => {}
        _ = node.runtime.wait(&id) => {}
    }
}

/// Gets the listening socket that the container's shim holds.
async fn held_listener(node: &Node, id: &str) -> anyhow::Result<UnixListener> {
    let (runtime, id) = (node.runtime.clone(), id.to_owned());
    let listener = shoal_spawn::blocking(move || runtime.held_socket(&id)).await??;
    listener.set_nonblocking(true)?;
    Ok(UnixListener::from_std(listener)?)
}
