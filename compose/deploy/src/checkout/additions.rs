//! A Git source's additions to a commit's compose files: a file for a lone Dockerfile, an override
//! file and domains.

use std::collections::BTreeMap;

use shoal_compose::{SourceFile, Stack};
use shoal_proto::api::git_source::{
    DOMAINS_FILE, GENERATED_FILE, OVERRIDE_FILE, PREVIEW_HOST_VARIABLE, PREVIEW_URL_VARIABLE,
};
use shoal_proto::v1::GitDomain;
use tonic::Status;

use crate::absolute;

/// The project of a repository that has only a Dockerfile.
const DOCKERFILE_PROJECT: &str = "\
services:
  web:
    build: .
    env_file:
      - path: .env
        required: false
    deploy:
      update_config:
        order: start-first
";

/// The inputs of a sync that a compose project has no field for. It is a message, because the trial
/// parse receives it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Additions {
    /// The full ID of the commit.
    #[prost(string, tag = "1")]
    pub commit: String,
    /// The name of the branch or tag.
    #[prost(string, tag = "2")]
    pub reference: String,
    /// The routes to add.
    #[prost(message, repeated, tag = "3")]
    pub domains: Vec<GitDomain>,
    /// A compose file to merge over those of the commit. Empty if there is none.
    #[prost(string, tag = "4")]
    pub override_file: String,
    /// The main host name, if the commit is deployed as the preview of its branch.
    #[prost(string, tag = "5")]
    pub preview_host: String,
    /// The URL of that host.
    #[prost(string, tag = "6")]
    pub preview_url: String,
}

impl Additions {
    /// Returns the variables that describe the commit. They reach only the values that refer to them,
    /// so that a commit does not restart every task or invalidate the build cache.
    pub(super) fn variables(&self) -> Vec<(&'static str, &str)> {
        let mut variables =
            vec![("SHOAL_GIT_COMMIT", &*self.commit), ("SHOAL_GIT_REF", &*self.reference)];
        if self.is_preview() {
            variables.push((PREVIEW_HOST_VARIABLE, &self.preview_host));
            variables.push((PREVIEW_URL_VARIABLE, &self.preview_url));
        }
        variables
    }

    pub(super) fn is_preview(&self) -> bool {
        !self.preview_host.is_empty()
    }

    /// Returns the project's compose files in `dir`, given those of the commit.
    ///
    /// A Dockerfile alone is deployed only with a domain or an override file. Without either, it is
    /// more likely that the source has the wrong directory.
    pub(super) fn compose_files(
        &self,
        dir: &str,
        mut files: Vec<SourceFile>,
        has_dockerfile: bool,
    ) -> Result<Vec<SourceFile>, Status> {
        let has_override = !self.override_file.is_empty();
        let wants_project = has_override || !self.domains.is_empty();
        if files.is_empty() && has_dockerfile && wants_project {
            files.push(SourceFile::new(absolute(dir, GENERATED_FILE), DOCKERFILE_PROJECT));
        }
        if has_override {
            files.push(SourceFile::new(absolute(dir, OVERRIDE_FILE), self.override_file.as_str()));
        }
        if !files.is_empty() {
            return Ok(files);
        }

        let alternative = if has_dockerfile {
            ", or deploy its Dockerfile with a domain (--domain HOST:PORT) or an override file \
             (--override-file FILE)"
        } else {
            ""
        };
        Err(Status::invalid_argument(format!(
            "the commit has no compose file such as {dir}/compose.yaml; set the source's directory \
             or compose files{alternative}"
        )))
    }

    /// Returns the compose file that adds the domains to `stack`, unless none is left to add. A route
    /// of the project is never replaced, because it may have access rules.
    pub(super) fn domains_file(
        &self,
        dir: &str,
        stack: &Stack,
    ) -> Result<Option<SourceFile>, Status> {
        let mut routes = BTreeMap::<&str, Vec<String>>::new();
        for domain in self.domains.iter().filter(|domain| !has_route(stack, &domain.host)) {
            let route = format!("{}:{}", domain.host, domain.port);
            routes.entry(select_service(stack, domain)?).or_default().push(route);
        }
        if routes.is_empty() {
            return Ok(None);
        }

        let mut text = "services:\n".to_owned();
        for (service, routes) in routes {
            text += &format!("  {service:?}:\n    x-shoal-ingress: {routes:?}\n");
        }
        Ok(Some(SourceFile::new(absolute(dir, DOMAINS_FILE), text)))
    }
}

/// Returns whether a service of `stack` has a route for all paths of `host`.
fn has_route(stack: &Stack, host: &str) -> bool {
    let specs = stack.spec.services.iter().filter_map(|service| service.spec.as_ref());
    specs.flat_map(|spec| &spec.routes).any(|route| route.host == host && route.path == "/")
}

/// Returns the service that gets `domain`. See [`GitDomain::service`].
fn select_service<'a>(stack: &'a Stack, domain: &GitDomain) -> Result<&'a str, Status> {
    let project = stack.project();
    let all = project.names("services");
    let GitDomain { host, port, service } = domain;
    let invalid = |problem: String| {
        Status::invalid_argument(format!(
            "cannot add the domain {host}: {problem}; set the domain (--domain \
             SERVICE={host}:{port}) with one of these services: {}",
            all.join(", ")
        ))
    };
    if !service.is_empty() {
        let named = all.iter().copied().find(|name| *name == service.as_str());
        return named
            .ok_or_else(|| invalid(format!("the project has no active service {service}")));
    }

    let mut candidates = all.clone();
    narrow(&mut candidates, |name| project.has_container_port(name, *port));
    narrow(&mut candidates, |name| name == project.name());
    let built: Vec<&str> = stack.builds.iter().map(|build| build.name.as_str()).collect();
    narrow(&mut candidates, |name| built.contains(&name));
    match candidates[..] {
        [only] => Ok(only),
        _ => Err(invalid(format!("it is unclear which service listens on port {port}"))),
    }
}

/// Keeps the `candidates` that are preferred, unless none is.
fn narrow(candidates: &mut Vec<&str>, is_preferred: impl Fn(&str) -> bool) {
    if candidates.iter().copied().any(&is_preferred) {
        candidates.retain(|name| is_preferred(name));
    }
}
