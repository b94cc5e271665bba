//! Converts `x-shoal-backup:` of a top-level volume or a bind mount. The managers validate the
//! schedule and the repository's location, and fill the omitted keys from the cluster's policy.

use std::collections::BTreeMap;

use shoal_proto::spec::pinning::{is_system_path, is_system_storage};
use shoal_proto::spec::volume::{self, Kind};
use shoal_proto::v1::{
    BackupDump, BackupPolicy, BackupRepository, ContinuousBackup, Mount, MountType, PayloadKind,
    StackService, StackVolume,
};

use super::ProjectIndex;
use crate::diagnostic::Log;
use crate::mapping_reader::{Section, parse_int};
use crate::syntax_tree::{Node, Value};

const KEY: &str = "x-shoal-backup";

/// Returns the backup policy of the volume with the compose file key `key` and the name `volume`.
pub(super) fn read(
    names: &ProjectIndex<'_>,
    services: &[StackService],
    (key, volume): (&str, &str),
    log: &mut Log,
) -> Option<BackupPolicy> {
    let node = names.project.root.get("volumes")?.get(key)?.get(KEY)?;
    // `read_paths` attaches this policy to the project path instead.
    if project_path(names, services, key).is_some() {
        return None;
    }
    convert(names, &mounts_of(services, volume), (&format!("volumes.{key}.{KEY}"), node), log)
}

/// Returns the project path that a remote deploy stores in the volume `key`, such as `./uploads` for
/// `project-uploads`, unless a service mounts that volume by name.
fn project_path<'a>(
    names: &ProjectIndex<'_>,
    services: &'a [StackService],
    key: &str,
) -> Option<&'a str> {
    let rest = key.strip_prefix("project-")?;
    if !mounts_of(services, &names.volumes.get(key)?.name).is_empty() {
        return None;
    }

    let is_named = |path: &str| match rest.split_once('.') {
        None => path == rest,
        // The name of any other path consists of its words and a hash.
        Some((slug, _)) => {
            let words = path.split(|letter: char| !letter.is_ascii_alphanumeric());
            path != slug && words.filter(|word| !word.is_empty()).eq(slug.split('-'))
        }
    };

    let dir = format!("{}/", names.project.dir.trim_end_matches('/'));
    let tasks = services.iter().filter_map(|service| service.spec.as_ref()?.task.as_ref());
    let mounts = tasks.flat_map(|task| &task.container).flat_map(|container| &container.mounts);
    let mut paths = mounts
        .map(|mount| mount.source.as_str())
        .filter(|source| source.strip_prefix(dir.as_str()).is_some_and(is_named));

    // The key must identify exactly one path.
    let first = paths.next()?;
    paths.all(|other| other == first).then_some(first)
}

/// Returns an entry for each source of a bind mount that has a backup policy.
pub(super) fn read_paths(
    names: &ProjectIndex<'_>,
    services: &[StackService],
    log: &mut Log,
) -> Vec<StackVolume> {
    let mut policies = BTreeMap::new();

    // Policies on the top-level volumes that stand for project paths.
    for key in names.volumes.keys() {
        let node = names.project.root.get("volumes").and_then(|all| all.get(key)?.get(KEY));
        if let Some((source, node)) = project_path(names, services, key).zip(node) {
            let path = format!("volumes.{key}.{KEY}");
            let policy = convert(names, &mounts_of(services, source), (&path, node), log);
            policies.extend(policy.map(|policy| (source, policy)));
        }
    }

    // Policies on the bind mounts themselves.
    for (key, service) in names.project.services() {
        let mounts = service.get("volumes").map(Node::as_list).unwrap_or_default();
        for mount in mounts.iter().filter(|mount| mount.text_of("type") == Some("bind")) {
            let Some((source, node)) = mount.text_of("source").zip(mount.get(KEY)) else {
                continue;
            };
            let path = format!("services.{}.volumes.{KEY}", key.name);
            let Some(policy) = convert(names, &mounts_of(services, source), (&path, node), log)
            else {
                continue;
            };

            let first_policy = policies.entry(source).or_insert_with(|| policy.clone());
            if *first_policy != policy {
                log.error(
                    node.location,
                    format!(
                        "{path}: another mount of {source} has different settings; keep one of them"
                    ),
                );
            }
        }
    }

    let entries = policies.into_iter().map(|(source, policy)| StackVolume {
        key: source.to_owned(),
        name: source.to_owned(),
        external: true,
        backup: Some(policy),
        ..StackVolume::default()
    });
    entries.collect()
}

/// Converts the value `node` at the key path `path`, for the data that `mounts` refer to.
fn convert(
    names: &ProjectIndex<'_>,
    mounts: &[(&str, &Mount)],
    (path, node): (&str, &Node),
    log: &mut Log,
) -> Option<BackupPolicy> {
    match node.value {
        Value::Bool(false) => {
            return Some(BackupPolicy { disabled: true, ..BackupPolicy::default() });
        }
        Value::Bool(true) | Value::Map(_) => {}
        _ => return None,
    }

    if mounts.is_empty() {
        let hint = match path.starts_with("volumes.project-") {
            true => "; for a project directory, put the key on its bind mount",
            false => "",
        };
        log.warn_at(
            node.location,
            &path,
            &format!("has no effect: no enabled service mounts the volume{hint}"),
        );
        return None;
    }
    if !mounts.iter().any(|(_, mount)| holds_data(mount)) {
        log.error(
            node.location,
            format!("{path}: cannot back up disposable data, a tmpfs or a system path that holds no data"),
        );
    }

    let users: Vec<&str> = mounts.iter().map(|(service, _)| *service).collect();
    Some(match node.as_map() {
        Some(_) => settings(names, &users, Section::new(path, node), log),
        None => BackupPolicy { pause: true, ..BackupPolicy::default() },
    })
}

fn holds_data(mount: &Mount) -> bool {
    let source = mount.volume.as_ref().and_then(|spec| volume::source(&spec.options).ok());
    let is_system = mount.r#type() == MountType::Bind && is_system_path(&mount.source);
    let is_dataless = is_system && !is_system_storage(&mount.source);
    !mount.disposable && !is_dataless && source.is_none_or(|source| source.kind != Kind::Memory)
}

/// Converts the mapping form of a policy. `users` are the services that mount the data.
fn settings(
    names: &ProjectIndex<'_>,
    users: &[&str],
    mut section: Section<'_>,
    log: &mut Log,
) -> BackupPolicy {
    let stop = section.flag("stop");
    let dump = section.subsection("dump").map(|section| command(names, users, None, section, log));
    let mut policy = BackupPolicy {
        repository: repository(names, &mut section, log),
        schedule: section.text("schedule").unwrap_or_default(),
        check_schedule: section.text("check_schedule").unwrap_or_default(),
        time_zone: section.text("time_zone").unwrap_or_default(),
        stop: stop.unwrap_or(false),
        // Pausing is the default, unless the policy sets `stop` or `dump`.
        pause: stop.is_none() && dump.is_none(),
        load: section
            .subsection("load")
            .map(|section| command(names, users, dump.as_ref(), section, log)),
        dump,
        timeout: section.duration("timeout"),
        max_pause: section.duration("max_pause"),
        ..BackupPolicy::default()
    };

    // `postgres` is the only value that the attribute table accepts.
    if section.text("continuous").is_some() {
        policy.set_continuous(ContinuousBackup::Postgres);
        check_continuous(&policy, &section, log);
    }

    if let Some(mut keep) = section.subsection("keep") {
        for rule in keep.entries().map(|(rule, _)| rule).collect::<Vec<_>>() {
            let count = keep.parsed(rule, log, parse_int::<u32>);
            policy.keep.extend(count.map(|count| (rule.to_owned(), count)));
        }
    }
    section.finish(log);
    policy
}

/// Rejects the backup methods on whose snapshots no log can be replayed. `load` is allowed, because
/// earlier snapshots may be dumps.
fn check_continuous(policy: &BackupPolicy, section: &Section<'_>, log: &mut Log) {
    let (key, conflict) = if policy.dump.is_some() {
        ("dump", "dump, because the log can be replayed only on a snapshot of the files")
    } else if !policy.pause && !policy.stop {
        ("stop", "\"stop: false\", because the log can be replayed only on a consistent snapshot")
    } else {
        return;
    };
    log.error(
        section.location_of(key).unwrap_or(section.location()),
        format!(
            "{}: cannot be combined with {conflict}; remove {key}",
            section.key_path("continuous")
        ),
    );
}

/// Returns the policy's own repository, or `None` to use the cluster's.
fn repository(
    names: &ProjectIndex<'_>,
    section: &mut Section<'_>,
    log: &mut Log,
) -> Option<BackupRepository> {
    let has_password = section.has("password_secret");
    let secret = |key: &str| match names.payload(PayloadKind::Secret, key) {
        Some(name) => Ok(name.to_owned()),
        None => Err("expected the name of a secret that is declared under the top-level secrets"),
    };
    let repository = BackupRepository {
        location: section.text("repository").unwrap_or_default(),
        password_secret: section.parsed("password_secret", log, secret).unwrap_or_default(),
        credentials_secret: section.parsed("credentials_secret", log, secret).unwrap_or_default(),
        ..BackupRepository::default()
    };

    if repository == BackupRepository::default() {
        return None;
    }
    if repository.location.is_empty() || !has_password {
        let rule = "set both repository and password_secret, or omit the repository and its \
                    secrets to use the cluster's backup policy";
        log.error(section.location(), format!("{}: {rule}", section.path()));
    }
    Some(repository)
}

/// Returns the services that mount the volume or host path `source`, each with its mount.
fn mounts_of<'a>(services: &'a [StackService], source: &str) -> Vec<(&'a str, &'a Mount)> {
    let mounts = services.iter().filter_map(|service| {
        let container = service.spec.as_ref()?.task.as_ref()?.container.as_ref()?;
        let mut mounts = container.mounts.iter().filter(|mount| mount.r#type() != MountType::Image);
        Some((service.name.as_str(), mounts.find(|mount| mount.source == source)?))
    });
    mounts.collect()
}

/// Converts `dump:`, or `load:` with the defaults of its `dump`. `users` are the services that mount
/// the volume.
fn command(
    names: &ProjectIndex<'_>,
    users: &[&str],
    dump: Option<&BackupDump>,
    mut section: Section<'_>,
    log: &mut Log,
) -> BackupDump {
    let service = match (section.text("service"), dump, users) {
        (Some(service), ..) if users.contains(&service.as_str()) => names.qualified_name(&service),
        (None, Some(dump), _) => dump.service.clone(),
        (None, None, [only]) => names.qualified_name(only),
        _ => {
            let rule = format!("must name a service that mounts the volume: {}", users.join(", "));
            log.error(section.location(), format!("{}: {rule}", section.key_path("service")));
            String::new()
        }
    };
    let default_user = dump.filter(|dump| dump.service == service).map(|dump| dump.user.clone());
    let user = section.text("user").or(default_user).unwrap_or_default();
    let command = BackupDump { service, command: section.texts("command"), user };
    section.finish(log);
    command
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use shoal_proto::v1::ContinuousBackup;

    use crate::{LoadOptions, SourceFile, Stack, load_stack};

    fn load(settings: &str) -> Result<Stack, String> {
        load_text(format!(
            "services: {{db: {{image: db, volumes: ['data:/data']}}}}\n\
             secrets: {{key: {{file: key}}}}\n\
             volumes: {{data: {{x-shoal-backup: {{repository: /b, password_secret: key, {settings}}}}}}}"
        ))
    }

    fn load_text(text: String) -> Result<Stack, String> {
        let options = LoadOptions {
            project_name: None,
            default_name: "shop",
            working_dir: "/srv/shop",
            environment: &BTreeMap::new(),
            profiles: &[],
        };
        let none = |_: &str| Err(std::io::ErrorKind::NotFound.into());
        let files = vec![SourceFile::new("compose.yml", text)];
        load_stack(files, &options, &none).map_err(|errors| errors.to_string())
    }

    #[test]
    fn resolves_the_dump_service_and_deploys_the_secret() {
        for dump in ["pg_dumpall -c", "{command: [pg_dumpall, -c]}"] {
            let stack = load(&format!("dump: {dump}, keep: {{daily: 7}}")).unwrap();
            let policy = stack.spec.volumes[0].backup.clone().unwrap();
            assert_eq!(policy.repository.unwrap().password_secret, "shop_key");
            assert_eq!((policy.keep["daily"], stack.files.len()), (7, 1));
            let dump = policy.dump.unwrap();
            assert_eq!((dump.service.as_str(), dump.command.len()), ("shop_db", 2));
        }
    }

    fn load_bind(source: &str, value: &str) -> Result<Stack, String> {
        let mount =
            format!("{{type: bind, source: {source}, target: /d, x-shoal-backup: {value}}}");
        load_text(format!("services: {{db: {{image: db, volumes: [{mount}]}}}}"))
    }

    #[test]
    fn pauses_unless_dump_or_stop_is_given() {
        for (value, expected) in [
            ("true", (true, false)),
            ("{}", (true, false)),
            ("{max_pause: 5s}", (true, false)),
            ("{stop: false}", (false, false)),
            ("{dump: a}", (false, false)),
            ("false", (false, true)),
        ] {
            let entry = load_bind("./up/", value).unwrap().spec.volumes.remove(0);
            let policy = entry.backup.unwrap();
            assert_eq!((entry.name.as_str(), policy.repository), ("/srv/shop/up", None));
            assert_eq!((policy.pause, policy.disabled), expected, "{value}");
        }
        assert!(load_bind("/proc", "true").unwrap_err().contains("system path"));
        assert!(load_bind("/var/log", "true").is_ok());
        assert!(load_bind("/srv", "{repository: /b}").unwrap_err().contains("set both"));
    }

    #[test]
    fn load_runs_as_the_service_and_user_of_the_dump() {
        let stack = load("dump: {command: pg_dumpall, user: postgres}, load: psql").unwrap();
        let load = stack.spec.volumes[0].backup.clone().unwrap().load.unwrap();
        assert_eq!([&load.service, &load.user, &load.command[0]], ["shop_db", "postgres", "psql"]);
    }

    #[test]
    fn continuous_applies_to_volumes_and_bind_mounts() {
        for (settings, continuous, pause) in [
            ("continuous: postgres", ContinuousBackup::Postgres, true),
            ("continuous: postgres, stop: true", ContinuousBackup::Postgres, false),
            ("continuous: postgres, load: psql", ContinuousBackup::Postgres, true),
            ("continuous: null", ContinuousBackup::Unspecified, true),
            ("max_pause: 5s", ContinuousBackup::Unspecified, true),
        ] {
            for stack in [load(settings), load_bind("/srv/db", &format!("{{{settings}}}"))] {
                let policy = stack.unwrap().spec.volumes.remove(0).backup.unwrap();
                assert_eq!((policy.continuous(), policy.pause), (continuous, pause), "{settings}");
            }
        }
    }

    #[test]
    fn continuous_rejects_other_databases_and_backup_methods() {
        for (settings, expected) in [
            ("continuous: mysql", "postgres"),
            ("continuous: true", "postgres"),
            ("continuous: postgres, dump: pg_dumpall", "cannot be combined with dump"),
            ("continuous: postgres, stop: false", "cannot be combined with \"stop: false\""),
        ] {
            for stack in [load(settings), load_bind("/srv/db", &format!("{{{settings}}}"))] {
                let error = stack.unwrap_err();
                let names_key = error.contains("x-shoal-backup.continuous");
                assert!(names_key && error.contains(expected), "{settings}: {error}");
            }
        }
    }

    #[test]
    fn rejects_incomplete_policies() {
        for (settings, expected) in [
            ("stop: true, credentials_secret: other", "expected the name of a secret"),
            ("dump: {service: web, command: a}", "mounts the volume: db"),
            ("stop: false, keep: {days: 1}", "days"),
        ] {
            let error = load(settings).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
