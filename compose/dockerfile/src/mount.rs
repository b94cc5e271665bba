//! Parses and resolves `RUN --mount` flags (Dockerfile reference, "RUN --mount").

use std::collections::BTreeSet;
use std::str::FromStr;

use shoal_proto::ByteSize;
use shoal_proto::text::suggest::{did_you_mean, join_with_or};
use shoal_proto::units::bytesize::ByteSizeError;

use crate::diagnostic::{Diagnostic, SourceLocation, truncated};
use crate::expandable_string::variables;
use crate::path::{clean, join};
use crate::shell::{ExpansionError, LexOptions};
use crate::variable_scope::Scope;

const TYPES: [&str; 5] = ["bind", "cache", "secret", "ssh", "tmpfs"];
const KEYS: [&str; 19] = [
    "type",
    "from",
    "source",
    "src",
    "target",
    "dst",
    "destination",
    "readonly",
    "ro",
    "readwrite",
    "rw",
    "required",
    "size",
    "id",
    "sharing",
    "mode",
    "uid",
    "gid",
    "env",
];

/// An invalid option of `RUN --mount`.
#[derive(Debug, thiserror::Error)]
enum MountOptionError {
    #[error("{0} needs a value: {0}=…")]
    MissingValue(String),
    #[error("invalid {key}={value:?}: expected {expected}")]
    InvalidValue { key: String, value: String, expected: &'static str },
    #[error(
        "invalid type={:?}: expected {}{}",
        truncated(.0), join_with_or(TYPES), did_you_mean(.0, TYPES)
    )]
    UnknownType(String),
    #[error(transparent)]
    Size(#[from] ByteSizeError),
    #[error(transparent)]
    Expansion(#[from] ExpansionError),
}

/// A resolved mount of a RUN instruction. Target paths are absolute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Mount {
    /// A bind mount from the build context, a stage or an image.
    Bind {
        /// The source stage, image or named context, as in `COPY --from`. `None` means the build
        /// context.
        from: Option<String>,
        /// The absolute path within the source.
        source: String,
        /// The mount point in the container.
        target: String,
        /// Whether writes are allowed. They are discarded after the step.
        writable: bool,
    },
    /// A cache directory that persists across builds.
    Cache {
        /// The cache ID. Mounts with the same ID share a cache.
        id: String,
        /// How concurrent use of the cache is handled.
        sharing: Sharing,
        /// The stage, image or context that seeds a new cache. `None` means an empty directory.
        from: Option<String>,
        /// The absolute path within `from`.
        source: String,
        /// The mount point in the container.
        target: String,
        /// Whether the cache is mounted read-write.
        writable: bool,
        /// The owner and mode of a newly created cache directory.
        owner: Owner,
    },
    /// An in-memory filesystem.
    Tmpfs {
        /// The mount point in the container.
        target: String,
        /// The size limit in bytes, or `None` for the host default.
        size: Option<u64>,
    },
    /// A secret passed to the build.
    Secret {
        /// The secret ID.
        id: String,
        /// Whether the build fails if the secret is missing.
        required: bool,
        /// The path at which to mount the secret, if any.
        target: Option<String>,
        /// The environment variable to set to the secret, if any.
        variable: Option<String>,
        /// The owner and mode of the secret file.
        owner: Owner,
    },
    /// An SSH agent socket, exposed through `SSH_AUTH_SOCK`.
    Ssh {
        /// The SSH agent ID, or `default` if none was specified.
        id: String,
        /// Whether the build fails if the SSH agent is missing.
        required: bool,
        /// The socket path in the container, or `None` to let the builder choose.
        target: Option<String>,
        /// The owner and mode of the socket.
        owner: Owner,
    },
}

/// The ownership and permissions of a mounted file or directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Owner {
    /// The user ID.
    pub uid: u32,
    /// The group ID.
    pub gid: u32,
    /// The permission bits.
    pub mode: u32,
}

/// How concurrent build steps share a cache mount.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Sharing {
    /// All steps use the cache at the same time.
    #[default]
    Shared,
    /// A step gets a separate cache if the cache is in use.
    Private,
    /// A step waits until the cache is free.
    Locked,
}

/// A parsed `--mount` flag before variable expansion.
#[derive(Debug, Clone)]
pub struct MountOptions {
    /// The value of `from=`, if set: a stage name or index, an image or a named context.
    pub from: Option<String>,
    /// The keys and their values. A bare key, such as `ro`, has no value.
    options: Vec<(String, Option<String>)>,
    location: SourceLocation,
    escape: char,
}

/// The options of a mount after variable expansion. An empty string means unset.
#[derive(Default)]
struct Values {
    kind: String,
    source: String,
    target: String,
    writable: Option<bool>,
    required: Option<bool>,
    size: Option<u64>,
    id: String,
    sharing: Option<Sharing>,
    mode: Option<u32>,
    uid: Option<u32>,
    gid: Option<u32>,
    variable: Option<String>,
}

impl MountOptions {
    /// Parses `KEY=VALUE,KEY=VALUE`.
    pub(crate) fn parse(
        text: &str,
        location: SourceLocation,
        escape: char,
    ) -> Result<Self, Diagnostic> {
        let options: Vec<_> = fields(text)
            .into_iter()
            .map(|field| match field.split_once('=') {
                Some((key, value)) => (key.to_ascii_lowercase(), Some(value.to_owned())),
                None => (field.to_ascii_lowercase(), None),
            })
            .collect();
        if let Some((key, _)) = options.iter().find(|(key, _)| !KEYS.contains(&&key[..])) {
            let suggestion = did_you_mean(key, KEYS);
            return Err(
                location.error(format!("unknown --mount option {:?}{suggestion}", truncated(key)))
            );
        }

        let from = options.iter().rev().find(|(key, _)| key == "from");
        let from = from.and_then(|(_, value)| value.clone()).filter(|from| !from.is_empty());
        if from.as_ref().is_some_and(|from| from.contains('$')) {
            let message = "from= does not support variables; define an earlier stage with FROM IMAGE AS \
                 NAME and use its name";
            return Err(location.error(message));
        }

        let mount = Self { from, options, location, escape };
        // A mount without variables can be validated before the build starts.
        if !text.contains('$') {
            mount.expand_and_validate(&Scope::default())?;
        }
        Ok(mount)
    }

    /// Expands variables and resolves the target against the working directory `dir`.
    pub(crate) fn resolve(&self, scope: &Scope, dir: &str) -> Result<Mount, Diagnostic> {
        let values = self.expand_and_validate(scope)?;
        // The target repeats `dir`, which a base image can make arbitrarily long.
        scope.reserve(dir.len()).map_err(|reason| self.location.error(reason.to_string()))?;

        let Values { source, target, writable, .. } = &values;
        let from = self.from.clone();
        let id = values.id.clone();
        let required = values.required.unwrap_or(false);
        let owner = |default_mode| Owner {
            uid: values.uid.unwrap_or(0),
            gid: values.gid.unwrap_or(0),
            mode: values.mode.unwrap_or(default_mode),
        };
        let absolute_target = || match join(dir, target) {
            root if root == "/" => Err(self.location.error("a mount needs a target= other than /")),
            target => Ok(target),
        };

        Ok(match &values.kind[..] {
            "cache" => Mount::Cache {
                id: if id.is_empty() { clean(target) } else { id },
                sharing: values.sharing.unwrap_or_default(),
                from,
                source: join("/", source),
                target: absolute_target()?,
                writable: writable.unwrap_or(true),
                owner: owner(0o755),
            },
            "tmpfs" => Mount::Tmpfs { target: absolute_target()?, size: values.size },
            "secret" => values.secret(required, owner(0o400)),
            "ssh" => Mount::Ssh {
                id: if id.is_empty() { "default".to_owned() } else { id },
                required,
                target: (!target.is_empty()).then(|| join("/", target)),
                owner: owner(0o600),
            },
            _ => Mount::Bind {
                from,
                source: join("/", source),
                target: absolute_target()?,
                writable: writable.unwrap_or(false),
            },
        })
    }

    /// Returns the location of the flag and the names of the variables it references.
    pub(crate) fn variables(&self) -> (&SourceLocation, BTreeSet<String>) {
        let values = self.options.iter().filter_map(|(_, value)| value.as_deref());
        let style = LexOptions::new(self.escape);
        let names = values.flat_map(|value| variables(value, style));
        (&self.location, names.collect())
    }

    fn expand_and_validate(&self, scope: &Scope) -> Result<Values, Diagnostic> {
        let mut values = Values { kind: "bind".to_owned(), ..Values::default() };
        for (key, value) in &self.options {
            let value =
                value.as_deref().map(|value| scope.word(value, LexOptions::new(self.escape)));
            let value = value.transpose().map_err(MountOptionError::from);
            let stored = value.and_then(|value| values.set(key, value));
            stored.map_err(|reason| self.location.error(format!("--mount: {reason}")))?;
        }
        match values.validation_error(self.from.is_some()) {
            Some(reason) => {
                Err(self.location.error(format!("--mount=type={}: {reason}", values.kind)))
            }
            None => Ok(values),
        }
    }
}

impl Values {
    fn set(&mut self, key: &str, value: Option<String>) -> Result<(), MountOptionError> {
        let Some(value) = value else {
            match key {
                "readonly" | "ro" => self.writable = Some(false),
                "readwrite" | "rw" => self.writable = Some(true),
                "required" => self.required = Some(true),
                _ => return Err(MountOptionError::MissingValue(key.to_owned())),
            }
            return Ok(());
        };

        let invalid = |expected| MountOptionError::InvalidValue {
            key: key.to_owned(),
            value: truncated(&value),
            expected,
        };
        let boolean = || match &value[..] {
            "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
            "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
            _ => Err(invalid("true or false")),
        };
        let number = || value.parse().map_err(|_| invalid("a number"));

        match key {
            "type" => {
                self.kind = value.to_ascii_lowercase();
                if !TYPES.contains(&&self.kind[..]) {
                    return Err(MountOptionError::UnknownType(value));
                }
            }
            "source" | "src" => self.source = value,
            "target" | "dst" | "destination" => self.target = value,
            "readonly" | "ro" => self.writable = Some(!boolean()?),
            "readwrite" | "rw" => self.writable = Some(boolean()?),
            "required" => self.required = Some(boolean()?),
            "size" => {
                let size = ByteSize::from_str(&value)?;
                self.size = Some(size.0);
            }
            "id" => self.id = value,
            "sharing" => {
                self.sharing = Some(match &value.to_ascii_lowercase()[..] {
                    "shared" => Sharing::Shared,
                    "private" => Sharing::Private,
                    "locked" => Sharing::Locked,
                    _ => return Err(invalid("shared, private or locked")),
                });
            }
            "mode" => {
                let mode = u32::from_str_radix(&value, 8).ok().filter(|mode| *mode <= 0o7777);
                self.mode = Some(mode.ok_or_else(|| invalid("an octal mode, such as 0400"))?);
            }
            "uid" => self.uid = Some(number()?),
            "gid" => self.gid = Some(number()?),
            "env" => self.variable = Some(value),
            // `from` is not expanded and is already stored in `MountOptions::from`.
            _ => {}
        }
        Ok(())
    }

    /// Resolves a secret mount. Its ID, path and variable default to each other.
    fn secret(&self, required: bool, owner: Owner) -> Mount {
        let base_name = |name: &str| name.rsplit('/').next().unwrap_or_default().to_owned();
        let id = [self.source.clone(), self.id.clone(), base_name(&self.target)]
            .into_iter()
            .find(|id| !id.is_empty())
            .unwrap_or_default();

        let target = match (&self.target[..], &self.variable) {
            ("", None) => Some(format!("/run/secrets/{}", base_name(&id))),
            ("", Some(_)) => None,
            (target, _) => Some(join("/", target)),
        };
        let or_id = |name: String| if name.is_empty() { id.clone() } else { name };
        let variable = self.variable.clone().map(or_id);
        Mount::Secret { id, required, target, variable, owner }
    }

    /// Returns an error message if the options are invalid for the mount type.
    fn validation_error(&self, has_from: bool) -> Option<&'static str> {
        let kind = &self.kind[..];
        let secret_or_ssh = matches!(kind, "secret" | "ssh");
        let sets_owner_or_mode = self.mode.is_some() || self.uid.is_some() || self.gid.is_some();
        let rules = [
            (
                self.required.is_some() && !secret_or_ssh,
                "required is only valid for secret and ssh mounts",
            ),
            (self.size.is_some() && kind != "tmpfs", "size is only valid for tmpfs mounts"),
            (self.sharing.is_some() && kind != "cache", "sharing is only valid for cache mounts"),
            (
                sets_owner_or_mode && !secret_or_ssh && kind != "cache",
                "mode, uid and gid are only valid for cache, secret and ssh mounts",
            ),
            (
                has_from && kind == "secret",
                "from= is not supported; pass the secret to the build with --secret",
            ),
            (kind == "ssh" && !self.source.is_empty(), "source is not supported"),
            (
                kind == "secret" && !self.source.is_empty() && !self.id.is_empty(),
                "id and source are aliases; specify only one",
            ),
            (
                kind == "secret"
                    && [&self.source, &self.id, &self.target].into_iter().all(String::is_empty),
                "missing id=",
            ),
        ];
        rules.into_iter().find_map(|(broken, rule)| broken.then_some(rule))
    }
}

/// Splits `text` as a CSV record. A double-quoted field may contain commas, and `""` for a literal
/// quote.
fn fields(text: &str) -> Vec<String> {
    let mut fields = vec![String::new()];
    let mut characters = text.chars().peekable();
    let mut quoted = false;
    while let Some(next) = characters.next() {
        let field = fields.last_mut().expect("fields is never empty");
        match next {
            '"' if quoted && characters.next_if_eq(&'"').is_some() => field.push('"'),
            '"' if quoted || field.is_empty() => quoted = !quoted,
            ',' if !quoted => fields.push(String::new()),
            other => field.push(other),
        }
    }
    fields
}
