//! Who may say what is deployed. Without `-f` files are taken because they are there, and a container may have put them
//! there: from its folder they are taken only if the node lists that as a project's (docs/decisions/0035).

use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use clap::Args;
use shoal_compose::Stack;
use shoal_files::split;
use shoal_proto::v1::TrustProjectsRequest;

use crate::client::Client;
use crate::foreign::{Foreign, Found, How, planted};
use crate::output;

#[derive(Debug, Args)]
pub(crate) struct Trust {
    /// The project's folder. Containers that write to it, or to one around it, say what is deployed from there
    #[arg(default_value = ".", value_name = "FOLDER")]
    folder: PathBuf,

    /// Trust it no longer, nor the projects in it, until one is deployed with -f
    #[arg(long)]
    revoke: bool,
}

impl Trust {
    pub(super) async fn run(&self, client: &mut Client) -> anyhow::Result<ExitCode> {
        let found = Foreign::of_listed_projects().find(&self.folder.join(""), How::Follow);
        let found = found.and_then(|found| found.itself().map(|_| found.real));
        let folder =
            found.with_context(|| format!("can't find the folder {}", self.folder.display()))?;
        let shown = folder.display().to_string();
        tell(client, vec![folder], self.revoke).await?;
        output::line(shown)?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Lists the folder of the file that is being deployed, before its services can write there.
pub(super) async fn deployed(client: &mut Client, stack: &Stack) {
    let file = Path::new(".").join(stack.first_file());
    if stack.first_file() == "-" || !file.is_file() {
        return;
    }
    // It may be a link to another folder.
    let files = file.canonicalize().into_iter().chain([file]);
    let folders = files.filter_map(|file| split(&file).0.canonicalize().ok());
    if let Err(status) = tell(client, folders.collect(), false).await {
        output::note(format!("warning: {}; the next deploy may need -f", status.message()));
    }
}

async fn tell(client: &mut Client, folders: Vec<PathBuf>, revoke: bool) -> tonic::Result<()> {
    let folders = folders.into_iter().map(|folder| folder.into_os_string().into_vec()).collect();
    client.containers.trust_projects(TrustProjectsRequest { folders, revoke }).await.map(drop)
}

/// Opens a file that no option has named. It is judged as it is held: others can have it come and go.
pub(super) fn open_unnamed(path: &Path) -> io::Result<File> {
    let found = Foreign::of_listed_projects().find(path, How::Follow)?;
    if found.is_planted {
        return Err(planted(path));
    }
    let file = found.read()?;
    if !file.metadata()?.is_dir() {
        check(&found)?;
    }
    Ok(file)
}

/// Refuses a file that may not say which project it is.
pub(super) fn check(found: &Found) -> io::Result<()> {
    if !found.is_foreign {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "{} may be a container's, and nothing has been deployed from its folder; name the compose file with -f, \
         or, if you have read it and that folder is the project's, say \"ctl stack trust\" there",
        found.real.display()
    )))
}
