//! `ctl create`, and the first half of `ctl run`.

use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

use anyhow::Context;
use clap::Args;
use shoal_proto::v1::{ContainerConfig, CreateContainerRequest, CreateContainerResponse};

use super::from_service::Like;
use super::options::Options;
use crate::client::Client;
use crate::host::credentials;
use crate::host::untrusted_path::{Foreign, Found, How};
use crate::ui::output;

/// Make a container without starting it.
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

/// Makes it; returns it with its configuration.
pub(super) async fn create(
    client: &mut Client,
    options: Options,
    change: impl FnOnce(&mut ContainerConfig),
) -> anyhow::Result<(CreateContainerResponse, ContainerConfig)> {
    let pull = options.pull.clone();
    // Opened first: a file that can't be written must not leave a container.
    let id_file = options.cidfile.as_deref().map(IdFile::new).transpose()?;
    options.moot.tell();
    let (others, platform) = (options.others.clone(), options.platform.clone());
    let like = options.like.clone();
    let mut config = options.config()?;
    if let Some(service) = like {
        Like::of(client, &service, &config).await?.apply(&mut config)?;
    }
    change(&mut config);
    let spec = config.spec.get_or_insert_default();
    // What is the user's own goes to no node that he has not named.
    let is_here = !client.is_elsewhere;
    if is_here {
        add_proxies(&mut spec.env, credentials::proxies());
    }
    others.apply(&mut client.containers, spec).await?;
    let image = config.spec.as_ref().map(|spec| &spec.image).filter(|_| is_here && pull != "never");
    let login = image.and_then(|image| credentials::for_image(image));
    let request = CreateContainerRequest { config: Some(config.clone()), pull, login, platform };
    let created = client.containers.create_container(request).await?.into_inner();
    for warning in &created.warnings {
        output::note(format!("warning: {warning}"));
    }
    if let Some(file) = id_file {
        file.finish(&created.id)?;
    }
    Ok((created, config))
}

/// Those of Docker's settings, by both names that programs look for, unless the container has its own.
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

/// The file that is to have the container's id. Without a container it goes again, as in Docker: the next one
/// wants to make it.
struct IdFile {
    place: Found,
    file: fs::File,
    is_written: bool,
}

impl IdFile {
    fn new(path: &Path) -> anyhow::Result<Self> {
        let failed = || format!("can't make the file {}", path.display());
        let place = Foreign::default().find(path, How::KeepLink).with_context(failed)?;
        let file = fs::File::create_new(place.place()).with_context(failed)?;
        Ok(Self { place, file, is_written: false })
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
            // Should it stay, the next call says that it is in the way.
            let _ = fs::remove_file(self.place.place());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_for_an_id_is_there_only_with_a_container() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("id");
        drop(IdFile::new(&path).unwrap());
        assert!(!path.exists());
        IdFile::new(&path).unwrap().finish("abc").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "abc");
        assert!(IdFile::new(&path).is_err());
        assert!(path.exists(), "it is another container's");
    }

    #[test]
    fn proxies_of_the_settings_leave_a_containers_own() {
        let mut env = vec!["http_proxy=http://own".to_owned(), "NO_PROXY".to_owned()];
        let proxy = |name: &str| (name.to_owned(), "http://p".to_owned());
        add_proxies(&mut env, vec![proxy("HTTP_PROXY"), proxy("NO_PROXY")]);
        assert_eq!(
            env,
            ["http_proxy=http://own", "NO_PROXY", "HTTP_PROXY=http://p", "no_proxy=http://p"]
        );
    }
}
