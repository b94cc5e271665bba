//! Implements `ctl stack init`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Component, Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, bail, ensure};
use clap::{Args, FromArgMatches as _};
use shoal_compose::normalize_project_name;
use shoal_docker::object;
use shoal_proto::v1::templates_client::TemplatesClient;
use shoal_proto::v1::{
    ListTemplatesRequest, ProjectFile, RenderTemplateRequest, RenderTemplateResponse, TemplateEntry,
};

use super::deploy::Deploy;
use super::export::{self, repository_layout};
use super::plan::Plan;
use crate::client::Client;
use crate::ui::listing::{Format, ListArgs, Row, Table};
use crate::ui::output;

const COMPOSE_FILE: &str = "compose.yaml";
const ENV_FILE: &str = ".env";
/// Leaves room for the names in a terminal of 100 columns.
const DESCRIPTION_WIDTH: usize = 64;

const TABLE: Table<'_> = Table {
    headers: &[
        ("Name", "NAME"),
        ("Title", "TITLE"),
        ("Version", "VERSION"),
        ("Summary", "DESCRIPTION"),
        ("Description", "DESCRIPTION"),
        ("Tags", "TAGS"),
        ("UnavailableReason", "UNAVAILABLE"),
    ],
    shown: &["Name", "Summary"],
};

/// Create a project from a template and show its plan, or list the templates.
///
/// Writes compose.yaml, .env with new passwords, and files/. Nothing is deployed, and the project keeps
/// no link to its template. The templates postgres and mariadb are built in. The others come from a
/// public catalog, which the node fetches on first use.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  ctl stack init --search analytics\n  ctl stack init --template plausible --domain stats.example.com ./stats\n  ctl stack init --template postgres ./db"
)]
pub(crate) struct Init {
    /// Directory to write, whose name becomes the stack name; must be new or empty [default: the
    /// template's name]
    #[arg(requires = "template")]
    dir: Option<PathBuf>,

    /// Template to use; omit it to list the templates
    #[arg(long, value_name = "NAME", conflicts_with_all = ["format", "quiet"])]
    template: Option<String>,

    /// List only the templates whose name, description or tags contain these words
    #[arg(long, value_name = "WORDS", conflicts_with = "template")]
    search: Option<String>,

    /// Host name at which the application is served with HTTPS
    #[arg(long, value_name = "HOST", requires = "template")]
    domain: Option<String>,

    /// Email address of the application's first user, if the template asks for one
    #[arg(long, value_name = "ADDRESS", requires = "template")]
    email: Option<String>,

    /// Admit only this IP address or network to the application; repeat for several
    #[arg(long, value_name = "CIDR", requires = "template")]
    allow: Vec<String>,

    /// Set a variable of .env; repeat for several
    #[arg(long, value_name = "NAME=VALUE", requires = "template")]
    var: Vec<String>,

    #[command(flatten)]
    list: ListArgs,
}

impl Init {
    pub(super) async fn run(self, client: &mut Client) -> anyhow::Result<ExitCode> {
        let Some(template) = &self.template else {
            return list(client, self.search.as_deref().unwrap_or_default(), &self.list).await;
        };
        let dir = self.dir.clone().unwrap_or_else(|| normalize_project_name(template).into());
        require_unused(&dir)?;

        let request = self.request(template, stack_name(&dir)?)?;
        let stack = request.stack.clone();
        let mut templates = TemplatesClient::new(client.transport());
        let rendered = templates.render_template(request).await?.into_inner();
        require_values(template, &rendered)?;

        let files = rendered.project.clone().unwrap_or_default().files;
        write_project(&dir, &files)?;
        print_summary(&dir, &rendered)?;

        let code = show_plan(client, &dir, &stack).await.with_context(|| {
            format!("the project is in {}, but cannot be deployed as it is", dir.display())
        })?;
        let compose_file = dir.join(COMPOSE_FILE).display().to_string();
        let quoted = shlex::try_quote(&compose_file)?;
        output::line(format!("Review the files, then run: ctl stack deploy -f {quoted}"))?;
        Ok(code)
    }

    fn request(&self, template: &str, stack: String) -> anyhow::Result<RenderTemplateRequest> {
        let mut variables = BTreeMap::new();
        for assignment in &self.var {
            let (name, value) =
                assignment.split_once('=').context("invalid --var: expected NAME=VALUE")?;
            variables.insert(name.to_owned(), value.to_owned());
        }

        Ok(RenderTemplateRequest {
            template: template.to_owned(),
            stack,
            domain: self.domain.as_deref().unwrap_or_default().to_ascii_lowercase(),
            email: self.email.clone().unwrap_or_default(),
            variables,
            allow: self.allow.clone(),
        })
    }
}

async fn list(client: &mut Client, search: &str, args: &ListArgs) -> anyhow::Result<ExitCode> {
    let mut templates = TemplatesClient::new(client.transport());
    let listed = templates.list_templates(ListTemplatesRequest::default()).await?.into_inner();

    let mut found = listed.templates;
    found.retain(|entry| has_words(entry, search));
    let rows: Vec<Row> = found.iter().map(row).collect();
    args.print(TABLE, &rows, &found)?;

    if !listed.catalog_error.is_empty() {
        bail!("only the built-in templates are listed: {}", listed.catalog_error);
    }
    if !args.quiet && matches!(args.listing.format, Format::Table) {
        output::note("To use one, run: ctl stack init --template NAME --domain HOST DIR");
    }
    Ok(ExitCode::SUCCESS)
}

fn has_words(entry: &TemplateEntry, search: &str) -> bool {
    let TemplateEntry { name, title, description, tags, .. } = entry;
    let text = format!("{name} {title} {description} {}", tags.join(" ")).to_lowercase();
    search.to_lowercase().split_whitespace().all(|word| text.contains(word))
}

fn row(entry: &TemplateEntry) -> Row {
    let summary = match entry.unavailable_reason.as_str() {
        "" => entry.description.clone(),
        reason => format!("Unavailable: {reason}"),
    };
    let fields = object! {
        "Name": &entry.name,
        "Title": &entry.title,
        "Version": &entry.version,
        "Summary": output::truncate(&summary, DESCRIPTION_WIDTH),
        "Description": &entry.description,
        "Tags": entry.tags.join(","),
        "UnavailableReason": &entry.unavailable_reason,
    };
    Row::new(entry.name.as_str(), fields)
}

/// Fails unless `dir` is new or empty. Its `.env` may be the only copy of a database's password.
fn require_unused(dir: &Path) -> anyhow::Result<()> {
    let shown = dir.display();
    let is_empty = match fs::read_dir(dir) {
        Ok(mut entries) => entries.next().is_none(),
        Err(error) if error.kind() == ErrorKind::NotFound => true,
        Err(error) => return Err(error).with_context(|| format!("cannot use {shown}")),
    };
    ensure!(is_empty, "{shown} is not empty, and nothing is overwritten; name a new directory");
    Ok(())
}

fn stack_name(dir: &Path) -> anyhow::Result<String> {
    let absolute = std::path::absolute(dir).unwrap_or_default();
    let name = normalize_project_name(&absolute.file_name().unwrap_or_default().to_string_lossy());
    ensure!(!name.is_empty(), "cannot derive a stack name from {dir:?}; name another directory");
    Ok(name)
}

fn require_values(template: &str, rendered: &RenderTemplateResponse) -> anyhow::Result<()> {
    let required = rendered.fields.iter().filter(|field| field.required);
    let flags: Vec<String> = required.map(|field| format!("--var {}=VALUE", field.name)).collect();
    ensure!(flags.is_empty(), "template {template} needs more values; add {}", flags.join(" "));
    Ok(())
}

/// Writes the files to `dir`, which only its owner can enter afterwards.
fn write_project(dir: &Path, files: &[ProjectFile]) -> anyhow::Result<()> {
    let paths: Vec<String> = files.iter().map(|file| file.path.clone()).collect();
    let stray = paths.iter().map(String::as_str).find(|path| !is_project_path(path));
    if let Some(path) = stray.or_else(|| repository_layout::find(&paths)) {
        bail!("the template has the file {path:?}, which is not safe to write");
    }

    export::create_private_dir(dir)?;
    for file in files {
        let path = dir.join(&file.path);
        let written = match file.path.as_str() {
            ENV_FILE => write_private(&path, &file.content),
            _ => export::write(&path, &file.content, file.executable),
        };
        written.with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}

fn is_project_path(path: &str) -> bool {
    let is_plain = Path::new(path).components().all(|part| matches!(part, Component::Normal(_)));
    matches!(path, COMPOSE_FILE | ENV_FILE) || (is_plain && path.starts_with("files/"))
}

fn write_private(path: &Path, content: &[u8]) -> io::Result<()> {
    File::options().write(true).create_new(true).mode(0o600).open(path)?.write_all(content)
}

fn print_summary(dir: &Path, rendered: &RenderTemplateResponse) -> anyhow::Result<()> {
    let TemplateEntry { title, origin, license, .. } =
        rendered.template.clone().unwrap_or_default();
    let license = if license.is_empty() { "unknown" } else { license.as_str() };
    output::line(format!("Wrote {title} to {}, with its settings in {ENV_FILE}", dir.display()))?;
    output::line(format!("Template: {origin} (license: {license})"))?;
    for url in &rendered.urls {
        output::line(format!("URL: {url}"))?;
    }

    rendered.notes.iter().for_each(output::note);
    let empty: Vec<&str> = rendered.fields.iter().map(|field| field.name.as_str()).collect();
    if !empty.is_empty() {
        output::note(format!("Variables in {ENV_FILE} that have no value: {}.", empty.join(", ")));
    }
    output::line("")
}

/// Does what `ctl stack plan -f DIR/compose.yaml STACK` does.
async fn show_plan(client: &mut Client, dir: &Path, stack: &str) -> anyhow::Result<ExitCode> {
    let mut file_flag = std::ffi::OsString::from("--file=");
    file_flag.push(dir.join(COMPOSE_FILE));
    let words = ["plan".into(), file_flag, stack.into()];

    let arguments = Deploy::augment_args(clap::Command::new("plan")).try_get_matches_from(words)?;
    let deploy = Deploy::from_arg_matches(&arguments)?;
    let loaded = deploy.load()?;
    Plan::of(deploy).run(client, loaded).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_files_of_a_project_are_written() {
        for paths in [
            &["../compose.yaml"][..],
            &["/etc/profile"],
            &["compose.override.yaml"],
            &["files/../../.bashrc"],
            &["files/.git/config"],
            &["files/HEAD", "files/objects/a", "files/refs/a"],
        ] {
            let parent = tempfile::tempdir().unwrap();
            let dir = parent.path().join("app");
            let file = |path: &&str| ProjectFile { path: (*path).to_owned(), ..Default::default() };
            let files: Vec<ProjectFile> = paths.iter().map(file).collect();

            assert!(write_project(&dir, &files).is_err(), "{paths:?}");
            assert!(!dir.exists(), "{paths:?}");
        }
    }
}
