//! The user's registry credentials. They are stored in Docker's configuration, so logging in with
//! either tool works for both.

mod config_file;
mod helper;

use std::collections::BTreeMap;
use std::path::PathBuf;

use shoal_proto::spec::image_name;
use shoal_proto::v1::RegistryAuth;

use crate::ui::output;
use config_file::DockerConfig;

/// Sets the directory of Docker's `config.json`. Only the first call has an effect.
pub(crate) fn set_config_dir(dir: PathBuf) {
    let _ = config_file::DIR.set(dir);
}

/// Returns the user's credentials for `registry`, given as it appears in image names.
///
/// # Errors
///
/// Returns an error if `config.json` cannot be read or the credential helper fails.
pub(crate) fn find(registry: &str) -> anyhow::Result<Option<RegistryAuth>> {
    let Some(file) = DockerConfig::open()? else { return Ok(None) };
    match file.helper(registry) {
        Some(helper) => helper::get(helper, registry),
        None => Ok(file.get(registry)),
    }
}

/// Returns the user's credentials for an image's registry. Errors only print a warning, because the
/// image may be local or public.
pub(crate) fn for_image(image: &str) -> Option<RegistryAuth> {
    find_or_warn(image_name::split_registry(image).0)
}

fn find_or_warn(registry: &str) -> Option<RegistryAuth> {
    find(registry).unwrap_or_else(|error| {
        output::note(format!("warning: cannot read credentials for {registry}: {error:#}"));
        None
    })
}

/// Returns the credentials for the registries that satisfy `is_wanted`, plus Docker Hub, which
/// image names leave implicit.
pub(crate) fn at(is_wanted: impl Fn(&str) -> bool) -> BTreeMap<String, RegistryAuth> {
    let registries = match DockerConfig::open() {
        Ok(file) => file.map(|file| file.registries()).unwrap_or_default(),
        Err(error) => {
            output::note(format!("warning: cannot read registry credentials: {error:#}"));
            return BTreeMap::new();
        }
    };
    let wanted = registries
        .into_iter()
        .filter(|registry| registry == image_name::DOCKER_HUB || is_wanted(registry));
    wanted.filter_map(|registry| Some((registry.clone(), find_or_warn(&registry)?))).collect()
}

/// Returns the proxy variables that `config.json` defines for containers and builds.
///
/// Each variable is a (name, value) pair.
pub(crate) fn proxies() -> Vec<(String, String)> {
    // Errors in the file are reported when credentials are read.
    DockerConfig::open().ok().flatten().map(|file| file.proxies()).unwrap_or_default()
}

/// Returns a string setting from `config.json`, such as `psFormat`.
pub(crate) fn setting(name: &str) -> Option<String> {
    DockerConfig::open().ok().flatten()?.text(name)
}

/// Returns a string list setting from `config.json`, such as `pruneFilters`.
pub(crate) fn settings(name: &str) -> Vec<String> {
    DockerConfig::open().ok().flatten().map(|file| file.texts(name)).unwrap_or_default()
}

/// Stores credentials, replacing any for the same registry. Returns the file's path if they were
/// stored unencrypted rather than by a credential helper.
///
/// # Errors
///
/// Returns an error if `config.json` cannot be read or written, or the credential helper fails.
pub(crate) fn store(login: &RegistryAuth) -> anyhow::Result<Option<PathBuf>> {
    let mut file = DockerConfig::open()?
        .ok_or_else(|| anyhow::anyhow!("cannot store credentials: HOME is not set"))?;
    let helper = file.helper(&login.registry).map(str::to_owned);
    if let Some(helper) = &helper {
        helper::store(helper, login)?;
    }
    file.put(login, helper.is_none());
    file.save()?;
    Ok(helper.is_none().then(|| file.path().to_owned()))
}

/// Removes a registry's credentials and returns whether any existed.
///
/// # Errors
///
/// Returns an error if `config.json` cannot be read or written, or the credential helper fails.
pub(crate) fn erase(registry: &str) -> anyhow::Result<bool> {
    let Some(mut file) = DockerConfig::open()? else { return Ok(false) };
    let helper = file.helper(registry).map(str::to_owned);
    let existed = match &helper {
        Some(helper) => helper::get(helper, registry)?.is_some(),
        None => file.get(registry).is_some(),
    };
    if existed && let Some(helper) = helper {
        helper::erase(&helper, registry)?;
    }
    if file.remove(registry) {
        file.save()?;
    }
    Ok(existed)
}

/// Returns the key under which Docker stores a registry's credentials.
fn server(registry: &str) -> &str {
    if registry == image_name::DOCKER_HUB { "https://index.docker.io/v1/" } else { registry }
}
