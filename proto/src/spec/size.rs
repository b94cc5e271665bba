//! Finds the strings of a spec that are too long for the kernel or the container's shim to accept.

use std::collections::BTreeMap;

use crate::v1::{BackupDump, ContainerSpec, ExecHeader, Hook};

/// Maximum size of an argument or of `NAME=value`, with its terminator (execve(2),
/// `MAX_ARG_STRLEN`).
pub const MAX_STRING_BYTES: usize = 128 << 10;
/// The stack size that a process inherits unless a ulimit sets another.
const DEFAULT_STACK_BYTES: usize = 8 << 20;
/// Maximum size of all arguments and variables, whatever the stack size (execve(2)).
const MAX_PROCESS_BYTES: usize = 6 << 20;
/// Maximum size of an exec's arguments and variables as JSON. The shim accepts a request of 1 MiB.
const MAX_EXEC_BYTES: usize = 1023 << 10;
/// `PATH_MAX` without the terminator.
const MAX_PATH_BYTES: usize = 4095;
/// Maximum size of a hostname or a domain name (sethostname(2)).
const MAX_UTS_NAME_BYTES: usize = 64;
/// Upper bound for an image's name, tag and digest together.
const MAX_IMAGE_BYTES: usize = 1 << 10;
/// Maximum number of characters of a variable's name that an error quotes.
const MAX_QUOTED_CHARS: usize = 64;

const SHORTEN: &str = "shorten it";
const USE_FILE: &str = "pass the data in a file, such as a config or a secret";

/// A field that exceeds its size limit. Never contains the field's value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field} has {bytes} bytes, and the limit is {}; {advice}", in_whole_units(*limit))]
pub struct Oversize {
    /// Describes the field, such as "variable TOKEN".
    pub field: String,
    /// The field's size.
    pub bytes: usize,
    /// The limit in bytes.
    pub limit: usize,
    /// How to stay within the limit.
    pub advice: String,
}

/// Formats a limit in the largest unit that divides it, such as `128 KiB`.
#[must_use]
pub fn in_whole_units(bytes: usize) -> String {
    match bytes.trailing_zeros() {
        20.. => format!("{} MiB", bytes >> 20),
        10.. => format!("{} KiB", bytes >> 10),
        _ => format!("{bytes} bytes"),
    }
}

/// Returns the oversized fields of a container. `injected` has the name and the value's length of
/// each variable that a secret or config supplies.
#[must_use]
pub fn of_container(spec: &ContainerSpec, injected: &[(&str, usize)]) -> Vec<Oversize> {
    let mut found = Findings::default();
    found.main_process(spec, injected);
    found.names_and_paths(spec);

    if let Some((kind, words)) = spec.healthcheck.as_ref().and_then(|it| it.test.split_first())
        && kind != "NONE"
    {
        found.exec("the health check", words, &[]);
    }
    found.hooks("post_start", &spec.post_start);
    found.hooks("pre_stop", &spec.pre_stop);
    found.0
}

/// Returns the oversized fields of an exec request.
#[must_use]
pub fn of_exec(exec: &ExecHeader) -> Vec<Oversize> {
    let mut found = Findings::default();
    found.exec("the exec", &exec.command, &exec.env);
    found.user_and_directory("the exec", &exec.user, &exec.working_dir);
    found.0
}

/// Returns the oversized fields of a backup's dump or load command, which errors call `name`.
#[must_use]
pub fn of_dump(name: &str, dump: &BackupDump) -> Vec<Oversize> {
    let mut found = Findings::default();
    found.exec(name, &dump.command, &[]);
    found.user_and_directory(name, &dump.user, "");
    found.0
}

#[derive(Default)]
struct Findings(Vec<Oversize>);

impl Findings {
    fn check(&mut self, bytes: usize, limit: usize, advice: &str, field: impl FnOnce() -> String) {
        if bytes > limit {
            self.0.push(Oversize { field: field(), bytes, limit, advice: advice.to_owned() });
        }
    }

    fn main_process(&mut self, spec: &ContainerSpec, injected: &[(&str, usize)]) {
        let mut variables = value_lengths(&spec.env);
        variables.extend(injected.iter().copied());
        self.variables("", &variables);
        self.words("the entrypoint", &spec.command);
        self.words("the command", &spec.args);

        // The kernel also counts a pointer to each string.
        let words = spec.command.iter().chain(&spec.args).map(|word| word.len() + 1);
        let strings = words.chain(variables.iter().map(|(name, len)| variable_bytes(name, *len)));
        let bytes = strings.map(|bytes| bytes + size_of::<u64>()).sum();
        let advice = format!("{USE_FILE}, or raise the stack ulimit");
        self.check(bytes, process_limit(spec), &advice, || {
            "the environment together with the command".to_owned()
        });
    }

    fn names_and_paths(&mut self, spec: &ContainerSpec) {
        self.check(spec.image.len(), MAX_IMAGE_BYTES, SHORTEN, || "the image name".to_owned());
        self.user_and_directory("the container", &spec.user, &spec.working_dir);

        // Only a private UTS namespace gets the names, and a template may expand to less.
        let has_own_names = matches!(spec.uts_mode.as_str(), "" | "private");
        for (field, name) in [("hostname", &spec.hostname), ("domainname", &spec.domainname)] {
            if has_own_names && !name.contains("{{") {
                self.check(name.len(), MAX_UTS_NAME_BYTES, SHORTEN, || format!("the {field}"));
            }
        }

        for (number, mount) in (1..).zip(&spec.mounts) {
            self.path(&mount.source, || format!("the source of mount {number}"));
            self.path(&mount.target, || format!("the target of mount {number}"));
            self.path(&mount.subpath, || format!("the subpath of mount {number}"));
        }
        for (number, device) in (1..).zip(&spec.devices) {
            self.path(&device.host_path, || format!("the source of device {number}"));
            self.path(&device.container_path, || format!("the target of device {number}"));
        }
        for used in &spec.payloads {
            self.path(&used.target, || {
                format!("the target of {} {}", used.kind(), quoted(&used.name))
            });
        }
        self.path(&spec.cgroup_parent, || "cgroup_parent".to_owned());
    }

    fn hooks(&mut self, kind: &str, hooks: &[Hook]) {
        for (number, hook) in (1..).zip(hooks) {
            let name = format!("{kind} hook {number}");
            self.exec(&name, &hook.command, &hook.env);
            self.user_and_directory(&name, &hook.user, &hook.working_dir);
        }
    }

    /// Checks a process that the shim starts in a running container.
    fn exec(&mut self, name: &str, words: &[String], env: &[String]) {
        self.words(name, words);
        self.variables(&format!(" of {name}"), &value_lengths(env));

        let bytes = serde_json::to_vec(&[words, env]).map_or(0, |json| json.len());
        self.check(bytes, MAX_EXEC_BYTES, USE_FILE, || name.to_owned());
    }

    fn words(&mut self, name: &str, words: &[String]) {
        for (number, word) in (1..).zip(words) {
            self.check(word.len() + 1, MAX_STRING_BYTES, USE_FILE, || {
                format!("word {number} of {name}")
            });
        }
    }

    fn variables(&mut self, suffix: &str, variables: &BTreeMap<&str, usize>) {
        for (name, len) in variables {
            self.check(variable_bytes(name, *len), MAX_STRING_BYTES, USE_FILE, || {
                format!("variable {}{suffix}", quoted(name))
            });
        }
    }

    fn user_and_directory(&mut self, name: &str, user: &str, directory: &str) {
        self.check(user.len(), MAX_PATH_BYTES, SHORTEN, || format!("the user of {name}"));
        self.path(directory, || format!("the working directory of {name}"));
    }

    fn path(&mut self, path: &str, field: impl FnOnce() -> String) {
        self.check(path.len(), MAX_PATH_BYTES, SHORTEN, field);
    }
}

/// Returns the length of each variable's last value.
fn value_lengths(env: &[String]) -> BTreeMap<&str, usize> {
    let pairs = env.iter().filter_map(|variable| variable.split_once('='));
    pairs.map(|(name, value)| (name, value.len())).collect()
}

/// Returns the size of `NAME=value` with its terminator.
fn variable_bytes(name: &str, value_len: usize) -> usize {
    name.len() + value_len + 2
}

/// Returns the space for a process's arguments and variables: a quarter of its stack (execve(2)).
fn process_limit(spec: &ContainerSpec) -> usize {
    let ulimit = spec.ulimits.iter().rfind(|ulimit| ulimit.name == "stack");
    // A negative number means unlimited.
    let stack = ulimit.map(|ulimit| usize::try_from(ulimit.soft).unwrap_or(usize::MAX));
    (stack.unwrap_or(DEFAULT_STACK_BYTES) / 4).clamp(MAX_STRING_BYTES, MAX_PROCESS_BYTES)
}

/// Returns the start of a name for an error message, with control characters escaped.
pub(crate) fn quoted(name: &str) -> String {
    name.chars().take(MAX_QUOTED_CHARS).flat_map(char::escape_debug).collect()
}

#[cfg(test)]
mod tests;
