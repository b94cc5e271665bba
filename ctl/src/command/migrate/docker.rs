//! A minimal client of dockerd's Unix socket. It has no method that deletes anything.
//!
//! Paths have no API version, because no version is accepted by every daemon in use.

use anyhow::{Context, bail, ensure};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::UnixStream;

use super::container::Container;
use crate::cli::connection::variable;

const DEFAULT_HOST: &str = "unix:///var/run/docker.sock";

/// An error response of dockerd.
#[derive(Debug, thiserror::Error)]
#[error("Docker: {message}")]
struct Refusal {
    status: StatusCode,
    message: String,
}

#[derive(Debug, Clone)]
pub(super) struct Docker {
    socket: String,
}

impl Docker {
    /// Checks that `host` is the local socket of a Docker daemon.
    pub(super) async fn connect(host: Option<String>) -> anyhow::Result<Self> {
        let host = host.or_else(|| variable("DOCKER_HOST"));
        let host = host.as_deref().unwrap_or(DEFAULT_HOST);
        let remedy = "name the socket of this host's Docker with --docker-host unix://PATH";
        let Some(socket) = host.strip_prefix("unix://") else {
            bail!("{host} is not a local socket; {remedy}");
        };
        let docker = Self { socket: socket.to_owned() };
        let version = docker.get("/version").await?;
        ensure!(version["Platform"]["Name"] != "Shoal", "{host} is Shoal's own socket; {remedy}");
        Ok(docker)
    }

    async fn send(&self, method: Method, path: &str, body: String) -> anyhow::Result<Incoming> {
        let stream = UnixStream::connect(&self.socket).await.with_context(|| {
            format!("cannot connect to Docker at {} (see --docker-host)", self.socket)
        })?;
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake::<_, String>(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        let request = Request::builder().method(method).uri(path).header("host", "docker");
        let request = request.header("content-type", "application/json").body(body)?;
        let response = sender.send_request(request).await.context("Docker did not respond")?;
        let status = response.status();
        if status.is_success() || status == StatusCode::NOT_MODIFIED {
            return Ok(response.into_body());
        }
        let error = json(response.into_body()).await.unwrap_or_default();
        let message = error["message"].as_str().map_or_else(|| status.to_string(), str::to_owned);
        Err(Refusal { status, message }.into())
    }

    pub(super) async fn download(&self, path: &str) -> anyhow::Result<Incoming> {
        self.send(Method::GET, path, String::new()).await
    }

    pub(super) async fn get(&self, path: &str) -> anyhow::Result<Value> {
        json(self.download(path).await?).await
    }

    /// Returns an object, or `None` if it does not exist.
    pub(super) async fn find(&self, path: &str) -> anyhow::Result<Option<Value>> {
        let is_missing = |refusal: &Refusal| refusal.status == StatusCode::NOT_FOUND;
        match self.get(path).await {
            Err(error) if error.downcast_ref::<Refusal>().is_some_and(is_missing) => Ok(None),
            found => found.map(Some),
        }
    }

    pub(super) async fn post(&self, path: &str, body: Option<Value>) -> anyhow::Result<()> {
        let body = body.map(|body| body.to_string()).unwrap_or_default();
        self.send(Method::POST, path, body).await?.collect().await?;
        Ok(())
    }

    /// Inspects all containers, or those of a project, including stopped containers.
    pub(super) async fn containers(&self, project: Option<&str>) -> anyhow::Result<Vec<Container>> {
        let mut found = Vec::new();
        let listed = self.get("/containers/json?all=1").await?;
        for summary in items(&listed) {
            if project.is_none_or(|name| summary["Labels"]["com.docker.compose.project"] == name) {
                let path = format!("/containers/{}/json", text(&summary["Id"]));
                let Some(mut container) = self.find(&path).await?.map(Container) else { continue };
                if container.project().is_some() {
                    let image =
                        self.find(&format!("/images/{}/json", container.image_id())).await?;
                    container.drop_inherited_labels(&image.unwrap_or_default());
                }
                found.push(container);
            }
        }
        found.sort_by(|container, other| container.name().cmp(other.name()));
        Ok(found)
    }
}

async fn json(body: Incoming) -> anyhow::Result<Value> {
    let bytes = body.collect().await?.to_bytes();
    serde_json::from_slice(&bytes).context("invalid response from Docker")
}

/// Returns a JSON string. Like the functions below, it treats `null` as empty, as Go does.
pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(super) fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

pub(super) fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}
