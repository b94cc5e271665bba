//! Who may say what is deployed. Without `-f` files are taken because they are there, and a container may have put them
//! there: from its folder they are taken only if the node lists that as a project's (docs/decisions/0035).

use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use clap::Args;
use shoal_files::split;
use shoal_proto::v1::TrustProjectsRequest;

use super::files;
use super::here::Here;
use crate::client::Client;
use crate::host::untrusted_path::{Foreign, Found, How, is_written_file, planted};
use crate::ui::output;

#[derive(Debug, Args)]
pub(crate) struct Trust {
    /// The project's folder. Containers that write to it, or to one around it, say what is deployed from there
    #[arg(default_value = ".", value_name = "FOLDER")]
    folder: PathBuf,

    /// Trust it no longer, nor the projects in it
    #[arg(long)]
    revoke: bool,
}

impl Trust {
    pub(super) async fn run(&self, client: &mut Client) -> anyhow::Result<ExitCode> {
        let path = Here::find()?.absolute(&self.folder);
        let found = Foreign::default().find(&path.join(""), How::Follow);
        let folder = match found.and_then(|found| found.itself().map(|_| found.real)) {
            Err(_) if self.revoke => path.canonicalize().unwrap_or(path),
            found => found.with_context(|| format!("can't find the folder {}", path.display()))?,
        };
        let shown = folder.display().to_string();
        tell(client, vec![folder], self.revoke).await?;
        output::line(shown)?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Lists a project's folders before its services can write there. Not one where a container could already: to name a file
/// there once is no word for all that it may write.
pub(super) async fn deployed(client: &mut Client, folders: &[PathBuf]) {
    let found = folders.iter().filter_map(|folder| own_folder(folder).ok());
    // The operator may have a file in /tmp, but no project.
    let is_for_all =
        |found: &Found| found.stat().is_some_and(|found| found.st_mode & 0o1002 == 0o1002);
    let folders = found.filter(|found| !is_for_all(found)).map(|found| found.real);
    if let Err(status) = tell(client, folders.collect(), false).await {
        output::note(format!("warning: {}; the next deploy may need -f", status.message()));
    }
}

async fn tell(client: &mut Client, folders: Vec<PathBuf>, revoke: bool) -> tonic::Result<()> {
    let folders = folders.into_iter().map(|folder| folder.into_os_string().into_vec()).collect();
    client.containers.trust_projects(TrustProjectsRequest { folders, revoke }).await.map(drop)
}

/// Opens a compose file that no option has named. It is judged as it is held: others can have it come and go.
pub(super) fn compose_file(path: &Path) -> io::Result<File> {
    own_folder(split(path).0)?;
    // It may be a link to another project's.
    let real = path.canonicalize()?;
    let found =
        Foreign::of_listed_projects(&[split(path).0, split(&real).0])?.find(path, How::Follow)?;
    found.itself()?;
    check(&found)?;
    found.read()
}

/// An env file that was read before it is known which project it is.
pub(super) struct EnvFile {
    pub(super) text: String,
    /// It gives values, but no compose file.
    pub(super) may_be_anothers: bool,
}

impl EnvFile {
    /// `project`: its folder, as far as that is known. `found_in`: the folder that it is taken for, where nobody has typed its name.
    pub(super) fn read(path: &Path, project: &Path, found_in: Option<&Path>) -> io::Result<Self> {
        let foreign = Foreign::of_listed_projects(&[project])?;
        let found = foreign.find(path, How::Follow)?;
        if found.is_planted && found_in.is_some() {
            return Err(planted(path));
        }
        let text = files::text(found.read()?)?;
        found_in.map(own_folder).transpose()?;
        Ok(Self { text, may_be_anothers: check(&found).is_err() || is_written_file(&found.real)? })
    }
}

/// Holds a folder, unless what is in it may be a container's.
fn own_folder(folder: &Path) -> io::Result<Found> {
    let foreign = Foreign::of_listed_projects(&[folder])?;
    let inside = foreign.find(&folder.join(".env"), How::KeepLink)?;
    if inside.is_foreign {
        check(&inside)?;
    }
    foreign.find(split(&inside.real).0, How::Follow)
}

/// Refuses a file that may not say which project it is.
fn check(found: &Found) -> io::Result<()> {
    match found {
        Found { is_planted: true, .. } => Err(planted(&found.real)),
        Found { is_foreign: true, .. } => Err(io::Error::other(format!(
            "what is in {} may be a container's, and that is not known as a project's folder; name the compose file with -f, \
             or, if containers that write there may say what is deployed, say \"ctl stack trust\" in it",
            split(&found.real).0.display()
        ))),
        _ => Ok(()),
    }
}
