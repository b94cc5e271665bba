//! `--mount` of a RUN (Dockerfile reference, "RUN --mount").

use std::collections::BTreeSet;
use std::str::FromStr;

use shoal_proto::ByteSize;
use shoal_proto::text::suggest::{any_of, did_you_mean};

use crate::diagnostic::{Diagnostic, Place, shortened};
use crate::expandable::variables;
use crate::path::{clean, join};
use crate::shell::Style;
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

/// What a command finds in its folders besides its image. Targets are absolute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Mount {
    /// A part of the context, a stage or an image.
    Bind {
        /// As COPY's; none: the context.
        from: Option<String>,
        /// From its root.
        source: String,
        /// Where it is seen.
        target: String,
        /// Writes are possible, and lost.
        writable: bool,
    },
    /// A folder that stays from build to build.
    Cache {
        /// Caches of the same name are the same.
        id: String,
        /// What happens when two commands want it at once.
        sharing: Sharing,
        /// What a new one begins with; none: an empty folder.
        from: Option<String>,
        /// From its root.
        source: String,
        /// Where it is seen.
        target: String,
        /// Otherwise it is only read.
        writable: bool,
        /// Of a new one's folder.
        owner: Owner,
    },
    /// A folder in memory.
    Tmpfs {
        /// Where it is seen.
        target: String,
        /// In bytes; none: as the host has it.
        size: Option<u64>,
    },
    /// A secret that the build was given.
    Secret {
        /// Its name there.
        id: String,
        /// The build fails without it.
        required: bool,
        /// The file that has it.
        target: Option<String>,
        /// The environment's variable that has it.
        variable: Option<String>,
        /// Of the file.
        owner: Owner,
    },
    /// The socket of an ssh agent; SSH_AUTH_SOCK names it.
    Ssh {
        /// `default` if it has no name.
        id: String,
        /// The build fails without it.
        required: bool,
        /// Where the socket is; none: wherever.
        target: Option<String>,
        /// Of the socket.
        owner: Owner,
    },
}

/// Whose a file is, and who may do what with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Owner {
    /// 0 is root.
    pub uid: u32,
    /// 0 is root's.
    pub gid: u32,
    /// Permissions.
    pub mode: u32,
}

/// What happens when two commands want a cache at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Sharing {
    /// Both use it.
    #[default]
    Shared,
    /// The second one gets another.
    Private,
    /// The second one waits.
    Locked,
}

/// A `--mount` as it is written, before its variables are replaced.
#[derive(Debug, Clone)]
pub struct MountOptions {
    /// A stage, its number, an image or a named context; none: the context, or nothing.
    pub from: Option<String>,
    options: Vec<(String, Option<String>)>,
    place: Place,
    escape: char,
}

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
    /// Reads `KEY=VALUE,KEY=VALUE`.
    pub(crate) fn read(text: &str, place: Place, escape: char) -> Result<Self, Diagnostic> {
        let options: Vec<_> = fields(text)
            .into_iter()
            .map(|field| match field.split_once('=') {
                Some((key, value)) => (key.to_ascii_lowercase(), Some(value.to_owned())),
                None => (field.to_ascii_lowercase(), None),
            })
            .collect();
        if let Some((key, _)) = options.iter().find(|(key, _)| !KEYS.contains(&&key[..])) {
            let near = did_you_mean(key, KEYS);
            return Err(place.error(format!("--mount has no {:?}{near}", shortened(key))));
        }
        let from = options.iter().rev().find(|(key, _)| key == "from");
        let from = from.and_then(|(_, value)| value.clone()).filter(|from| !from.is_empty());
        if from.as_ref().is_some_and(|from| from.contains('$')) {
            let message = "from= can't have variables: name a stage, FROM IMAGE AS NAME, above the \
                           others";
            return Err(place.error(message));
        }
        let read = Self { from, options, place, escape };
        // What no variable changes is said to be wrong before anything is built.
        if !text.contains('$') {
            read.values(&Scope::default())?;
        }
        Ok(read)
    }

    /// The mount with the values of its variables, seen from the working directory.
    pub(crate) fn resolve(&self, scope: &Scope, folder: &str) -> Result<Mount, Diagnostic> {
        let values = self.values(scope)?;
        let Values { source, target, writable, .. } = &values;
        let (from, id) = (self.from.clone(), values.id.clone());
        let required = values.required.unwrap_or(false);
        let owner = |mode| Owner {
            uid: values.uid.unwrap_or(0),
            gid: values.gid.unwrap_or(0),
            mode: values.mode.unwrap_or(mode),
        };
        let at = || match join(folder, target) {
            root if root == "/" => Err(self.place.error("a mount needs a target=, other than /")),
            target => Ok(target),
        };
        let named = |name: &str| name.rsplit('/').next().unwrap_or_default().to_owned();
        Ok(match &values.kind[..] {
            "cache" => Mount::Cache {
                id: if id.is_empty() { clean(target) } else { id },
                sharing: values.sharing.unwrap_or_default(),
                from,
                source: join("/", source),
                target: at()?,
                writable: writable.unwrap_or(true),
                owner: owner(0o755),
            },
            "tmpfs" => Mount::Tmpfs { target: at()?, size: values.size },
            "secret" => {
                let id = [source.clone(), id, named(target)].into_iter().find(|id| !id.is_empty());
                let id = id.unwrap_or_default();
                let file = match (&target[..], &values.variable) {
                    ("", None) => Some(format!("/run/secrets/{}", named(&id))),
                    ("", Some(_)) => None,
                    (target, _) => Some(join("/", target)),
                };
                let named_as_it = |name: String| if name.is_empty() { id.clone() } else { name };
                let variable = values.variable.clone().map(named_as_it);
                Mount::Secret { id, required, target: file, variable, owner: owner(0o400) }
            }
            "ssh" => Mount::Ssh {
                id: if id.is_empty() { "default".to_owned() } else { id },
                required,
                target: (!target.is_empty()).then(|| join("/", target)),
                owner: owner(0o600),
            },
            _ => Mount::Bind {
                from,
                source: join("/", source),
                target: at()?,
                writable: writable.unwrap_or(false),
            },
        })
    }

    /// Names of the variables in it.
    pub(crate) fn variables(&self) -> (&Place, BTreeSet<String>) {
        let values = self.options.iter().filter_map(|(_, value)| value.as_deref());
        let style = Style::new(self.escape);
        let names = values.flat_map(|value| variables(value, style));
        (&self.place, names.collect())
    }

    fn values(&self, scope: &Scope) -> Result<Values, Diagnostic> {
        let mut values = Values { kind: "bind".to_owned(), ..Values::default() };
        for (key, value) in &self.options {
            let value = value.as_deref().map(|value| scope.word(value, Style::new(self.escape)));
            let taken = value.transpose().and_then(|value| values.take(key, value));
            taken.map_err(|reason| self.place.error(format!("--mount: {reason}")))?;
        }
        match values.misfit(self.from.is_some()) {
            Some(reason) => {
                Err(self.place.error(format!("--mount=type={}: {reason}", values.kind)))
            }
            None => Ok(values),
        }
    }
}

impl Values {
    fn take(&mut self, key: &str, value: Option<String>) -> Result<(), String> {
        let Some(value) = value else {
            match key {
                "readonly" | "ro" => self.writable = Some(false),
                "readwrite" | "rw" => self.writable = Some(true),
                "required" => self.required = Some(true),
                _ => return Err(format!("{key} needs a value: {key}=…")),
            }
            return Ok(());
        };
        let wrong = |want: &str| format!("{key}={:?} is not {want}", shortened(&value));
        let switch = || match &value[..] {
            "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
            "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
            _ => Err(wrong("true or false")),
        };
        let number = || value.parse().map_err(|_| wrong("a number"));
        match key {
            "type" => {
                self.kind = value.to_ascii_lowercase();
                if !TYPES.contains(&&self.kind[..]) {
                    let near = did_you_mean(&value, TYPES);
                    return Err(format!("{}{near}", wrong(&any_of(TYPES))));
                }
            }
            "source" | "src" => self.source = value,
            "target" | "dst" | "destination" => self.target = value,
            "readonly" | "ro" => self.writable = Some(!switch()?),
            "readwrite" | "rw" => self.writable = Some(switch()?),
            "required" => self.required = Some(switch()?),
            "size" => {
                let size = ByteSize::from_str(&value).map_err(|error| error.to_string())?;
                self.size = Some(size.0);
            }
            "id" => self.id = value,
            "sharing" => {
                self.sharing = Some(match &value.to_ascii_lowercase()[..] {
                    "shared" => Sharing::Shared,
                    "private" => Sharing::Private,
                    "locked" => Sharing::Locked,
                    _ => return Err(wrong("shared, private or locked")),
                });
            }
            "mode" => {
                let mode = u32::from_str_radix(&value, 8).ok().filter(|mode| *mode <= 0o7777);
                self.mode = Some(mode.ok_or_else(|| wrong("octal, such as 0400"))?);
            }
            "uid" => self.uid = Some(number()?),
            "gid" => self.gid = Some(number()?),
            "env" => self.variable = Some(value),
            // It has no variables: `MountOptions::from` is it.
            _ => {}
        }
        Ok(())
    }

    /// Why the options are not for such a mount.
    fn misfit(&self, has_from: bool) -> Option<&'static str> {
        let kind = &self.kind[..];
        let secret_or_ssh = matches!(kind, "secret" | "ssh");
        let owned = self.mode.is_some() || self.uid.is_some() || self.gid.is_some();
        let rules = [
            (self.required.is_some() && !secret_or_ssh, "required is for secret and ssh"),
            (self.size.is_some() && kind != "tmpfs", "size is for tmpfs"),
            (self.sharing.is_some() && kind != "cache", "sharing is for cache"),
            (owned && !secret_or_ssh && kind != "cache", "it has no mode, uid or gid"),
            (has_from && kind == "secret", "it comes from whoever builds, not from="),
            (kind == "ssh" && !self.source.is_empty(), "it has no source"),
            (
                kind == "secret" && !self.source.is_empty() && !self.id.is_empty(),
                "id and source are the same: one is enough",
            ),
            (
                kind == "secret"
                    && [&self.source, &self.id, &self.target].into_iter().all(String::is_empty),
                "which secret? It needs an id=",
            ),
        ];
        rules.into_iter().find_map(|(broken, rule)| broken.then_some(rule))
    }
}

/// Fields between commas; one in double quotes may have commas itself, and `""` for a quote.
fn fields(text: &str) -> Vec<String> {
    let mut fields = vec![String::new()];
    let mut characters = text.chars().peekable();
    let mut quoted = false;
    while let Some(next) = characters.next() {
        let field = fields.last_mut().expect("there is always one");
        match next {
            '"' if quoted && characters.next_if_eq(&'"').is_some() => field.push('"'),
            '"' if quoted || field.is_empty() => quoted = !quoted,
            ',' if !quoted => fields.push(String::new()),
            other => field.push(other),
        }
    }
    fields
}
