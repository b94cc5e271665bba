//! Uploads context directories as tar archives to an agent that cannot read them in place. Files
//! excluded by `.dockerignore` or cached by the agent are omitted.

use std::io::{self, ErrorKind, Read, Write};
use std::path::Path;
use std::sync::mpsc::Receiver;

use anyhow::{anyhow, bail};
use rustix::fs::FileType;
use shoal_dockerfile::{Ignore, Matches};
use shoal_files::{Entry, Packer, Walk, kind};
use shoal_proto::v1::build_request::Request;
use shoal_proto::v1::{BuildRequest, ContextArchive, ContextList, KeptFiles, ListedFile};
use tokio::sync::mpsc::Sender;

use super::context::{Contexts, Held, Source};
use super::context_manifest::{Kept, listed};

/// Target size in bytes of an archive message.
const CHUNK: usize = 128 << 10;
/// Maximum number of manifest entries per message. A path can be up to 4 KiB.
const LISTED: usize = 500;

/// Uploads the local contexts in sequence, blocking the calling thread. `answers` receives the
/// agent's responses to manifests. `is_fresh` disregards the agent's cached files.
///
/// # Errors
///
/// Returns an error if a context cannot be read. A stream closed by the agent is not an error here,
/// because the agent reports the cause.
pub(super) fn send(
    contexts: &Contexts,
    requests: &Sender<BuildRequest>,
    answers: &Receiver<KeptFiles>,
    is_fresh: bool,
) -> anyhow::Result<()> {
    for (name, source) in contexts {
        let mut messages = Messages { context: name, requests, buffer: Vec::with_capacity(CHUNK) };
        let sent = match source {
            Source::Folder(held) => folder(held, &mut messages, answers, is_fresh),
            Source::Archive(archive) => match archive.take() {
                Some(mut archive) => whole(&mut archive, &mut messages),
                None => bail!("standard input can only be read once; run a separate build for each output"),
            },
            Source::Address(_) | Source::Image(_) => continue,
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

fn whole(archive: &mut dyn Read, messages: &mut Messages<'_>) -> anyhow::Result<()> {
    io::copy(archive, messages).map(drop).map_err(|error| match error.kind() {
        ErrorKind::BrokenPipe => error.into(),
        _ => anyhow!("cannot read the archive: {error}"),
    })
}

fn folder(
    held: &Held,
    messages: &mut Messages<'_>,
    answers: &Receiver<KeptFiles>,
    is_fresh: bool,
) -> anyhow::Result<()> {
    let ignore = ignored(held)?;
    let mut send = || {
        let mut list = Vec::new();
        each(held, &ignore, |entry| {
            list.push(listed(entry));
            Ok(())
        })?;
        messages.list(&list)?;
        let answer = answers.recv().map_err(|_| ErrorKind::BrokenPipe)?;
        let kept = Kept::of(&list, &if is_fresh { KeptFiles::default() } else { answer });
        let mut packer = Packer::new(&mut *messages);
        each(held, &ignore, |entry| match kept.has(entry)? {
            true => Ok(()),
            false => packer.add_entry(&entry.path, entry),
        })?;
        packer.finish().map(drop)
    };
    send().map_err(|error: io::Error| match error.kind() {
        ErrorKind::BrokenPipe => error.into(),
        _ => anyhow!("cannot read directory {}: {error}", held.path.display()),
    })
}

fn ignored(held: &Held) -> anyhow::Result<Ignore> {
    let text = held.rules()?;
    Ignore::parse(".dockerignore", &text).map_err(|errors| anyhow!("{errors}"))
}

/// Visits every entry that is not ignored, preceded by its parent directories.
fn each(
    held: &Held,
    ignore: &Ignore,
    mut take: impl FnMut(&Entry) -> io::Result<()>,
) -> io::Result<()> {
    let mut walk = Walk::new(&held.folder);
    // Match state of each ancestor. An ignored ancestor's entry is deferred until a descendant is
    // included.
    let mut above: Vec<(Matches, Option<Entry>)> = Vec::new();
    while let Some(entry) = walk.next()? {
        above.truncate(entry.path.components().count() - 1);
        let path = entry.path.to_string_lossy().into_owned();
        let of_folder = above.last().map(|(matches, _)| matches.clone()).unwrap_or_default();
        let matches = ignore.matches(&path, &of_folder);
        let is_folder = kind(&entry.found) == FileType::Directory;
        if matches.is_ignored() {
            if is_folder && ignore.ignores_all_in(&path, &matches) {
                walk.leave();
            } else if is_folder {
                above.push((matches, Some(entry)));
            }
            continue;
        }
        for folder in above.iter_mut().filter_map(|(_, folder)| folder.take()) {
            take(&folder)?;
        }
        take(&entry).map_err(|error| about(&entry.path, error))?;
        if is_folder {
            above.push((matches, None));
        }
    }
    Ok(())
}

fn about(path: &Path, error: io::Error) -> io::Error {
    match error.kind() {
        ErrorKind::BrokenPipe => error,
        kind => io::Error::new(kind, format!("{}: {error}", path.display())),
    }
}

/// A writer that streams one context as build request messages.
struct Messages<'a> {
    context: &'a str,
    requests: &'a Sender<BuildRequest>,
    buffer: Vec<u8>,
}

impl Messages<'_> {
    fn send(&mut self) -> io::Result<()> {
        let data = std::mem::take(&mut self.buffer).into();
        let archive = ContextArchive { context: self.context.to_owned(), data };
        self.request(Request::Archive(archive))
    }

    fn list(&self, files: &[ListedFile]) -> io::Result<()> {
        files.chunks(LISTED).chain([&[][..]]).try_for_each(|files| {
            let (context, files) = (self.context.to_owned(), files.to_vec());
            self.request(Request::List(ContextList { context, files }))
        })
    }

    fn request(&self, request: Request) -> io::Result<()> {
        let message = BuildRequest { request: Some(request) };
        self.requests.blocking_send(message).map_err(|_| ErrorKind::BrokenPipe.into())
    }

    /// Flushes the buffer and sends the empty message that terminates the context.
    fn finish(mut self) -> io::Result<()> {
        self.flush()?;
        self.send()
    }
}

impl Write for Messages<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= CHUNK {
            self.flush()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() { Ok(()) } else { self.send() }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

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
            let held = Held { ignore, ..Held::open(dir.path(), &Default::default()).unwrap() };
            let mut packer = Packer::new(Vec::new());
            each(&held, &ignored(&held).unwrap(), |entry| packer.add_entry(&entry.path, entry))
                .unwrap();
            let archive = packer.finish().unwrap();
            let mut archive = tar::Archive::new(&archive[..]);
            let entries = archive.entries().unwrap();
            entries.map(|it| it.unwrap().path().unwrap().display().to_string()).collect()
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
        let (_, answers) = std::sync::mpsc::channel();
        send(&contexts, &sender, &answers, false).unwrap();
        drop(sender);
        let mut sent = Vec::new();
        while let Some(message) = messages.blocking_recv() {
            let Some(Request::Archive(archive)) = message.request else { panic!("no archive") };
            sent.push((archive.context, archive.data.to_vec()));
        }
        let part = |name: &str, data: &str| (name.to_owned(), data.as_bytes().to_vec());
        assert_eq!(sent, [part("", "one"), part("", ""), part("more", "two"), part("more", "")]);
        let again = send(&contexts, &tokio::sync::mpsc::channel(8).0, &answers, false).unwrap_err();
        assert!(again.to_string().contains("can only be read once"));
    }
}
