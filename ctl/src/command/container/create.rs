//! Creates containers for `ctl create` and `ctl run`.

use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

use anyhow::Context;
use clap::Args;
use shoal_proto::v1::{ContainerConfig, CreateContainerRequest, CreateContainerResponse};

use super::from_service;
use super::options::Options;
use crate::client::Client;
use crate::host::credentials;
use crate::host::untrusted_path::{ResolveMode, ResolvedPath, UntrustedDirs};
use crate::ui::output;

/// Create a new container without starting it.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Create {
    #[command(flatten)]
    options: Options,
}

pub(super) async fn run(client: &mut Client, args: Create) -> anyhow::Result<ExitCode> {
    let (created, _) = create(client, args.options, |_| {}).await?;
    output::line(created.id)?;
    Ok(ExitCode::SUCCESS)
}

/// Creates a container and returns the agent's response with the final configuration.
pub(super) async fn create(
    client: &mut Client,
    options: Options,
    change: impl FnOnce(&mut ContainerConfig),
) -> anyhow::Result<(CreateContainerResponse, ContainerConfig)> {
    let pull = options.pull.clone();
    // Open the ID file first so that a failure does not leave a container behind.
    let id_file = options.cidfile.as_deref().map(IdFile::new).transpose()?;
    options.ignored.warn();

    let references = options.references.clone();
    let platform = options.platform.clone();
    let like = options.like.clone();
    let mut config = options.config()?;
    if let Some(service) = like {
        from_service::load(client, &service, &config).await?.apply(&mut config)?;
    } else if let Some(spec) = &config.spec {
        super::joined_task::select_node(client, spec).await?;
    }
    change(&mut config);
    let spec = config.spec.get_or_insert_default();
    shoal_proto::spec::selinux::drop_unused_relabeling(spec);

    // Do not send the user's proxy settings or credentials to a node that the user did not choose.
    let is_trusted = !client.is_proxied;
    if is_trusted {
        add_proxies(&mut spec.env, credentials::proxies());
    }
    references.apply(&mut client.containers, spec).await?;
    let needs_credentials = is_trusted && pull != "never";
    let registry_auth = if needs_credentials { credentials::for_image(&spec.image) } else { None };

    let request = CreateContainerRequest {
        config: Some(config.clone()),
        pull,
        registry_auth,
        platform,
        payloads: Vec::new(),
    };
    let created = client.containers.create_container(request).await?.into_inner();
    for warning in &created.warnings {
        output::note(format!("warning: {warning}"));
    }
    if let Some(file) = id_file {
        file.finish(&created.id)?;
    }
    Ok((created, config))
}

/// Adds the proxies from Docker's `config.json` in lowercase and uppercase, unless the container
/// already sets them.
fn add_proxies(env: &mut Vec<String>, proxies: Vec<(String, String)>) {
    for (name, value) in proxies {
        for name in [name.to_lowercase(), name] {
            let is_given = |entry: &String| entry.split('=').next() == Some(name.as_str());
            if !env.iter().any(is_given) {
                env.push(format!("{name}={value}"));
            }
        }
    }
}

/// The `--cidfile` file. As in Docker, it is removed if no container is created, so that a retry
/// can create it.
struct IdFile {
    resolved: ResolvedPath,
    file: fs::File,
    is_written: bool,
}

impl IdFile {
    fn new(path: &Path) -> anyhow::Result<Self> {
        let failed = || format!("cannot create container ID file {}", path.display());
        let resolved =
            UntrustedDirs::default().resolve(path, ResolveMode::NoFollow).with_context(failed)?;
        let file = fs::File::create_new(resolved.entry_path()).with_context(failed)?;
        Ok(Self { resolved, file, is_written: false })
    }

    fn finish(mut self, id: &str) -> io::Result<()> {
        self.file.write_all(id.as_bytes())?;
        self.is_written = true;
        Ok(())
    }
}

impl Drop for IdFile {
    fn drop(&mut self) {
        if !self.is_written {
            // If removal fails, the next run reports that the file exists.
            let _ = fs::remove_file(self.resolved.entry_path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cidfile_is_removed_without_container() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("id");
        drop(IdFile::new(&path).unwrap());
        assert!(!path.exists());
        IdFile::new(&path).unwrap().finish("abc").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "abc");
        assert!(IdFile::new(&path).is_err());
        assert!(path.exists(), "another container's ID file must be kept");
    }

    #[test]
    fn configured_proxies_do_not_override_env() {
        let mut env = vec!["http_proxy=http://own".to_owned(), "NO_PROXY".to_owned()];
        let proxy = |name: &str| (name.to_owned(), "http://p".to_owned());
        add_proxies(&mut env, vec![proxy("HTTP_PROXY"), proxy("NO_PROXY")]);
        assert_eq!(
            env,
            ["http_proxy=http://own", "NO_PROXY", "HTTP_PROXY=http://p", "no_proxy=http://p"]
        );
    }
}
