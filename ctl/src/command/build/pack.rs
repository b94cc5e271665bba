//! Uploads context directories as tar archives to an agent that cannot read them in place. Files
//! excluded by `.dockerignore` or cached by the agent are omitted.

use std::io::{self, ErrorKind, Read};
use std::path::Path;
use std::sync::mpsc::Receiver;

use anyhow::{anyhow, bail};
use rustix::fs::FileType;
use shoal_deploy::build::ContextWriter;
use shoal_dockerfile::{Ignore, Matches};
use shoal_files::{Entry, Packer, Walk, kind};
use shoal_proto::v1::{BuildRequest, CachedFiles};
use tokio::sync::mpsc::Sender;

use super::context::{ContextDir, Contexts, Source};
use super::context_manifest::{CachedVersions, manifest_entry};

/// Uploads the local contexts in sequence, blocking the calling thread. `responses` receives the
/// agent's responses to manifests. `no_cache` disregards the agent's cached files.
///
/// # Errors
///
/// Returns an error if a context cannot be read. A stream closed by the agent is not an error here,
/// because the agent reports the cause.
pub(super) fn send(
    contexts: &Contexts,
    requests: &Sender<BuildRequest>,
    responses: &Receiver<CachedFiles>,
    no_cache: bool,
) -> anyhow::Result<()> {
    for (name, source) in contexts {
        let mut messages = ContextWriter::new(name, requests);
        let sent = match source {
            Source::Dir(context_dir) => send_dir(context_dir, &mut messages, responses, no_cache),
            Source::Archive(archive) => match archive.take() {
                Some(mut archive) => send_archive(&mut archive, &mut messages),
                None => bail!(
                    "standard input can only be read once; run a separate build for each output"
                ),
            },
            Source::Url(_) | Source::Image(_) => continue,
        };

        match sent.and_then(|()| Ok(messages.finish()?)) {
            Err(error) if is_closed(&error) => return Ok(()),
            sent => sent?,
        }
    }
    Ok(())
}

fn is_closed(error: &anyhow::Error) -> bool {
    let cause = error.downcast_ref::<io::Error>();
    cause.is_some_and(|error| error.kind() == ErrorKind::BrokenPipe)
}

fn send_archive(archive: &mut dyn Read, messages: &mut ContextWriter<'_>) -> anyhow::Result<()> {
    io::copy(archive, messages).map(drop).map_err(|error| match error.kind() {
        ErrorKind::BrokenPipe => error.into(),
        _ => anyhow!("cannot read the archive: {error}"),
    })
}

/// Sends a manifest of the directory, then an archive of the files that the agent has not cached.
fn send_dir(
    context_dir: &ContextDir,
    messages: &mut ContextWriter<'_>,
    responses: &Receiver<CachedFiles>,
    no_cache: bool,
) -> anyhow::Result<()> {
    let ignore = parse_ignore_rules(context_dir)?;
    let mut send = || {
        let mut list = Vec::new();
        walk_included(context_dir, &ignore, |entry| {
            list.push(manifest_entry(entry));
            Ok(())
        })?;
        messages.list(&list)?;
        let response = responses.recv().map_err(|_| ErrorKind::BrokenPipe)?;
        let cached =
            CachedVersions::new(&list, &if no_cache { CachedFiles::default() } else { response });

        let mut packer = Packer::new(&mut *messages);
        walk_included(context_dir, &ignore, |entry| match cached.has(entry)? {
            true => Ok(()),
            false => packer.add_entry(&entry.path, entry),
        })?;
        packer.finish().map(drop)
    };

    send().map_err(|error: io::Error| match error.kind() {
        ErrorKind::BrokenPipe => error.into(),
        _ => anyhow!("cannot read directory {}: {error}", context_dir.path.display()),
    })
}

fn parse_ignore_rules(context_dir: &ContextDir) -> anyhow::Result<Ignore> {
    let text = context_dir.ignore_rules()?;
    Ignore::parse(".dockerignore", &text).map_err(|errors| anyhow!("{errors}"))
}

/// Visits every entry that is not ignored, preceded by its parent directories.
fn walk_included(
    context_dir: &ContextDir,
    ignore: &Ignore,
    mut visit: impl FnMut(&Entry) -> io::Result<()>,
) -> io::Result<()> {
    let mut walk = Walk::new(&context_dir.dir);
    // Match state of each ancestor. An ignored ancestor's entry is deferred until a descendant is
    // included.
    let mut ancestors: Vec<(Matches, Option<Entry>)> = Vec::new();
    while let Some(entry) = walk.next()? {
        ancestors.truncate(entry.path.components().count() - 1);
        let path = entry.path.to_string_lossy().into_owned();
        let parent_matches =
            ancestors.last().map(|(matches, _)| matches.clone()).unwrap_or_default();
        let matches = ignore.matches(&path, &parent_matches);
        let is_dir = kind(&entry.stat) == FileType::Directory;

        if matches.is_ignored() {
            if is_dir && ignore.ignores_all_in(&path, &matches) {
                walk.skip_dir();
            } else if is_dir {
                ancestors.push((matches, Some(entry)));
            }
            continue;
        }

        for dir in ancestors.iter_mut().filter_map(|(_, dir)| dir.take()) {
            visit(&dir)?;
        }
        visit(&entry).map_err(|error| with_path(&entry.path, error))?;
        if is_dir {
            ancestors.push((matches, None));
        }
    }
    Ok(())
}

fn with_path(path: &Path, error: io::Error) -> io::Error {
    match error.kind() {
        ErrorKind::BrokenPipe => error,
        kind => io::Error::new(kind, format!("{}: {error}", path.display())),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use shoal_proto::v1::build_request::Request;

    use super::*;

    #[test]
    fn archive_honors_dockerignore_and_includes_parents() {
        let dir = tempfile::tempdir().unwrap();
        for file in ["app/main.c", "out/deep/a.o", "out/deep/keep", "target/x", "Dockerfile"] {
            let path = dir.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        symlink("/etc", dir.path().join("link")).unwrap();
        let names = |ignore: Option<&str>| -> Vec<String> {
            let ignore = ignore.map(str::to_owned);
            let context_dir =
                ContextDir { ignore, ..ContextDir::open(dir.path(), &Default::default()).unwrap() };
            let mut packer = Packer::new(Vec::new());
            walk_included(&context_dir, &parse_ignore_rules(&context_dir).unwrap(), |entry| {
                packer.add_entry(&entry.path, entry)
            })
            .unwrap();
            let archive = packer.finish().unwrap();
            let mut archive = tar::Archive::new(&archive[..]);
            let entries = archive.entries().unwrap();
            entries.map(|entry| entry.unwrap().path().unwrap().display().to_string()).collect()
        };
        let wanted = ["Dockerfile", "app/", "app/main.c", "link", "out/", "out/deep/"];
        let rules = "target\nout\n!out/deep/keep\n";
        assert_eq!(names(Some(rules)), [&wanted[..], &["out/deep/keep"]].concat());
        fs::write(dir.path().join(".dockerignore"), "*\n!app\n").unwrap();
        assert_eq!(names(None), ["app/", "app/main.c"]);
    }

    #[test]
    fn each_context_ends_with_an_empty_message() {
        let (sender, mut messages) = tokio::sync::mpsc::channel(8);
        let archive = |text: &'static str| {
            Source::Archive(super::super::context::Archive::new(text.as_bytes()))
        };
        let contexts = Contexts::from([
            (String::new(), archive("one")),
            ("image".to_owned(), Source::Image("busybox".to_owned())),
            ("more".to_owned(), archive("two")),
        ]);
        let (_, responses) = std::sync::mpsc::channel();
        send(&contexts, &sender, &responses, false).unwrap();
        drop(sender);
        let mut sent = Vec::new();
        while let Some(message) = messages.blocking_recv() {
            let Some(Request::Archive(archive)) = message.request else { panic!("no archive") };
            sent.push((archive.context, archive.data.to_vec()));
        }
        let part = |name: &str, data: &str| (name.to_owned(), data.as_bytes().to_vec());
        assert_eq!(sent, [part("", "one"), part("", ""), part("more", "two"), part("more", "")]);
        let again =
            send(&contexts, &tokio::sync::mpsc::channel(8).0, &responses, false).unwrap_err();
        assert!(again.to_string().contains("can only be read once"));
    }
}
