//! What `ctl build` is told, and what it makes of it.

use std::collections::BTreeMap;
use std::env;
use std::io;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, anyhow, bail};
use clap::Args;
use serde_json::json;
use shoal_proto::ByteSize;
use shoal_proto::spec::image_name;
use shoal_proto::v1::build_output::Kind;
use shoal_proto::v1::{BuildDone, BuildSpec, Platform, Ulimit};

use super::context::{Archive, Contexts, Held, Piped, Script, Source, is_address, limited, piped};
use super::export::{Export, Target, around_result};
use super::ignored_flags::Moot;
use super::progress::Style;
use super::run::{Destination, Job, Outcome, build};
use super::secret::{self, Named};
use crate::cli::platform::platform;
use crate::client::Client;
use crate::command::container::options::{self, build_args, pairs, ulimit};
use crate::command::image::push::push;
use crate::host::atomic_file::Unfinished;
use crate::host::untrusted_path::Foreign;
use crate::ui::output;

/// The variable that fixes all times of what is made (reproducible-builds.org).
const EPOCH: &str = "SOURCE_DATE_EPOCH";

/// How it is built, and what becomes of it.
#[derive(Debug, Args)]
pub(super) struct Options {
    /// Name of the image: [HOST[:PORT]/]NAME[:TAG]; it may have several
    #[arg(short, long, value_name = "NAME")]
    tag: Vec<String>,
    /// The Dockerfile; - for standard input [default: Dockerfile in the context]
    #[arg(short, long, value_name = "FILE")]
    file: Option<String>,
    /// Print the image's id alone
    #[arg(short, long)]
    quiet: bool,
    /// Build that stage [default: the last one]
    #[arg(long, value_name = "STAGE")]
    target: Option<String>,
    /// Set an ARG: NAME=VALUE, or NAME for its value here
    #[arg(long, value_name = "ARGUMENT")]
    build_arg: Vec<String>,
    /// Further files, for --from and FROM: NAME=FOLDER, NAME=URL, NAME=docker-image://IMAGE
    #[arg(long, value_name = "CONTEXT")]
    build_context: Vec<String>,
    /// Secret for RUN --mount=type=secret: id=NAME,src=FILE or id=NAME,env=VARIABLE
    #[arg(long, value_name = "SECRET", value_parser = secret::parse)]
    secret: Vec<Named>,
    /// Agent for RUN --mount=type=ssh: default for yours, or NAME=SOCKET
    #[arg(long, value_name = "AGENT")]
    ssh: Vec<String>,
    /// What the image is for: linux/arm64; several make one image for all of them [default: the node's own]
    #[arg(long, value_parser = platform, value_delimiter = ',')]
    platform: Vec<Platform>,
    /// Label of the image: NAME=VALUE
    #[arg(long)]
    label: Vec<String>,
    /// Run all steps again
    #[arg(long)]
    no_cache: bool,
    /// Run the steps of that stage again
    #[arg(long, value_name = "STAGE", value_delimiter = ',')]
    no_cache_filter: Vec<String>,
    /// Ask registries for newer base images
    #[arg(long)]
    pull: bool,
    /// Results of others to take steps from: an image, or type=registry,ref=IMAGE
    #[arg(long, value_name = "CACHE")]
    cache_from: Vec<String>,
    /// Where to leave the results for others: type=registry,ref=IMAGE
    #[arg(long, value_name = "CACHE")]
    cache_to: Vec<String>,
    /// Where the result goes instead of to the node's images: a folder for its files, type=tar,dest=FILE,
    /// type=oci,dest=FILE, type=docker,dest=FILE
    #[arg(short, long, value_name = "OUTPUT", value_parser = Export::parse)]
    output: Vec<Export>,
    /// To the node's images, where it goes anyway unless -o says otherwise
    #[arg(long)]
    load: bool,
    /// Send the image to its registry, too
    #[arg(long)]
    push: bool,
    /// How progress is shown
    #[arg(long, value_enum, default_value = "auto", env = "BUILDKIT_PROGRESS")]
    progress: Style,
    /// Say what the Dockerfile gets wrong, and build nothing
    #[arg(long)]
    check: bool,
    /// The same, as Docker has it
    #[arg(long, hide = true, value_parser = ["build", "check"], default_value = "build")]
    call: String,
    /// Network of RUN: default, none or host
    #[arg(long, value_name = "NETWORK", value_parser = ["", "default", "none", "host"], default_value = "")]
    network: String,
    /// Name in /etc/hosts of RUN: NAME:ADDRESS; the address host-gateway is the node
    #[arg(long, value_name = "NAME:ADDRESS")]
    add_host: Vec<String>,
    /// Size of /dev/shm of RUN: 64m
    #[arg(long, value_name = "SIZE", default_value = "0", hide_default_value = true)]
    shm_size: ByteSize,
    /// Limit of setrlimit(2) for RUN: NAME=SOFT[:HARD]
    #[arg(long, value_name = "LIMIT", value_parser = ulimit)]
    ulimit: Vec<Ulimit>,
    /// What RUN may ask for: network.host, security.insecure
    #[arg(long, value_name = "RIGHT", value_delimiter = ',')]
    allow: Vec<String>,
    /// Write the image's id into a file
    #[arg(long, value_name = "FILE")]
    iidfile: Option<PathBuf>,
    /// Write names, id and digest into a file, as JSON
    #[arg(long, value_name = "FILE")]
    metadata_file: Option<PathBuf>,
    #[command(flatten)]
    moot: Moot,
}

impl Options {
    pub(super) async fn run(self, client: &mut Client, context: &str) -> anyhow::Result<ExitCode> {
        self.moot.tell();
        let exports = self.exports();
        let foreign = &self.foreign(context);
        let mut job = self.job(context, foreign)?;
        self.check_results(foreign)?;
        let style = if self.quiet { Style::Quiet } else { self.progress };
        let mut made = BuildDone::default();
        for (number, export) in exports.iter().enumerate() {
            // All after the first one is in the cache.
            job.spec.no_cache &= number == 0;
            job.spec.pull &= number == 0;
            job.spec.tags.extend(export.names.iter().map(|name| image_name::tagged(name)));
            let destination = Destination { export: export.clone(), foreign: foreign.clone() };
            match build(client, vec![job.clone()], &destination, style, NonZeroUsize::MIN).await? {
                Outcome::Done(mut all) => made = all.pop().unwrap_or_default(),
                Outcome::Ended(code) => return Ok(code),
            }
            for name in job.spec.tags.iter().filter(|_| export.push) {
                let digest = push(client, name, self.quiet).await?;
                if !self.quiet {
                    output::note(format!("Pushed {name}: {digest}"));
                }
                // Its layers are compressed now: people sign and deploy what the registry has.
                made.digest = digest;
            }
        }
        if !job.spec.check {
            self.tell(&made, &job.spec.tags, foreign)?;
        }
        Ok(ExitCode::SUCCESS)
    }

    /// Where the result is to go, to each in a build of its own.
    fn exports(&self) -> Vec<Export> {
        let mut exports = self.output.clone();
        let is_kept = exports.iter().any(|export| export.kind == Kind::Image);
        if !is_kept && (exports.is_empty() || self.load || self.push) {
            exports.push(Export::image());
        }
        for export in exports.iter_mut().filter(|export| export.kind == Kind::Image) {
            export.push |= self.push;
        }
        exports
    }

    fn foreign(&self, context: &str) -> Foreign {
        let named = self.build_context.iter().filter_map(|text| Some(text.split_once('=')?.1));
        let outputs = self.output.iter().filter_map(|export| match &export.target {
            Target::Folder(path) => Some(path.as_path()),
            Target::File(_) | Target::Nowhere | Target::Stdout => None,
        });
        Foreign::default().and(named.chain([context]).map(Path::new).chain(outputs))
    }

    /// Before much work is done.
    fn check_results(&self, foreign: &Foreign) -> anyhow::Result<()> {
        let outputs = self.output.iter().filter_map(|export| match &export.target {
            Target::File(path) | Target::Folder(path) => Some(path),
            Target::Nowhere | Target::Stdout => None,
        });
        let mut results = outputs.chain(&self.iidfile).chain(&self.metadata_file);
        results.try_for_each(|path| foreign.check(path).with_context(|| path.display().to_string()))
    }

    fn job(&self, context: &str, foreign: &Foreign) -> anyhow::Result<Job> {
        let (script, mut contexts) = self.open(context, foreign)?;
        for text in &self.build_context {
            let Some((name, source)) = text.split_once('=') else {
                bail!("--build-context {text}: want NAME=FOLDER, or an address behind it");
            };
            contexts.insert(name.to_owned(), Source::parse(source, foreign)?);
        }
        let args: BTreeMap<String, String> = build_args(&self.build_arg)?;
        let ssh = self.ssh.iter().map(|text| {
            let (id, socket) = text.split_once('=').unwrap_or((text, ""));
            secret::ssh(if id.is_empty() { "default" } else { id }, socket, foreign)
        });
        let mut entitlements = self.allow.clone();
        if self.network == "host" {
            entitlements.push("network.host".to_owned());
        }
        let spec = BuildSpec {
            dockerfile: script.text,
            dockerfile_name: script.name,
            ignore: script.ignore,
            target: self.target.clone().unwrap_or_default(),
            labels: pairs(&self.label),
            tags: self.tag.iter().map(|name| image_name::tagged(name)).collect(),
            platforms: self.platform.clone(),
            secrets: self.secret.iter().map(|one| one.read(foreign)).collect::<Result<_, _>>()?,
            ssh: ssh.collect::<Result<_, _>>()?,
            no_cache: self.no_cache,
            no_cache_filter: self.no_cache_filter.clone(),
            pull: self.pull,
            network: self.network.clone(),
            extra_hosts: self.add_host.iter().map(|text| host(text)).collect::<Result<_, _>>()?,
            cache_from: caches("--cache-from", &self.cache_from),
            cache_to: caches("--cache-to", &self.cache_to),
            source_date_epoch: epoch(&args)?,
            shm_size_bytes: self.shm_size.0,
            ulimits: self.ulimit.clone(),
            entitlements,
            check: self.check || self.call == "check",
            args,
            ..BuildSpec::default()
        };
        Ok(Job::new(String::new(), spec, contexts))
    }

    /// The Dockerfile, and the main context.
    fn open(&self, context: &str, foreign: &Foreign) -> anyhow::Result<(Script, Contexts)> {
        let main = |source| Contexts::from([(String::new(), source)]);
        let file = self.file.as_deref();
        let typed = || -> anyhow::Result<Script> {
            let text =
                limited(io::stdin()).context("can't read the Dockerfile from standard input")?;
            Ok(Script { name: "Dockerfile".to_owned(), text: Some(text), ignore: None })
        };
        // Where nothing is here, the file is one of the context's.
        let there = || Script { name: file.unwrap_or_default().to_owned(), ..Script::default() };
        match (context, file) {
            ("-", Some("-")) => {
                bail!("standard input is the Dockerfile or the context, and not both")
            }
            ("-", _) => match piped(io::stdin()).context("can't read standard input")? {
                Piped::Dockerfile(text) if file.is_none() => {
                    let name = "Dockerfile".to_owned();
                    Ok((Script { name, text: Some(text), ignore: None }, Contexts::new()))
                }
                Piped::Dockerfile(_) => {
                    bail!("standard input is no archive, which -f names a file of")
                }
                Piped::Archive(archive) => {
                    Ok((there(), main(Source::Archive(Archive::new(archive)))))
                }
            },
            (address, _) if is_address(address) => {
                let script = if file == Some("-") { typed()? } else { there() };
                Ok((script, main(Source::Address(address.to_owned()))))
            }
            (folder, _) => {
                let folder = Path::new(folder);
                // One that is not there is told of before its Dockerfile is.
                let held = Held::open(folder, foreign)?;
                let script = match file {
                    Some("-") => typed()?,
                    // From here, as Docker has it, or from the folder, as podman has it too.
                    Some(file) if Path::new(file).exists() => {
                        Script::named(folder, Path::new(file), file.to_owned(), foreign)?
                    }
                    file => Script::of(folder, file.map(Path::new), foreign)?,
                };
                let source = held.source(&script);
                Ok((script, main(source)))
            }
        }
    }

    /// Says what was made, and leaves it in the files that were asked for.
    fn tell(&self, made: &BuildDone, tags: &[String], foreign: &Foreign) -> anyhow::Result<()> {
        if self.quiet && !made.id.is_empty() {
            output::line(&made.id)?;
        }
        if let Some(path) = &self.iidfile {
            write(path, &made.id, foreign)?;
        }
        if let Some(path) = &self.metadata_file {
            let metadata = json!({
                "containerimage.config.digest": made.id,
                "containerimage.digest": made.digest,
                "image.name": tags.join(","),
            });
            write(path, &format!("{metadata:#}\n"), foreign)?;
        }
        Ok(())
    }
}

fn write(path: &Path, text: &str, foreign: &Foreign) -> anyhow::Result<()> {
    let mut file = Unfinished::new(path, &around_result(path, foreign))?;
    file.write(text.as_bytes())?;
    file.finish()
}

/// The time that all of it is to have, where somebody says one.
pub(in crate::command) fn epoch(args: &BTreeMap<String, String>) -> anyhow::Result<Option<i64>> {
    let given = args.get(EPOCH).cloned().or_else(|| env::var(EPOCH).ok());
    let given = given.filter(|text| !text.is_empty());
    let seconds = given.map(|text| text.parse()).transpose();
    seconds.map_err(|_| anyhow!("{EPOCH}: want seconds since 1970"))
}

/// `NAME:ADDRESS`, in either of Docker's forms.
fn host(text: &str) -> anyhow::Result<String> {
    let line = options::host(text).map_err(|error| anyhow!("--add-host {error}"))?;
    Ok(line.replacen('=', ":", 1))
}

/// Those that others can have: what is on this node is used anyway.
pub(in crate::command) fn caches(option: &str, given: &[String]) -> Vec<String> {
    let is_known = |text: &&String| {
        let kind = text.split(',').find_map(|field| field.strip_prefix("type="));
        let is_known = matches!(kind, None | Some("registry" | "inline"));
        if !is_known {
            output::note(format!(
                "warning: {option} {text} has no effect: the node keeps its own cache, and others' are at a \
                 registry: type=registry,ref=IMAGE"
            ));
        }
        is_known
    };
    given.iter().filter(is_known).cloned().collect()
}
