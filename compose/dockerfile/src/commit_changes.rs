//! Applies Dockerfile instructions to an image config without a build (`docker commit --change`).

use std::fmt;

use crate::diagnostic::{Errors, truncated};
use crate::stage_state::{RunConfig, StageState};
use crate::variable_scope::Scope;
use crate::{Instruction, Kind};

/// An error returned when a `--change` instruction cannot be applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeError {
    /// The offending instruction, truncated if it is long.
    pub instruction: String,
    /// The reason the instruction was rejected.
    pub reason: String,
}

impl fmt::Display for ChangeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.instruction, self.reason)
    }
}

impl std::error::Error for ChangeError {}

/// Applies instructions such as `ENV A=b` to `config`, in order.
///
/// # Errors
///
/// Fails on the first instruction that is invalid or only allowed in a build. `config` is left
/// unchanged.
pub fn apply_changes(config: &mut RunConfig, changes: &[String]) -> Result<(), ChangeError> {
    let mut state = StageState::without_defaults(&Scope::default(), config.clone());
    for change in changes {
        apply_change(&mut state, change).map_err(|errors| ChangeError {
            instruction: truncated(change),
            reason: errors
                .as_slice()
                .first()
                .map_or_else(String::new, |error| error.message.clone()),
        })?;
    }
    config.clone_from(state.config());
    Ok(())
}

fn apply_change(state: &mut StageState, change: &str) -> Result<(), Errors> {
    let instruction = Instruction::parse_single("", change, state.scope().memory())?;
    match instruction.kind {
        Kind::Add(_)
        | Kind::Arg(_)
        | Kind::Copy(_)
        | Kind::Maintainer(_)
        | Kind::Run(_)
        | Kind::Shell(_) => {
            let message = "instruction is only valid for builds; expected CMD, ENTRYPOINT, ENV, EXPOSE, \
                 HEALTHCHECK, LABEL, ONBUILD, STOPSIGNAL, USER, VOLUME or WORKDIR";
            Err(instruction.location.error(message).into())
        }
        _ => Ok(state.apply(&instruction)?),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn changed(changes: &[&str]) -> Result<Value, ChangeError> {
        let config = json!({"Env": ["PATH=/bin"], "Cmd": ["old"], "OnBuild": ["RUN a"]});
        let mut config = config.as_object().unwrap().clone();
        let changes: Vec<String> = changes.iter().map(|&change| change.to_owned()).collect();
        apply_changes(&mut config, &changes)?;
        Ok(config.into())
    }

    #[test]
    fn applies_instructions_to_config() {
        for (instruction, key, want) in [
            (r#"CMD ["a", "b c"]"#, "Cmd", json!(["a", "b c"])),
            ("cmd a b", "Cmd", json!(["/bin/sh", "-c", "a b"])),
            ("CMD", "Cmd", Value::Null),
            ("ENTRYPOINT [\"a\"]", "Cmd", Value::Null),
            (
                "ENV A=b C='d e' F=\"$PATH:x\"",
                "Env",
                json!(["PATH=/bin", "A=b", "C=d e", "F=/bin:x"]),
            ),
            ("ENV PATH /x:${PATH}", "Env", json!(["PATH=/x:/bin"])),
            ("ENV A=${B:-c} E=${PATH:+f}", "Env", json!(["PATH=/bin", "A=c", "E=f"])),
            (r"LABEL a.b=1 c=\$x", "Labels", json!({"a.b": "1", "c": "$x"})),
            (
                "EXPOSE 80 53/UDP 7-8",
                "ExposedPorts",
                json!({"80/tcp": {}, "53/udp": {}, "7/tcp": {}, "8/tcp": {}}),
            ),
            ("VOLUME /a /b", "Volumes", json!({"/a": {}, "/b": {}})),
            (r#"VOLUME ["/a b"]"#, "Volumes", json!({"/a b": {}})),
            ("USER 5:6", "User", json!("5:6")),
            ("WORKDIR a/../b/", "WorkingDir", json!("/b")),
            ("STOPSIGNAL SIGINT", "StopSignal", json!("SIGINT")),
            ("ONBUILD RUN x", "OnBuild", json!(["RUN a", "RUN x"])),
            ("HEALTHCHECK NONE", "Healthcheck", json!({"Test": ["NONE"]})),
            (
                "HEALTHCHECK --interval=5s --retries=2 CMD ping x",
                "Healthcheck",
                json!({"Test": ["CMD-SHELL", "ping x"], "Interval": 5_000_000_000_u64, "Retries": 2}),
            ),
        ] {
            assert_eq!(changed(&[instruction]).unwrap()[key], want, "{instruction}");
        }
        assert_eq!(changed(&["WORKDIR /a", "WORKDIR b"]).unwrap()["WorkingDir"], "/a/b");
        // ENTRYPOINT keeps a CMD that was set by the same list of changes.
        assert_eq!(changed(&["CMD [\"a\"]", "ENTRYPOINT [\"b\"]"]).unwrap()["Cmd"], json!(["a"]));
    }

    #[test]
    fn rejects_invalid_instructions_with_reason() {
        for (instruction, reason) in [
            ("RUN x", "for builds"),
            ("FROM x", "only in Dockerfiles"),
            ("ENVV A=b", "did you mean ENV?"),
            ("ENV", "NAME=VALUE"),
            ("ENV A", "no value"),
            ("ENV A=b c", "NAME=VALUE"),
            ("ENV A='b", "unterminated quote"),
            ("ENV A=${b", "missing closing }"),
            ("EXPOSE 0", "PORT"),
            ("EXPOSE 9-8", "PORT"),
            ("STOPSIGNAL SIGNOTHING", "invalid signal"),
            ("HEALTHCHECK --interval=x CMD a", "duration"),
            ("HEALTHCHECK CMD", "expected HEALTHCHECK"),
            ("ONBUILD FROM a", "not allowed as an ONBUILD trigger"),
            ("USER a\nUSER b", "only one"),
            ("", "no instruction"),
        ] {
            let error = changed(&["USER x", instruction]).unwrap_err();
            assert_eq!(error.instruction, instruction);
            assert!(error.reason.contains(reason), "{instruction}: {error}");
        }
    }
}
