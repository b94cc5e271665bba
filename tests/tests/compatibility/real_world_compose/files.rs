//! Checks a container's mounts and devices.

use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

use serde_json::Value;

use super::container::{Container, Outcome, check, check_eq, text};

/// A line of /proc/PID/mountinfo (proc_pid_mountinfo(5)).
struct MountInfo {
    options: String,
    file_system: String,
    data: String,
}

fn kilobytes(bytes: &Value) -> String {
    let pages = text(bytes).parse::<u64>().unwrap().div_ceil(4096);
    format!("size={}k", pages * 4)
}

fn has(options: &str, option: &str) -> bool {
    options.split(',').any(|own| own == option)
}

impl Container<'_> {
    fn mounted(&self, target: &str) -> Result<MountInfo, String> {
        let target = if target == "/" { target } else { target.trim_end_matches('/') };
        let all = fs::read_to_string(format!("/proc/{}/mountinfo", self.pid)).unwrap();
        let mut lines = all.lines().map(|line| line.split(' ').collect::<Vec<_>>());
        let found = lines.rfind(|line| line[4] == target);
        let line = found.ok_or_else(|| format!("nothing is mounted at {target}"))?;
        let end = line.iter().position(|word| *word == "-").unwrap();
        Ok(MountInfo {
            options: line[5].to_owned(),
            file_system: line[end + 1].to_owned(),
            data: line[end + 3].to_owned(),
        })
    }

    pub(super) fn is_read_only(&self, target: &str) -> bool {
        self.mounted(target).is_ok_and(|mounted| has(&mounted.options, "ro"))
    }

    pub(super) fn check_tmpfs_at(&self, target: &str, size: &Value) -> Outcome {
        let mounted = self.mounted(target)?;
        check_eq(&mounted.file_system.as_str(), &"tmpfs")?;
        let size_matches = size.is_null() || has(&mounted.data, &kilobytes(size));
        check(size_matches, || format!("{} for {size} bytes", mounted.data))
    }

    /// Checks one entry of the `tmpfs` attribute.
    pub(super) fn check_tmpfs(&self, entry: &str) -> Outcome {
        self.check_tmpfs_at(entry.split(':').next().unwrap(), &Value::Null)
    }

    pub(super) fn mounts(&self, expected: &Value) -> Outcome {
        expected.as_array().unwrap().iter().try_for_each(|mount| {
            let target = text(&mount["target"]);
            self.mount(mount, &target).map_err(|error| format!("{target}: {error}"))
        })
    }

    fn mount(&self, mount: &Value, target: &str) -> Outcome {
        let mounted = self.mounted(target)?;
        let is_read_only = mount["read_only"] == true || mount["type"] == "image";
        check_eq(&has(&mounted.options, "ro"), &is_read_only)?;
        match mount["type"].as_str().unwrap() {
            "tmpfs" => self.check_tmpfs_at(target, &mount["tmpfs"]["size"]),
            "bind" if text(&mount["source"]).ends_with("/docker.sock") => check_eq(
                &shoal_tests::DockerCli::debian(&self.path(target)).run(&["version"]).code,
                &0,
            ),
            "bind" => {
                self.check_bind_source(Path::new(&text(&mount["source"])), &self.path(target))
            }
            "image" => check_eq(&self.path(target).join("link").is_symlink(), &true),
            _ => Ok(()),
        }
    }

    /// Checks that `seen` is the same inode as `source`. In a multi-node cluster, a copy is
    /// accepted too.
    fn check_bind_source(&self, source: &Path, seen: &Path) -> Outcome {
        let found = |path: &Path| {
            let found =
                fs::metadata(path).map_err(|error| format!("{}: {error}", path.display()))?;
            Ok::<_, String>((found.dev(), found.ino(), found.is_dir()))
        };
        let (own, other) = (found(source)?, found(seen)?);
        if self.agents.len() == 1 || own == other {
            return check_eq(&other, &own);
        }
        let names = |path: &Path| {
            let mut names: Vec<_> =
                fs::read_dir(path).unwrap().map(|entry| entry.unwrap().file_name()).collect();
            names.sort();
            names
        };
        match (own.2, other.2) {
            (true, true) => check_eq(&names(seen), &names(source)),
            _ => check_eq(&fs::read(seen).ok(), &fs::read(source).ok()),
        }
    }

    pub(super) fn payloads(&self, kind: &str, expected: &Value) -> Outcome {
        expected.as_array().unwrap().iter().try_for_each(|used| {
            let source = text(&used["source"]);
            let declared = &self.project[kind][&source];
            let data = match declared["file"].as_str() {
                Some(path) => fs::read_to_string(path).unwrap(),
                None => text(&declared["content"]),
            };
            let default_target = if kind == "secrets" {
                format!("/run/secrets/{source}")
            } else {
                format!("/{source}")
            };
            let target = used["target"].as_str().unwrap_or(&default_target);
            check_eq(&self.read(target), &data).map_err(|error| format!("{target}: {error}"))?;
            let found = fs::metadata(self.path(target)).map_err(|error| error.to_string())?;
            let mode =
                used["mode"].as_str().map_or(0o444, |mode| u32::from_str_radix(mode, 8).unwrap());
            check_eq(&(found.mode() & 0o7777), &mode)?;
            match used["uid"].as_str() {
                None => Ok(()),
                Some(uid) => check_eq(&found.uid().to_string().as_str(), &uid),
            }
        })
    }

    pub(super) fn devices(&self, expected: &Value) -> Outcome {
        expected.as_array().unwrap().iter().try_for_each(|device| {
            let (source, target) = (text(&device["source"]), text(&device["target"]));
            // A source that is not a path is a CDI device name.
            if !source.starts_with('/') {
                return self.check_cdi_device();
            }
            let number = |path: &Path| fs::metadata(path).map(|found| found.rdev()).ok();
            let (own, seen) = (number(Path::new(&source)), number(&self.path(&target)));
            check_eq(&seen, &own).map_err(|error| format!("{target}: {error}"))
        })
    }

    /// Checks that the test's CDI device is present.
    pub(super) fn check_cdi_device(&self) -> Outcome {
        let found = fs::metadata(self.path("/dev/stand-in"));
        let is_there = found.is_ok_and(|found| found.file_type().is_char_device());
        check(is_there, || "there is no /dev/stand-in".to_owned())
    }

    /// Checks `devices.list` on cgroup v1. Skipped on v2, which uses a BPF program.
    pub(super) fn device_rules(&self, expected: &Value) -> Outcome {
        if shoal_tests::cgroup::is_v2() {
            return Ok(());
        }
        let list = shoal_tests::cgroup::limit(self.first, "devices", "devices.list", "");
        let rules = super::container::texts(expected);
        let missing: Vec<_> = rules.iter().filter(|rule| !list.contains(rule.as_str())).collect();
        check(missing.is_empty(), || format!("{missing:?} are not in {list:?}"))
    }
}
