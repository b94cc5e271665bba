//! Whom the user is at registries. It is kept where Docker keeps it, so that who has logged in with one of both
//! is logged in with the other.

mod config_file;
mod helper;

use std::collections::BTreeMap;
use std::path::PathBuf;

use shoal_proto::spec::image_name;
use shoal_proto::v1::RegistryLogin;

use crate::ui::output;
use config_file::File;

/// Where Docker's settings are to be looked for from now on. The first call counts.
pub(crate) fn look_in(folder: PathBuf) {
    let _ = config_file::FOLDER.set(folder);
}

/// The user's login at a registry, called as in image names.
///
/// # Errors
/// Docker's settings can't be read, or the program that they name fails.
pub(crate) fn find(registry: &str) -> anyhow::Result<Option<RegistryLogin>> {
    let Some(file) = File::open()? else { return Ok(None) };
    match file.helper(registry) {
        Some(helper) => helper::get(helper, registry),
        None => Ok(file.get(registry)),
    }
}

/// The user's login at an image's registry. Why it can't be had is told, and no reason to give up: the image
/// may be here, or for everybody.
pub(crate) fn for_image(image: &str) -> Option<RegistryLogin> {
    or_told(image_name::split_registry(image).0)
}

fn or_told(registry: &str) -> Option<RegistryLogin> {
    find(registry).unwrap_or_else(|error| {
        output::note(format!("warning: no login at {registry}: {error:#}"));
        None
    })
}

/// The user's logins at registries that are wanted, and at Docker's, whose images name none: by registry.
pub(crate) fn at(is_wanted: impl Fn(&str) -> bool) -> BTreeMap<String, RegistryLogin> {
    let registries = match File::open() {
        Ok(file) => file.map(|file| file.registries()).unwrap_or_default(),
        Err(error) => {
            output::note(format!("warning: no logins: {error:#}"));
            return BTreeMap::new();
        }
    };
    let wanted =
        registries.into_iter().filter(|one| one == image_name::DOCKER_HUB || is_wanted(one));
    wanted.filter_map(|registry| Some((registry.clone(), or_told(&registry)?))).collect()
}

/// Variables of containers, and arguments of builds, by Docker's settings: proxies.
pub(crate) fn proxies() -> Vec<(String, String)> {
    // What is wrong with the file is told where its logins are wanted.
    File::open().ok().flatten().map(|file| file.proxies()).unwrap_or_default()
}

/// A text among Docker's settings, such as `psFormat`.
pub(crate) fn setting(name: &str) -> Option<String> {
    File::open().ok().flatten()?.text(name)
}

/// A list of texts among Docker's settings, such as `pruneFilters`.
pub(crate) fn settings(name: &str) -> Vec<String> {
    File::open().ok().flatten().map(|file| file.texts(name)).unwrap_or_default()
}

/// Keeps a login in the place of the one before. Returns the file that has it as it is, unless a program that
/// Docker's settings name keeps it.
///
/// # Errors
/// Docker's settings can't be read or written, or the program that they name fails.
pub(crate) fn keep(login: &RegistryLogin) -> anyhow::Result<Option<PathBuf>> {
    let mut file =
        File::open()?.ok_or_else(|| anyhow::anyhow!("there is no HOME to keep it in"))?;
    let helper = file.helper(&login.registry).map(str::to_owned);
    if let Some(helper) = &helper {
        helper::store(helper, login)?;
    }
    file.put(login, helper.is_none());
    file.save()?;
    Ok(helper.is_none().then(|| file.path().to_owned()))
}

/// Forgets a login; false when there was none.
///
/// # Errors
/// As for [`keep`].
pub(crate) fn forget(registry: &str) -> anyhow::Result<bool> {
    let Some(mut file) = File::open()? else { return Ok(false) };
    let helper = file.helper(registry).map(str::to_owned);
    let was_there = match &helper {
        Some(helper) => helper::get(helper, registry)?.is_some(),
        None => file.get(registry).is_some(),
    };
    if let Some(helper) = helper.filter(|_| was_there) {
        helper::erase(&helper, registry)?;
    }
    if file.remove(registry) {
        file.save()?;
    }
    Ok(was_there)
}

/// What Docker calls a registry where it keeps logins.
fn server(registry: &str) -> &str {
    if registry == image_name::DOCKER_HUB { "https://index.docker.io/v1/" } else { registry }
}
