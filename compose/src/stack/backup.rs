//! Converts `x-shoal-backup:` of a top-level volume. The managers validate the schedule and the
//! repository's location.

use shoal_proto::v1::{
    BackupDump, BackupPolicy, BackupRepository, Mount, MountType, PayloadKind, StackService,
};

use super::ProjectIndex;
use crate::diagnostic::Log;
use crate::mapping_reader::{Section, parse_int};

/// Returns the backup policy of the volume with the compose file key `key` and the name `volume`.
pub(super) fn read(
    names: &ProjectIndex<'_>,
    services: &[StackService],
    (key, volume): (&str, &str),
    log: &mut Log,
) -> Option<BackupPolicy> {
    let node = names.project.root.get("volumes")?.get(key)?.get("x-shoal-backup")?;
    node.as_map()?;
    let path = format!("volumes.{key}.x-shoal-backup");
    let mut section = Section::new(&path, node);
    let mounts: Vec<_> = services
        .iter()
        .filter_map(|one| Some((one.name.as_str(), mount_of(one, volume)?)))
        .collect();
    if mounts.is_empty() {
        log.warn(
            node.location,
            format!("{path}: has no effect: no enabled service mounts the volume"),
        );
        return None;
    }
    let has_options = |mount: &Mount| mount.volume.iter().any(|volume| !volume.options.is_empty());
    if !mounts.iter().any(|(_, mount)| mount.is_node_local() && !has_options(mount)) {
        log.error(
            node.location,
            format!("{path}: cannot back up a volume that is disposable or has driver_opts"),
        );
    }
    if !section.has("dump") && !section.has("stop") {
        let rule = "choose how to get a consistent backup: \"dump: COMMAND\", \"stop: true\", or \
                    \"stop: false\" if the files can be copied while they are in use";
        log.error(node.location, format!("{path}: {rule}"));
    }
    let secret = |key: &str| match names.payload(PayloadKind::Secret, key) {
        Some(name) => Ok(name.to_owned()),
        None => Err("expected the name of a secret that is declared under the top-level secrets"),
    };
    let repository = BackupRepository {
        location: section.text("repository").unwrap_or_default(),
        password_secret: section.parsed("password_secret", log, secret).unwrap_or_default(),
        credentials_secret: section.parsed("credentials_secret", log, secret).unwrap_or_default(),
    };
    let users: Vec<&str> = mounts.iter().map(|(service, _)| *service).collect();
    let mut policy = BackupPolicy {
        repository: Some(repository),
        schedule: section.text("schedule").unwrap_or_default(),
        time_zone: section.text("time_zone").unwrap_or_default(),
        stop: section.flag("stop").unwrap_or(false),
        dump: section.subsection("dump").map(|section| dump(names, &users, section, log)),
        timeout: section.duration("timeout"),
        ..BackupPolicy::default()
    };
    if let Some(mut keep) = section.subsection("keep") {
        for rule in keep.entries().map(|(rule, _)| rule).collect::<Vec<_>>() {
            let count = keep.parsed(rule, log, parse_int::<u32>);
            policy.keep.extend(count.map(|count| (rule.to_owned(), count)));
        }
    }
    section.finish(log);
    Some(policy)
}

fn mount_of<'a>(service: &'a StackService, volume: &str) -> Option<&'a Mount> {
    let container = service.spec.as_ref()?.task.as_ref()?.container.as_ref()?;
    container
        .mounts
        .iter()
        .find(|mount| mount.r#type() == MountType::Volume && mount.source == volume)
}

/// Converts `dump:`. `users` are the services that mount the volume.
fn dump(
    names: &ProjectIndex<'_>,
    users: &[&str],
    mut section: Section<'_>,
    log: &mut Log,
) -> BackupDump {
    let service = match (section.text("service"), users) {
        (Some(service), _) if users.contains(&service.as_str()) => service,
        (None, [only]) => (*only).to_owned(),
        _ => {
            let rule = format!("must name a service that mounts the volume: {}", users.join(", "));
            log.error(section.location(), format!("{}: {rule}", section.key_path("service")));
            String::new()
        }
    };
    let dump = BackupDump {
        service: names.qualified_name(&service),
        command: section.texts("command"),
        user: section.text("user").unwrap_or_default(),
    };
    section.finish(log);
    dump
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use crate::{LoadOptions, SourceFile, Stack, load_stack};

    fn load(settings: &str) -> Result<Stack, String> {
        let text = format!(
            "services: {{db: {{image: db, volumes: ['data:/data']}}}}\n\
             secrets: {{key: {{file: key}}}}\n\
             volumes: {{data: {{x-shoal-backup: {{repository: /b, password_secret: key, {settings}}}}}}}"
        );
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

    #[test]
    fn rejects_incomplete_policies() {
        for (settings, expected) in [
            ("schedule: '@daily'", "choose how to get a consistent backup"),
            ("stop: true, credentials_secret: other", "expected the name of a secret"),
            ("dump: {service: web, command: a}", "mounts the volume: db"),
            ("stop: false, keep: {days: 1}", "days"),
        ] {
            let error = load(settings).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
