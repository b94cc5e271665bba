//! Finds systemd units and cron jobs that would start the project in Docker again, or that
//! use its containers or volumes there, as backups do.
//!
//! This is a text search. It follows a script that a job names, but no further.

use std::fs;
use std::path::{Path, PathBuf};

/// Files and directories in which each line is a job.
const CRONTABS: [&str; 4] =
    ["etc/crontab", "etc/cron.d", "var/spool/cron", "var/spool/cron/crontabs"];
/// Scripts, and directories of scripts, that run by themselves.
const SCRIPTS: [&str; 5] =
    ["etc/rc.local", "etc/cron.hourly", "etc/cron.daily", "etc/cron.weekly", "etc/cron.monthly"];
const UNIT_DIRS: [&str; 3] = ["etc/systemd/system", "usr/lib/systemd/system", "lib/systemd/system"];
const MAX_SCRIPT_BYTES: u64 = 64 << 10;

/// The ways in which a command can refer to the project.
pub(super) struct Project<'a> {
    pub(super) name: &'a str,
    pub(super) dir: &'a str,
    /// Names of the containers and volumes.
    pub(super) objects: Vec<&'a str>,
}

/// Returns a message for each job on the host whose root directory is `root`.
pub(super) fn find(root: &Path, project: &Project<'_>) -> Vec<String> {
    let mut found = jobs(root, project);
    found.extend(enabled_units(root, project));
    found.extend(restarting_units(root, project));
    found.sort();
    found.dedup();
    found
}

/// Describes the crontabs and scripts that use the project.
fn jobs(root: &Path, project: &Project<'_>) -> Vec<String> {
    let files = |paths: &[&str]| -> Vec<PathBuf> {
        paths
            .iter()
            .map(|path| root.join(path))
            .flat_map(|path| [children(&path), vec![path]].concat())
            .collect()
    };
    let mut jobs = files(&CRONTABS);
    jobs.retain(|path| read(path).lines().any(|line| project.is_used_by(line)));
    jobs.extend(files(&SCRIPTS).into_iter().filter(|path| project.is_used_by(&read(path))));

    let mut found = Vec::new();
    for path in jobs {
        found.push(format!(
            "{} starts or uses the project in Docker; remove that job, or change it to ctl",
            path.display()
        ));
    }
    found
}

/// Describes the enabled systemd units that use the project.
fn enabled_units(root: &Path, project: &Project<'_>) -> Vec<String> {
    let mut targets = children(&root.join(UNIT_DIRS[0]));
    targets.retain(|dir| dir.extension().is_some_and(|end| end == "wants" || end == "requires"));

    let mut found = Vec::new();
    for link in targets.iter().flat_map(|dir| children(dir)) {
        let name = link.file_name().unwrap_or_default().to_string_lossy();
        if project.is_used_by(&unit_text(root, &name)) {
            // Stopping a service would often run `docker compose down`.
            let now = if name.ends_with(".timer") { "--now " } else { "" };
            found.push(format!(
                "{name} starts or uses the project in Docker; run \"systemctl disable {now}{name}\""
            ));
        }
    }
    found
}

/// Describes the running systemd units that would restart the project when it stops.
fn restarting_units(root: &Path, project: &Project<'_>) -> Vec<String> {
    let mut found = Vec::new();
    // systemd has a link for each running unit, even if the unit is disabled.
    for link in children(&root.join("run/systemd/units")) {
        let name = link.file_name().unwrap_or_default().to_string_lossy();
        let Some(name) = name.strip_prefix("invocation:") else { continue };

        let text = unit_text(root, name);
        let is_attached = !words(&text).any(|word| matches!(word, "-d" | "--detach" | "--wait"));
        let restarts = text.lines().rev().find_map(|line| line.strip_prefix("Restart="));
        if is_attached && restarts.is_some_and(|when| when != "no") && project.is_used_by(&text) {
            found.push(format!(
                "{name} restarts the project when it stops; set Restart=no and remove ExecStop \
                 with \"systemctl edit --full {name}\""
            ));
        }
    }
    found
}

impl Project<'_> {
    /// Returns whether `job`, or a script that it names, runs Compose on the project or runs Docker
    /// on one of the project's containers or volumes.
    fn is_used_by(&self, job: &str) -> bool {
        let paths = words(job).filter(|word| word.starts_with('/'));
        let scripts = paths.map(|path| read(Path::new(path))).filter(|text| text.starts_with("#!"));
        let text = scripts.fold(job.to_owned(), |all, script| all + "\n" + &script);

        let all: Vec<&str> = words(&text).collect();
        let names_project = all.iter().any(|word| {
            let in_home = word.strip_prefix("~/").or_else(|| word.strip_prefix("$HOME/"));
            let is_in_dir = self.dir.len() > 1 && Path::new(word).starts_with(self.dir);
            *word == self.name
                || is_in_dir
                || in_home.is_some_and(|rest| Path::new(self.dir).ends_with(rest))
        });
        let names_object = all
            .iter()
            .flat_map(|word| word.split(['/', ':', ',']))
            .any(|part| self.objects.contains(&part));

        text.replace("\\\n", " ").lines().any(|line| {
            let has_any = |wanted: &[&str]| {
                words(line).any(|word| word.split('/').any(|part| wanted.contains(&part)))
            };
            let runs_compose = has_any(&["compose", "docker-compose"])
                && has_any(&["up", "start", "restart", "run", "exec", "cp"]);
            let uses_project = names_project && runs_compose;
            let uses_object = names_object && has_any(&["docker"]);
            uses_project || uses_object
        })
    }
}

/// Splits shell commands and unit settings into words, without comment lines.
fn words(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.lines().filter(|line| !line.trim_start().starts_with(['#', ';']));
    lines.flat_map(|line| line.split([' ', '\t', '=', ';', '&', '|', '"', '\'', '(', ')']))
}

/// Returns a service with its drop-ins and its instance name filled in. A timer stands for the
/// service of the same name.
fn unit_text(root: &Path, name: &str) -> String {
    let Some(stem) = name.strip_suffix(".service").or_else(|| name.strip_suffix(".timer")) else {
        return String::new();
    };
    let (template, instance) = stem.split_once('@').unwrap_or((stem, ""));
    let files = [format!("{stem}.service"), format!("{template}@.service")];
    let paths = files.iter().flat_map(|file| UNIT_DIRS.map(|dir| root.join(dir).join(file)));
    let mut text = paths.map(|path| read(&path)).find(|text| !text.is_empty()).unwrap_or_default();
    for path in children(&root.join(UNIT_DIRS[0]).join(format!("{stem}.service.d"))) {
        text = text + "\n" + &read(&path);
    }
    text.replace("%i", instance).replace("%I", instance)
}

fn children(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

/// Reads a small text file, or returns an empty string. Files of size 0 are skipped, because that
/// excludes /proc, where a read can block.
fn read(path: &Path) -> String {
    match fs::metadata(path) {
        Ok(found) if found.is_file() && (1..=MAX_SCRIPT_BYTES).contains(&found.len()) => {
            fs::read_to_string(path).unwrap_or_default()
        }
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(files: &[(&str, &str)]) -> usize {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text.replace("ROOT", root.path().to_str().unwrap())).unwrap();
        }
        let project =
            Project { name: "shop", dir: "/srv/shop", objects: vec!["shop-db-1", "shop_data"] };
        find(root.path(), &project).len()
    }

    #[test]
    fn finds_cron_jobs_of_this_project_only() {
        for (job, expected) in [
            ("@reboot cd /srv/shop && docker compose up -d", 1),
            ("@reboot /usr/bin/docker-compose -f /srv/shop/app.yml start", 1),
            ("@daily docker restart shop-db-1", 1),
            ("@daily docker exec shop-db-1 pg_dump", 1),
            ("@daily docker run -v shop_data:/data backup", 1),
            ("@daily tar -c /var/lib/docker/volumes/shop_data/_data", 1),
            ("@daily ctl exec shop-db-1 pg_dump", 0),
            ("@reboot ROOT/boot.sh", 1),
            ("# @reboot cd /srv/shop && docker compose up -d", 0),
            ("@reboot cd /srv/shop2 && docker compose up -d\n@daily ls /srv/shop", 0),
            ("@daily cd /srv/shop && docker compose logs", 0),
        ] {
            let script = ("boot.sh", "#!/bin/sh\ncd /srv/shop\ndocker compose up -d\n");
            assert_eq!(count(&[("var/spool/cron/crontabs/root", job), script]), expected, "{job}");
        }
    }

    #[test]
    fn finds_enabled_and_supervising_units() {
        let text = "WorkingDirectory=/srv/%i\nExecStart=/usr/bin/docker compose up\nRestart=always";
        for (link, expected) in [
            ("etc/systemd/system/multi-user.target.wants/app@shop.service", 1),
            ("etc/systemd/system/timers.target.wants/app@shop.timer", 1),
            ("run/systemd/units/invocation:app@shop.service", 1),
            ("etc/systemd/system/multi-user.target.wants/app@blog.service", 0),
        ] {
            let files = [("etc/systemd/system/app@.service", text), (link, "")];
            assert_eq!(count(&files), expected, "{link}");
        }
    }
}
