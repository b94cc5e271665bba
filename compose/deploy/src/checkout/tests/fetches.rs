//! Tests of which submodules and LFS files a project fetches.

#![expect(clippy::disallowed_types, reason = "the stand-in appends to the archive of a checkout")]

use std::fs::File;
use std::io::{self, Seek, SeekFrom};

use shoal_proto::StatusExt as _;
use shoal_proto::api::git_source::DEFAULT_FETCH_LIMIT;
use shoal_proto::git_lfs::{LfsFile, POINTER_PREFIX};
use shoal_proto::v1::ErrorReason;
use tonic::Status;

use super::*;

/// Has every LFS object, and the submodules `lib`, `lib/inner` and `vendor`. Those that are named
/// `keys` or `theme` need a grant.
struct Server(File);

impl Server {
    fn append(&mut self, path: &Path, text: &str) {
        let (mut archive, mut header) = (tar::Builder::new(Vec::new()), tar::Header::new_gnu());
        let is_dir = text == "submodule";
        let data = if is_dir { "" } else { text };
        let kind = if is_dir { tar::EntryType::Directory } else { tar::EntryType::Regular };
        header.set_entry_type(kind);
        header.set_mode(0o664);
        header.set_size(data.len() as u64);
        archive.append_data(&mut header, path, data.as_bytes()).unwrap();

        // Git pads an archive to a multiple of 10 KiB.
        let mut bytes = archive.into_inner().unwrap();
        bytes.resize(bytes.len().next_multiple_of(10 << 10), 0);
        self.0.seek(SeekFrom::End(0)).unwrap();
        io::Write::write_all(&mut self.0, &bytes).unwrap();
    }
}

#[tonic::async_trait(?Send)]
impl Fetcher for Server {
    async fn export(&mut self, paths: Vec<std::path::PathBuf>) -> Result<(), Status> {
        panic!("the archive already has {paths:?}");
    }

    async fn add_submodule(&mut self, path: &Path) -> Result<(), Status> {
        let (name, text) = match path.to_str().unwrap() {
            "lib" => ("inner", "submodule"),
            "lib/inner" => ("compose.yaml", "services: {web: {image: a, env_file: ../../large}}"),
            "vendor" => ("keys", "submodule"),
            "keys" | "theme" | "vendor/keys" => {
                let grant = format!("submodule=acme/{}", path.file_name().unwrap().display());
                let denied = Status::failed_precondition("permission denied");
                return Err(denied.with_object(ErrorReason::PermissionRequired, "grant", &grant));
            }
            _ => return Err(Status::failed_precondition("it is on another server")),
        };
        self.append(path, "submodule");
        self.append(&path.join(name), text);
        Ok(())
    }

    async fn add_lfs_files(&mut self, files: Vec<LfsFile>) -> Result<(), Status> {
        files.iter().for_each(|file| self.append(&file.path, "A=1"));
        Ok(())
    }
}

/// Loads a project until nothing more is fetched. Returns the log and the error, one item per line.
async fn complete(compose: &str, dockerfile: &str) -> String {
    let pointer = format!("{POINTER_PREFIX}oid sha256:{}\nsize 3\n", "a".repeat(64));
    let archive = archive(&[
        ("compose.yaml", compose),
        ("app/Dockerfile", dockerfile),
        ("app/foreign", "submodule"),
        ("app/link", "-> foreign/file"),
        ("lib", "submodule"),
        ("keys", "submodule"),
        ("theme", "submodule"),
        ("vendor", "submodule"),
        ("large", &pointer),
        ("media/a", &pointer),
        ("media/b", &pointer),
    ]);
    let lines = Arc::new(Mutex::new(Vec::new()));
    let sink = Arc::clone(&lines);
    let log: LogSink = Arc::new(move |line: &str| sink.lock().push(line.to_owned()));
    let server = Server(archive.try_clone().unwrap().into());
    let mut completer = Completer::new("shop", Box::new(server), Arc::clone(&log));
    let (_waiting, caller) = watch::channel(());
    let observer = Observer::new("shop", caller, DEFAULT_FETCH_LIMIT);

    let error = loop {
        let settings = StackSource { directory: ROOT.to_owned(), ..StackSource::default() };
        let (copy, additions) = (archive.try_clone().unwrap(), Additions::default());
        let parsed = Checkout::parse("shop", settings, &additions, copy, Some(observer.clone()));
        match completer.fetch_for(parsed.as_ref().ok(), &observer).await {
            Ok(true) => {}
            Ok(false) => break parsed.err().map(|error| error.to_string()),
            Err(status) => break Some(status.message().to_owned()),
        }
    };

    let mut lines = lines.lock().clone();
    lines.extend(error);
    lines.join("\n")
}

#[tokio::test]
async fn only_what_the_project_uses_is_fetched() {
    for (compose, expected) in [
        ("services: {web: {image: a}}", ""),
        (
            "include: [lib/inner/compose.yaml]",
            "Adding submodule lib\nAdding submodule lib/inner\nAdding the LFS file large",
        ),
        (
            "services: {web: {image: a, volumes: ['./media:/media']}}",
            "Adding the LFS files media/a and 1 more",
        ),
        (
            "services: {web: {image: a, secrets: [s]}}\nsecrets: {s: {file: large}}",
            "Adding the LFS file large",
        ),
    ] {
        assert_eq!(complete(compose, "").await, expected, "{compose}");
    }
}

#[tokio::test]
async fn submodule_on_another_server_stops_only_a_build_that_reads_it() {
    for (instruction, is_read) in
        [("COPY . /", true), ("COPY link /", true), ("COPY Dockerfile /", false)]
    {
        let dockerfile = format!("FROM scratch\n{instruction}");
        let log = complete("services: {web: {build: app}}", &dockerfile).await;
        assert!(
            log.ends_with(
                "app/foreign is a submodule that cannot be fetched: it is on another server"
            ),
            "{log}"
        );
        assert_eq!(log.contains("warning"), !is_read, "{instruction}");
    }
}

#[tokio::test]
async fn one_command_grants_all_submodules_that_the_project_uses() {
    for (volumes, flags) in [
        ("./theme:/a", "--grant submodule=acme/theme"),
        ("./keys:/a, ./theme:/b", "--grant submodule=acme/keys --grant submodule=acme/theme"),
        ("./theme:/a, ./vendor:/b", "--grant submodule=acme/theme --grant submodule=acme/keys"),
        ("./keys:/a, ./vendor:/b", "--grant submodule=acme/keys"),
    ] {
        let compose = format!("services:\n  web:\n    image: a\n    volumes: [{volumes}]");
        let log = complete(&compose, "").await;
        assert!(log.ends_with(&format!("\"ctl stack source update shop {flags}\"")), "{log}");
    }
}

#[test]
fn context_may_lack_what_no_instruction_reads() {
    let dockerfile = ("app/Dockerfile", "FROM scratch\nCOPY main /");
    assert_eq!(refusal(&[BUILT, dockerfile, ("app/main", ""), ("app/docs", "submodule")]), "");
}
