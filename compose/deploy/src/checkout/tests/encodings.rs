//! Tests of commits whose files are not plain UTF-8.

use super::*;

/// Loads a commit that has only `files`, and opens its builds.
fn load(files: &[(&str, &[u8])]) -> Result<Stack, crate::SourceError> {
    let mut archive = tar::Builder::new(Vec::new());
    for &(path, bytes) in files {
        let mut header = tar::Header::new_gnu();
        header.set_mode(0o664);
        header.set_size(bytes.len() as u64);
        archive.append_data(&mut header, path, bytes).unwrap();
    }
    let file = rustix::fs::memfd_create("archive", rustix::fs::MemfdFlags::CLOEXEC).unwrap();
    rustix::io::write(&file, &archive.into_inner().unwrap()).unwrap();

    let project = Some(ComposeProject::default());
    let settings = StackSource { directory: ROOT.to_owned(), project, ..StackSource::default() };
    let (checkout, stack) = Checkout::parse("shop", settings, &Additions::default(), file, None)?;
    crate::build::jobs(&checkout, &stack, &Vec::from_iter(&stack.builds))?;
    Ok(stack)
}

#[test]
fn reads_unicode_and_refuses_other_encodings() {
    crate::encoding_tests::check(|bytes| {
        load(&[("compose.yaml", bytes)]).map_err(|error| error.to_string())
    });
}

#[test]
fn only_the_comments_of_build_files_may_be_in_latin1() {
    let build = |dockerfile: &[u8], ignore: &[u8]| {
        let compose = b"services: {web: {build: .}}".as_slice();
        load(&[("compose.yaml", compose), ("Dockerfile", dockerfile), (".dockerignore", ignore)])
    };
    build(b"# M\xfcller\r\nFROM scratch\r\n", b"# M\xfcller\r\n").unwrap();
    for (result, expected) in [
        (build(b"FROM scratch\nENV A=\xfc", b""), "Dockerfile: line 2 is not valid UTF-8"),
        (build(b"FROM scratch", b"\xfc"), ".dockerignore: line 1 is not valid UTF-8"),
    ] {
        let error = result.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}
