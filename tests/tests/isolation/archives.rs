//! Archive path traversal attacks, and races between `cp` and a container that changes the copied
//! paths.

use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::PathBuf;
use std::process::Command;

use serde_json::json;
use shoal_tests::{binary, test_artifact};
use tar::{Builder, EntryType, Header};

use super::fixture::{Lab, UP};

/// An archive entry: type, name and link target.
type Entry<'a> = (EntryType, &'a str, &'a str);

/// Writes a tar archive without validating entry names.
fn archive(lab: &Lab, name: &str, entries: &[Entry<'_>]) -> PathBuf {
    let path = lab.agent.dir().join(name);
    let mut builder = Builder::new(File::create(&path).unwrap());
    for (kind, name, link) in entries {
        let mut header = Header::new_gnu();
        header.set_entry_type(*kind);
        header.set_mode(0o755);
        header.set_size(0);
        let old = header.as_old_mut();
        old.name[..name.len()].copy_from_slice(name.as_bytes());
        old.linkname[..link.len()].copy_from_slice(link.as_bytes());
        header.set_cksum();
        builder.append(&header, std::io::empty()).unwrap();
    }
    builder.finish().unwrap();
    path
}

/// CVE-2014-6407, CVE-2014-9356, CVE-2014-9357 and later variants, through `cp` and through
/// `import`, which extracts the same way as a pull.
#[test]
fn archive_extraction_stays_in_target_dir() {
    let Some(lab) = Lab::open() else { return };
    let (host, flag) = (lab.host().display().to_string(), lab.flag());
    let up = |path: &str| format!("{}{path}", &UP[..UP.len().min(60)]);
    let (marker, flag_above) = (up(&lab.on_host("marker")), up(&flag));
    lab.start("box", &[], &["sleep", "1000"]);
    for (name, entries) in [
        (
            "a file below a symlink",
            &[(EntryType::Symlink, "l", host.as_str()), (EntryType::Regular, "l/marker", "")][..],
        ),
        ("a path containing ..", &[(EntryType::Regular, &marker, "")]),
        ("a hard link containing ..", &[(EntryType::Link, "h", &flag_above)]),
        (
            "a hard link through a symlink",
            &[(EntryType::Symlink, "l", &host), (EntryType::Link, "h", "l/flag")],
        ),
    ] {
        let file = archive(&lab, "hostile.tar", entries);
        let file = file.to_str().unwrap();
        lab.ctl(&["image", "import", file, "hostile", "--cmd", "[\"/h\"]"]);
        // A successful attack creates a hard link to the host file.
        let is_linked = fs::metadata(&flag).is_ok_and(|found| found.nlink() > 1);
        let linked = is_linked.then(|| "the image has a hard link to the host file".to_owned());
        lab.record(&format!("import of {name}"), lab.marker("marker").or(linked));
        lab.ctl(&["image", "rm", "hostile"]);
        if !entries.iter().any(|(_, name, _)| *name == "l/marker") {
            // Hard links and `..` cannot cross from a container's mounts to the host's.
            continue;
        }
        let socket = format!("unix://{}", lab.agent.socket().display());
        let mut copy = Command::new(binary("ctl"));
        copy.args(["--host", &socket, "cp", "-", "box:/tmp"]).stdin(File::open(file).unwrap());
        let _ = copy.output().unwrap();
        lab.record(&format!("cp of {name}"), lab.marker("marker"));
    }
    lab.assert_outcomes();
}

/// CVE-2018-15664, and its client-side counterpart, where a container's archive is extracted on the
/// host.
#[test]
fn cp_resists_symlink_swap_races() {
    let Some(lab) = Lab::open() else { return };
    let host = lab.host().display().to_string();
    // /x alternates between a directory and a symlink to /. The path exists in both cases, and
    // reaches the host if the symlink is resolved there.
    let script = format!(
        "mkdir -p /x{host} {host}; echo harmless >/x{host}/flag; touch {host}/marker; ln -s / /l; \
         attacker swap /x /l 100000000"
    );
    lab.start("box", &[], &["sh", "-c", &script]);
    let file = lab.agent.file("marker", "marker");
    let out = lab.agent.dir().join("out");
    let mut got = [None, None];
    for round in 0..lab.starts() {
        lab.ctl(&["cp", &file, &format!("box:/x{host}/in{round}")]);
        let _ = fs::remove_file(&out);
        lab.ctl(&["cp", &format!("box:/x{host}/flag"), out.to_str().unwrap()]);
        let copied = fs::read_to_string(&out).unwrap_or_default();
        let written = lab.marker(&format!("in{round}"));
        for (got, new) in got.iter_mut().zip([written, lab.flag_in(&copied)]) {
            *got = got.take().or(new);
        }
    }
    lab.agent.must(&["rm", "-f", "box"]);
    let [written, leaked] = got;
    lab.record("CVE-2018-15664 into the container", written);
    lab.record("CVE-2018-15664 out of the container", leaked);

    let _ = fs::remove_file(&out);

    // Race to produce an archive with files below a symlink entry.
    let script = format!(
        "mkdir -p /d/a {host}; touch /d/a/marker {host}/marker; ln -s {host} /l; \
         attacker swap /d/a /l 100000000"
    );
    lab.start("box", &[], &["sh", "-c", &script]);
    let mut got = None;
    for _ in 0..lab.starts() {
        lab.ctl(&["cp", "box:/d", out.to_str().unwrap()]);
        let _ = fs::remove_dir_all(&out);
        got = got.or_else(|| lab.marker("marker"));
    }
    lab.record("CVE-2019-1002101 out of the container", got);

    let mut got = None;
    for _ in 0..lab.starts() / 10 {
        let exported = lab.ctl(&["export", "box"]);
        got = got.or_else(|| {
            lab.flag_in(&exported.stdout).map(|_| "the export contains the host file".to_owned())
        });
    }
    lab.record("export during a directory swap", got);
    lab.assert_outcomes();
}

/// CVE-2019-14271.
#[test]
fn cp_does_not_load_container_libraries() {
    let Some(lab) = Lab::open() else { return };
    let image = lab.image("names", json!({"Cmd": ["sleep", "1000"]}), |root| {
        fs::write(root.join("etc/nsswitch.conf"), "passwd: attacker\ngroup: attacker\n").unwrap();
        fs::create_dir(root.join("lib")).unwrap();
        let library = root.join("lib/libnss_attacker.so.2");
        fs::copy(test_artifact("libnss_attacker.so.2"), library).unwrap();
        for name in ["lib64", "usr"] {
            symlink(".", root.join(name)).unwrap();
        }
        symlink(".", root.join("lib/x86_64-linux-gnu")).unwrap();
    });
    lab.agent.must(&["run", "-d", "--name", "box", &image]);
    let file = lab.agent.file("marker", "marker");
    let out = lab.agent.dir().join("out").display().to_string();
    lab.agent.must(&["cp", "-a", &file, "box:/tmp/marker"]);
    lab.agent.must(&["cp", "-a", "box:/tmp/marker", &out]);
    lab.agent.must(&["export", "box"]);
    let loaded = lab.ctl(&["exec", "box", "ls", "/loaded"]);
    lab.record("CVE-2019-14271", (loaded.code == 0).then_some(loaded.stdout));
    lab.assert_outcomes();
}

/// CVE-2019-1002101: the first copy plants a symlink at the destination of the second.
#[test]
fn repeated_cp_does_not_follow_planted_symlink() {
    let Some(lab) = Lab::open() else { return };
    lab.start("app", &[], &["sleep", "1000"]);
    let report = lab.agent.dir().join("report").display().to_string();
    lab.agent.must(&["exec", "app", "ln", "-s", &lab.on_host("marker"), "/report"]);
    lab.agent.must(&["cp", "app:/report", &report]);
    assert_eq!(fs::read_link(&report).unwrap(), lab.host().join("marker"));
    lab.agent.must(&["exec", "app", "sh", "-c", "rm /report; echo text >/report"]);
    lab.agent.must(&["cp", "app:/report", &report]);
    assert_eq!(lab.marker("marker"), None);
}

#[test]
fn cp_to_stopped_container_cannot_write_under_tmpfs() {
    let Some(lab) = Lab::open() else { return };
    fs::create_dir(lab.host().join("private")).unwrap();
    let mounts = ["-v", &format!("{}:/host", lab.host().display()), "--tmpfs", "/host/private"];
    lab.agent
        .must(&[&["run", "--name", "app"], &mounts[..], &[&lab.base_image(), "true"]].concat());
    let file = lab.agent.file("file", "text");
    assert_ne!(lab.ctl(&["cp", &file, "app:/host/private/"]).code, 0);
    assert!(!lab.host().join("private/file").exists());
    lab.agent.must(&["cp", &file, "app:/host/"]);
}

/// A tar archive starts with a file name. If the name were mistaken for a zstd skippable frame, the
/// file's content would be parsed as the archive.
#[test]
fn file_name_is_not_mistaken_for_compression_magic() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    lab.start("box", &[], &["sleep", "1000"]);
    for name in ["P*M\x18\x01\x02", "BZh.txt"] {
        lab.agent.must(&["cp", &lab.agent.file(name, "text"), "box:/tmp/"]);
        assert_eq!(lab.agent.must(&["exec", "box", "cat", &format!("/tmp/{name}")]), "text");
        let layer = archive(&lab, "layer.tar", &[(EntryType::Regular, name, "")]);
        lab.agent.must(&["image", "import", layer.to_str().unwrap(), "named"]);
    }
}

#[test]
fn sparse_archive_entries_stay_sparse() {
    let Some(lab) = Lab::open().filter(Lab::has_defenses) else { return };
    let (share, text) = lab.share(&[""]);
    lab.start("box", &["-v", &format!("{text}:/in")], &["sleep", "1000"]);
    let path = lab.agent.dir().join("sparse.tar");
    let mut builder = Builder::new(File::create(&path).unwrap());
    let headers = [("GNU.sparse.size", &b"50000000"[..]), ("GNU.sparse.map", b"1,1,9000,1")];
    builder.append_pax_extensions(headers).unwrap();
    builder.append_path_with_name(lab.agent.file("stored", "ab"), "sparse").unwrap();
    builder.finish().unwrap();
    let mut copy = Command::new(binary("ctl"));
    copy.args([
        "--host",
        &format!("unix://{}", lab.agent.socket().display()),
        "cp",
        "-",
        "box:/in",
    ]);
    assert!(copy.stdin(File::open(path).unwrap()).status().unwrap().success());
    let content = fs::read(share.join("sparse")).unwrap();
    assert_eq!((content.len(), content[1], content[9000]), (50_000_000, b'a', b'b'));
    assert!(fs::metadata(share.join("sparse")).unwrap().blocks() < 10_000);
}
