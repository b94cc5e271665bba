//! An in-memory project, and tests that a deploy needs nothing else.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::Path;

use shoal_compose::{LoadOptions, ServiceBuild, SourceFile, Stack};
use shoal_proto::v1::{FileTree, RegistryAuth};

use super::*;
use crate::build::{BuildContext, Job};

pub(crate) struct MemoryProject {
    compose: SourceFile,
    pub(crate) files: BTreeMap<&'static str, &'static str>,
    pub(crate) variables: BTreeMap<String, String>,
    /// The path that the project omits, as an export does.
    pub(crate) omitted: Option<&'static str>,
}

impl MemoryProject {
    pub(crate) fn new(compose: &str) -> Self {
        Self {
            compose: SourceFile::new("compose.yml", compose),
            files: BTreeMap::new(),
            variables: BTreeMap::new(),
            omitted: None,
        }
    }
}

impl BuildContext for String {
    fn image(reference: String) -> Self {
        reference
    }
}

impl ProjectSource for MemoryProject {
    type Context = String;

    fn compose_files(&self) -> Vec<SourceFile> {
        vec![self.compose.clone()]
    }

    fn load_options<'a>(&'a self, name: Option<&'a str>) -> LoadOptions<'a> {
        LoadOptions {
            project_name: name,
            default_name: "shop",
            working_dir: "/shop",
            environment: &self.variables,
            profiles: &[],
        }
    }

    fn env_files(&self) -> Vec<SourceFile> {
        Vec::from_iter(
            self.files.get("/shop/.env").map(|text| SourceFile::new("/shop/.env", *text)),
        )
    }

    fn walk_files(&self, _: &Stack, path: &str) -> io::Result<FileWalker> {
        let (files, top) = (self.files.clone(), path.to_owned());
        Ok(Box::new(move |visit| {
            for (path, text) in files {
                let Ok(name) = Path::new(path).strip_prefix(&top) else { continue };
                let (size, reader) = (text.len() as u64, &mut text.as_bytes());
                match text.strip_prefix("-> ") {
                    Some(target) => visit(name, ProjectEntry::Symlink(Path::new(target)))?,
                    None => {
                        visit(name, ProjectEntry::File { mode: 0o644, size, digest: None, reader })?
                    }
                }
            }
            Ok(())
        }))
    }

    fn read_text(&self, path: &str) -> io::Result<String> {
        Ok((*self.files.get(path).ok_or(ErrorKind::NotFound)?).to_owned())
    }

    fn read_file(&self, _: &Stack, path: &str, _: usize) -> io::Result<Vec<u8>> {
        self.read_text(path).map(String::into_bytes)
    }

    fn is_dir(&self, path: &str) -> io::Result<bool> {
        let is_dir = self.files.keys().any(|file| file.starts_with(&format!("{path}/")));
        if is_dir { Ok(true) } else { self.read_text(path).map(|_| false) }
    }

    fn is_modified_since(&self, path: &str, _: std::time::SystemTime) -> bool {
        self.files.get(path) == Some(&"modified")
    }

    fn read_tree(&self, _: &Stack, path: &str) -> Result<FileTree, TreeError> {
        let is_large =
            |(file, text): (&&str, &&str)| file.starts_with(path) && text.len() > MAX_TREE_SIZE;
        if self.files.iter().any(is_large) {
            Err(TreeError::TooLarge)
        } else {
            Ok(FileTree::default())
        }
    }

    fn archive(&self, _: &Stack, _: &str, _: bool) -> io::Result<ArchiveWriter> {
        Ok(Box::new(|_| Ok(())))
    }

    fn is_omitted(&self, path: &str) -> bool {
        self.omitted == Some(path)
    }

    fn writing_service(&self, _: &Stack, _: &str) -> Option<String> {
        None
    }

    fn is_untrusted(&self, _: &Stack, _: &str) -> bool {
        false
    }

    fn boot_id(&self) -> Option<String> {
        None
    }

    fn credentials(&self, _: &str) -> Option<RegistryAuth> {
        None
    }

    fn open_builds(
        &self,
        _: &Stack,
        builds: &[&ServiceBuild],
    ) -> Vec<Result<Job<String>, SourceError>> {
        builds
            .iter()
            .map(|build| Ok(Job::new(build.name.clone(), build.spec.clone(), BTreeMap::new())))
            .collect()
    }
}

#[test]
fn files_and_variables_come_only_from_the_source() {
    let compose = "services: {web: {image: web, secrets: [key]}}\nsecrets: {key: {file: $PATH}}";
    let mut source = MemoryProject::new(compose);
    source.variables.insert("PATH".to_owned(), "/etc/passwd".to_owned());
    let mut stack = load(&source, None).unwrap();
    let error = read_files(&source, &mut stack).unwrap_err();
    let DeployError::InvalidProject { errors } = error else { panic!("{error}") };
    assert_eq!(errors.as_slice()[0].line, 2);

    source.files.insert("/etc/passwd", "uploaded");
    read_files(&source, &mut stack).unwrap();
    assert_eq!(stack.spec.payloads[0].data, b"uploaded");
}

#[test]
fn only_a_digest_in_the_files_makes_an_image_fixed() {
    let digest = format!("sha256:{}", "0".repeat(64));
    let mut source = MemoryProject::new("services: {a: {image: 'a:1@$DIGEST'}, b: {image: 'b:1'}}");
    source.variables.insert("DIGEST".to_owned(), digest.clone());
    let mut stack = load(&source, None).unwrap();
    let resolved = shoal_proto::v1::BuildDone { digest: digest.clone(), ..Default::default() };
    build::pin(&mut stack, &["b:1".to_owned()], &[resolved]);

    assert_eq!(stored_source::fixed_images(&stack, 12), [format!("a:1@{digest}")]);
    assert!(stored_source::fixed_images(&stack, 11).is_empty());
}
