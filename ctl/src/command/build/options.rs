//! Parses the options of `ctl build` and converts them to build jobs.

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
use shoal_proto::spec::ulimit;
use shoal_proto::v1::build_output::Kind;
use shoal_proto::v1::{BuildDone, BuildSpec, Platform, Ulimit};

use super::context::{
    Archive, ContextDir, Contexts, Dockerfile, Source, StdinInput, detect_input, is_url,
    read_limited,
};
use super::export::{Export, Target, with_output_dir};
use super::ignored_flags::IgnoredFlags;
use super::progress::Style;
use super::run::{Destination, Job, Outcome, build};
use super::secret::{self, SecretOption};
use crate::cli::platform::platform;
use crate::client::Client;
use crate::command::container::limits::Limits;
use crate::command::container::options::{self, build_args, pairs};
use crate::command::image::push::push_as;
use crate::host::atomic_file::AtomicFile;
use crate::host::untrusted_path::UntrustedDirs;
use crate::ui::output;

/// Variable that fixes the timestamps in build output (reproducible-builds.org).
const EPOCH: &str = "SOURCE_DATE_EPOCH";

/// Options for `ctl build`.
#[derive(Debug, Args)]
pub(super) struct Options {
    /// Image name and tag (format: [HOST[:PORT]/]NAME[:TAG]); can be repeated
    #[arg(short, long, value_name = "NAME")]
    tag: Vec<String>,
    /// Path of the Dockerfile, or - for STDIN [default: Dockerfile in the context]
    #[arg(short, long, value_name = "FILE")]
    file: Option<String>,
    /// Suppress the build output and print the image ID on success
    #[arg(short, long)]
    quiet: bool,
    /// Set the target build stage [default: the last stage]
    #[arg(long, value_name = "STAGE")]
    target: Option<String>,
    /// Set a build-time variable (NAME=VALUE, or NAME to read it from the environment)
    #[arg(long, value_name = "ARGUMENT")]
    build_arg: Vec<String>,
    /// Additional build context (NAME=DIR, NAME=URL or NAME=docker-image://IMAGE)
    #[arg(long, value_name = "CONTEXT")]
    build_context: Vec<String>,
    /// Secret for RUN --mount=type=secret: id=NAME,src=FILE or id=NAME,env=VARIABLE
    #[arg(long, value_name = "SECRET", value_parser = secret::parse)]
    secret: Vec<SecretOption>,
    /// SSH agent socket for RUN --mount=type=ssh ("default" or NAME=SOCKET)
    #[arg(long, value_name = "AGENT")]
    ssh: Vec<String>,
    /// Set the target platforms (e.g. "linux/amd64,linux/arm64") [default: the node's platform]
    #[arg(long, value_parser = platform, value_delimiter = ',')]
    platform: Vec<Platform>,
    /// Set a label on the image (NAME=VALUE)
    #[arg(long)]
    label: Vec<String>,
    /// Do not use the cache when building the image
    #[arg(long)]
    no_cache: bool,
    /// Do not use the cache for the specified stages
    #[arg(long, value_name = "STAGE", value_delimiter = ',')]
    no_cache_filter: Vec<String>,
    /// Always attempt to pull newer base images
    #[arg(long)]
    pull: bool,
    /// External cache source (IMAGE or type=registry,ref=IMAGE)
    #[arg(long, value_name = "CACHE")]
    cache_from: Vec<String>,
    /// Cache export destination (type=registry,ref=IMAGE)
    #[arg(long, value_name = "CACHE")]
    cache_to: Vec<String>,
    /// Output destination instead of the node's image store (DIR, type=tar,dest=FILE,
    /// type=oci,dest=FILE or type=docker,dest=FILE)
    #[arg(short, long, value_name = "OUTPUT", value_parser = Export::parse)]
    output: Vec<Export>,
    /// Store the image on the node (the default without -o)
    #[arg(long)]
    load: bool,
    /// Also push the image to its registry
    #[arg(long)]
    push: bool,
    /// Set the type of progress output
    #[arg(long, value_enum, default_value = "auto", env = "BUILDKIT_PROGRESS")]
    progress: Style,
    /// Check the Dockerfile for problems without building
    #[arg(long)]
    check: bool,
    /// Set the build method; "check" is equivalent to --check
    #[arg(long, hide = true, value_parser = ["build", "check"], default_value = "build")]
    call: String,
    /// Network for RUN instructions: default, host, none, container:NAME or a network
    #[arg(long, value_name = "NETWORK", default_value = "", hide_default_value = true)]
    network: String,
    /// Add an /etc/hosts entry for RUN instructions; "host-gateway" resolves to the node
    #[arg(long, value_name = "NAME:ADDRESS")]
    add_host: Vec<String>,
    /// Size of /dev/shm for RUN instructions (e.g. "64m")
    #[arg(long, value_name = "SIZE", default_value = "0", hide_default_value = true)]
    shm_size: ByteSize,
    /// Set a ulimit for RUN instructions (NAME=SOFT[:HARD])
    #[arg(long, value_name = "LIMIT", value_parser = ulimit::parse)]
    ulimit: Vec<Ulimit>,
    /// Allow a privileged entitlement (network.host, security.insecure)
    #[arg(long, value_name = "RIGHT", value_delimiter = ',')]
    allow: Vec<String>,
    /// Write the image ID to a file
    #[arg(long, value_name = "FILE")]
    iidfile: Option<PathBuf>,
    /// Write the image names, ID and digest to a JSON file
    #[arg(long, value_name = "FILE")]
    metadata_file: Option<PathBuf>,
    /// Parent cgroup for RUN instructions
    #[arg(long, value_name = "GROUP")]
    cgroup_parent: Option<String>,
    #[command(flatten)]
    limits: Limits,
    #[command(flatten)]
    ignored: IgnoredFlags,
}

impl Options {
    pub(super) async fn run(self, client: &mut Client, context: &str) -> anyhow::Result<ExitCode> {
        self.ignored.warn();
        let exports = self.exports();
        exports.iter().filter_map(Export::warning).for_each(output::note);

        let untrusted = &self.untrusted_dirs(context);
        let mut job = self.job(context, untrusted)?;
        self.check_output_paths(untrusted)?;

        let style = if self.quiet { Style::Quiet } else { self.progress };
        let mut built = BuildDone::default();
        for (number, export) in exports.iter().enumerate() {
            // Later outputs reuse the first build's cache.
            if number > 0 {
                job.spec.no_cache = false;
                job.spec.pull = false;
            }
            job.spec
                .tags
                .extend(export.names.iter().map(|name| image_name::with_default_tag(name)));

            let destination = Destination { export: export.clone(), untrusted: untrusted.clone() };
            match build(client, vec![job.clone()], &destination, style, NonZeroUsize::MIN).await? {
                Outcome::Done(mut all) => built = all.pop().unwrap_or_default(),
                Outcome::Exit(code) => return Ok(code),
            }

            for name in job.spec.tags.iter().filter(|_| export.push) {
                let digest = push_as(client, name, export.by_digest, self.quiet).await?;
                if !self.quiet {
                    output::note(format!("Pushed {name}: {digest}"));
                }
                // Pushing compresses the layers and changes the digest. Users sign and deploy the
                // registry's digest.
                built.digest = digest;
            }
        }

        if !job.spec.check {
            self.report_result(&built, &job.spec.tags, untrusted)?;
        }
        Ok(ExitCode::SUCCESS)
    }

    /// Returns the requested outputs. Each is produced by a separate build.
    fn exports(&self) -> Vec<Export> {
        let mut exports = self.output.clone();
        let has_image_output = exports.iter().any(|export| export.kind == Kind::Image);
        let needs_image_output = exports.is_empty() || self.load || self.push;
        if needs_image_output && !has_image_output {
            exports.push(Export::image());
        }
        for export in exports.iter_mut().filter(|export| export.kind == Kind::Image) {
            export.push |= self.push;
        }
        exports
    }

    /// Returns the directories whose symlinks may be malicious: the contexts and the output
    /// directories.
    fn untrusted_dirs(&self, context: &str) -> UntrustedDirs {
        let named = self.build_context.iter().filter_map(|text| Some(text.split_once('=')?.1));
        let outputs = self.output.iter().filter_map(|export| match &export.target {
            Target::Dir(path) => Some(path.as_path()),
            Target::File(_) | Target::Discard | Target::Stdout => None,
        });
        UntrustedDirs::default().with(named.chain([context]).map(Path::new).chain(outputs))
    }

    /// Validates the output paths before the build starts.
    fn check_output_paths(&self, untrusted: &UntrustedDirs) -> anyhow::Result<()> {
        let outputs = self.output.iter().filter_map(|export| match &export.target {
            Target::File(path) | Target::Dir(path) => Some(path),
            Target::Discard | Target::Stdout => None,
        });
        let mut results = outputs.chain(&self.iidfile).chain(&self.metadata_file);
        results
            .try_for_each(|path| untrusted.check(path).with_context(|| path.display().to_string()))
    }

    /// Opens the contexts, reads the secrets, and converts the options to a build job.
    fn job(&self, context: &str, untrusted: &UntrustedDirs) -> anyhow::Result<Job> {
        let (dockerfile, mut contexts) = self.open(context, untrusted)?;
        for text in &self.build_context {
            let Some((name, source)) = text.split_once('=') else {
                bail!(
                    "invalid --build-context {text:?}: expected NAME=DIR, NAME=URL or \
                     NAME=docker-image://IMAGE"
                );
            };
            contexts.insert(name.to_owned(), Source::parse(source, untrusted)?);
        }

        let args: BTreeMap<String, String> = build_args(&self.build_arg)?;
        let ssh = self.ssh.iter().map(|text| {
            let (id, socket) = text.split_once('=').unwrap_or((text, ""));
            secret::ssh(if id.is_empty() { "default" } else { id }, socket, untrusted)
        });
        let mut entitlements = self.allow.clone();
        if self.network == "host" {
            entitlements.push("network.host".to_owned());
        }

        let spec = BuildSpec {
            dockerfile: dockerfile.text,
            dockerfile_name: dockerfile.name,
            ignore: dockerfile.ignore,
            target: self.target.clone().unwrap_or_default(),
            labels: pairs(&self.label),
            tags: self.tag.iter().map(|name| image_name::with_default_tag(name)).collect(),
            platforms: self.platform.clone(),
            secrets: self
                .secret
                .iter()
                .map(|secret| secret.read(untrusted))
                .collect::<Result<_, _>>()?,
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
            limits: (!self.limits.is_empty()).then(|| self.limits.to_proto()),
            cgroup_parent: self.cgroup_parent.clone().unwrap_or_default(),
            entitlements,
            check: self.check || self.call == "check",
            args,
            ..BuildSpec::default()
        };
        Ok(Job { ssh: ssh.collect::<Result<_, _>>()?, ..Job::new(String::new(), spec, contexts) })
    }

    /// Opens the Dockerfile and the main context.
    fn open(
        &self,
        context: &str,
        untrusted: &UntrustedDirs,
    ) -> anyhow::Result<(Dockerfile, Contexts)> {
        let main_context = |source| Contexts::from([(String::new(), source)]);
        let file = self.file.as_deref();
        let from_stdin = || -> anyhow::Result<Dockerfile> {
            let text = read_limited(io::stdin())
                .context("cannot read the Dockerfile from standard input")?;
            Ok(Dockerfile { name: "Dockerfile".to_owned(), text: Some(text), ignore: None })
        };
        // For a remote or streamed context, `-f` is a path within the context.
        let from_context =
            || Dockerfile { name: file.unwrap_or_default().to_owned(), ..Dockerfile::default() };

        match (context, file) {
            ("-", Some("-")) => {
                bail!("cannot read both the Dockerfile and the context from standard input")
            }
            ("-", _) => match detect_input(io::stdin()).context("cannot read standard input")? {
                StdinInput::Dockerfile(text) if file.is_none() => {
                    let name = "Dockerfile".to_owned();
                    Ok((Dockerfile { name, text: Some(text), ignore: None }, Contexts::new()))
                }
                StdinInput::Dockerfile(_) => {
                    bail!("cannot use -f: standard input is a Dockerfile, not a context archive")
                }
                StdinInput::Archive(archive) => {
                    Ok((from_context(), main_context(Source::Archive(Archive::new(archive)))))
                }
            },
            (address, _) if is_url(address) => {
                let dockerfile = if file == Some("-") { from_stdin()? } else { from_context() };
                Ok((dockerfile, main_context(Source::Url(address.to_owned()))))
            }
            (dir, _) => {
                let dir = Path::new(dir);
                // Report a missing context before a missing Dockerfile.
                let context_dir = ContextDir::open(dir, untrusted)?;
                let dockerfile = match file {
                    Some("-") => from_stdin()?,
                    // Try the working directory, as Docker does, and then the context, as Podman
                    // does.
                    Some(file) if Path::new(file).exists() => {
                        Dockerfile::from_path(dir, Path::new(file), file.to_owned(), untrusted)?
                    }
                    file => Dockerfile::from_context(dir, file.map(Path::new), untrusted)?,
                };
                let source = context_dir.source(&dockerfile);
                Ok((dockerfile, main_context(source)))
            }
        }
    }

    /// Prints the image ID in quiet mode and writes `--iidfile` and `--metadata-file`.
    fn report_result(
        &self,
        built: &BuildDone,
        tags: &[String],
        untrusted: &UntrustedDirs,
    ) -> anyhow::Result<()> {
        if self.quiet && !built.id.is_empty() {
            output::line(&built.id)?;
        }
        if let Some(path) = &self.iidfile {
            write(path, &built.id, untrusted)?;
        }
        if let Some(path) = &self.metadata_file {
            let metadata = json!({
                "containerimage.config.digest": built.id,
                "containerimage.digest": built.digest,
                "image.name": tags.join(","),
            });
            write(path, &format!("{metadata:#}\n"), untrusted)?;
        }
        Ok(())
    }
}

fn write(path: &Path, text: &str, untrusted: &UntrustedDirs) -> anyhow::Result<()> {
    let mut file = AtomicFile::new(path, &with_output_dir(path, untrusted))?;
    file.write(text.as_bytes())?;
    file.finish()
}

/// Returns `SOURCE_DATE_EPOCH` from the build arguments or the environment, if set.
pub(in crate::command) fn epoch(args: &BTreeMap<String, String>) -> anyhow::Result<Option<i64>> {
    let given = args.get(EPOCH).cloned().or_else(|| env::var(EPOCH).ok());
    let given = given.filter(|text| !text.is_empty());
    let seconds = given.map(|text| text.parse()).transpose();
    seconds.map_err(|_| anyhow!("invalid {EPOCH}: expected a Unix timestamp in seconds"))
}

/// Normalizes `NAME=ADDRESS` or `NAME:ADDRESS` to `NAME:ADDRESS`.
fn host(text: &str) -> anyhow::Result<String> {
    let line = options::host(text).map_err(|error| anyhow!("--add-host {error}"))?;
    Ok(line.replacen('=', ":", 1))
}

/// Returns the registry and inline cache specs, and warns about other types. The node's local cache
/// is always used.
pub(in crate::command) fn caches(option: &str, given: &[String]) -> Vec<String> {
    let is_known = |text: &&String| {
        let is_known = shoal_deploy::build::is_supported_cache(text);
        if !is_known {
            output::note(format!(
                "warning: {option} {text} has no effect: the node's cache is always used; for an \
                 external cache, use type=registry,ref=IMAGE"
            ));
        }
        is_known
    };
    given.iter().filter(is_known).cloned().collect()
}
