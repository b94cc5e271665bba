//! Parses `--secret` and `--ssh`, which expose secrets and SSH agents to build steps.

use std::env;
use std::fs;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use anyhow::{Context, anyhow, bail};
use rustix::fs::FileType;
use shoal_deploy::build::{MAX_SECRET_BYTES, SshSocket};
use shoal_files::kind;
use shoal_proto::v1::BuildSecret;

use crate::command::container::mount::fields;
use crate::host::untrusted_path::{ResolveMode, UntrustedDirs};

/// Environment variable that holds the SSH agent's socket path (ssh-agent(1)).
const SSH_AUTH_SOCK: &str = "SSH_AUTH_SOCK";

/// A parsed `--secret` option.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::command) struct SecretOption {
    id: String,
    source: SecretSource,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum SecretSource {
    File(String),
    Variable(String),
    /// The environment variable named after the secret if it is set, otherwise the file of that
    /// name.
    Either,
}

/// Parses `id=NAME[,src=FILE|,env=VARIABLE]`.
pub(super) fn parse(text: &str) -> Result<SecretOption, String> {
    let (mut id, mut file, mut variable, mut is_variable) = (String::new(), None, None, false);
    for field in fields(text) {
        let (key, value) = field.split_once('=').unwrap_or((&field, ""));
        match (key, value) {
            ("id", _) => id = value.to_owned(),
            ("src" | "source", _) => file = Some(value.to_owned()),
            ("env", _) => variable = Some(value.to_owned()),
            ("type", "file" | "env") => is_variable = value == "env",
            _ => return Err(format!("unknown field {field:?}; valid fields: id=, src= and env=")),
        }
    }
    if id.is_empty() {
        return Err(
            "id=NAME is required and must match the id in RUN --mount=type=secret".to_owned()
        );
    }
    let source = match (variable, file) {
        (Some(variable), _) => SecretSource::Variable(variable),
        (None, Some(variable)) if is_variable => SecretSource::Variable(variable),
        (None, Some(file)) => SecretSource::File(file),
        (None, None) => SecretSource::Either,
    };
    Ok(SecretOption { id, source })
}

impl SecretOption {
    pub(super) fn read(&self, untrusted: &UntrustedDirs) -> anyhow::Result<BuildSecret> {
        let id = &self.id;
        let data = match &self.source {
            SecretSource::File(path) => read_file(id, path, untrusted.open_file(path))?,
            SecretSource::Variable(name) => env::var_os(name)
                .map(|value| value.as_bytes().to_vec())
                .ok_or_else(|| anyhow!("secret {id}: the variable {name} is not set"))?,
            SecretSource::Either => match env::var_os(id) {
                Some(value) => value.as_bytes().to_vec(),
                None => read_file(id, id, untrusted.open_file(id))?,
            },
        };
        Ok(BuildSecret { id: id.clone(), data })
    }
}

/// Reads the data of secret `id` from `file`, enforcing the size limit.
pub(in crate::command) fn read_file(
    id: &str,
    path: &str,
    file: std::io::Result<fs::File>,
) -> anyhow::Result<Vec<u8>> {
    let mut data = Vec::new();
    let file = file.and_then(|file| file.take(MAX_SECRET_BYTES as u64 + 1).read_to_end(&mut data));
    file.with_context(|| format!("secret {id}: cannot read {path}"))?;
    if data.len() > MAX_SECRET_BYTES {
        bail!("secret {id}: {path} is too large; the maximum is {} KiB", MAX_SECRET_BYTES >> 10);
    }
    Ok(data)
}

/// Resolves an `--ssh` entry to a socket. An empty `socket` selects the caller's SSH agent.
pub(in crate::command) fn ssh(
    id: &str,
    socket: &str,
    untrusted: &UntrustedDirs,
) -> anyhow::Result<(String, SshSocket)> {
    let socket = match socket {
        "" => env::var(SSH_AUTH_SOCK).map_err(|_| {
            anyhow!(
                "ssh {id}: {SSH_AUTH_SOCK} is not set; start an agent with \"eval $(ssh-agent)\""
            )
        })?,
        socket => socket.to_owned(),
    };
    let missing = || format!("ssh {id}: cannot find {socket}");
    let found = untrusted.resolve(Path::new(&socket), ResolveMode::Follow).with_context(missing)?;
    let stat = found.stat().with_context(missing)?;
    if kind(stat) != FileType::Socket {
        bail!(
            "ssh {id}: {socket} is not a socket; if it is a key, run \"ssh-add {socket}\" and \
             omit the path"
        );
    }
    let identity = found.identity().with_context(missing)?;
    Ok((id.to_owned(), SshSocket { path: found.real, identity }))
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn reads_secret_from_file_or_variable() {
        let of = |text: &str| parse(text).unwrap().source;
        assert_eq!(of("id=a,src=/b"), SecretSource::File("/b".to_owned()));
        assert_eq!(of("type=env,id=a,src=B"), SecretSource::Variable("B".to_owned()));
        assert_eq!(
            (of("id=a,env=B"), of("id=a")),
            (SecretSource::Variable("B".to_owned()), SecretSource::Either)
        );
        assert!(parse("src=/b").is_err() && parse("id=a,mode=1").is_err());
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret").display().to_string();
        fs::write(&path, vec![b'a'; MAX_SECRET_BYTES]).unwrap();
        assert_eq!(read_file("a", &path, fs::File::open(&path)).unwrap().len(), MAX_SECRET_BYTES);
        fs::write(&path, vec![b'a'; MAX_SECRET_BYTES + 1]).unwrap();
        assert!(
            read_file("a", &path, fs::File::open(&path))
                .unwrap_err()
                .to_string()
                .contains("500 KiB")
        );
        let lacks = parse("id=a,env=SHOAL_THAT_NOBODY_SETS")
            .unwrap()
            .read(&UntrustedDirs::default())
            .unwrap_err();
        assert_eq!(lacks.to_string(), "secret a: the variable SHOAL_THAT_NOBODY_SETS is not set");
    }

    #[test]
    fn ssh_agent_must_be_a_socket() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name).display().to_string();
        let _listener = UnixListener::bind(path("agent")).unwrap();
        fs::write(path("key"), "").unwrap();
        let ssh = |id: &str, socket: &str| ssh(id, socket, &UntrustedDirs::default());
        assert!(ssh("default", &path("agent")).unwrap().1.path.ends_with("agent"));
        assert!(ssh("default", &path("key")).unwrap_err().to_string().contains("ssh-add"));
        assert!(ssh("default", &path("none")).is_err());
    }
}
