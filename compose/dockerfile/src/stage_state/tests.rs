use super::*;
use crate::{Dockerfile, Owner, PlanOptions, Sharing};

/// Evaluates a Dockerfile. Returns the final state of the last stage, and each RUN with the state
/// before it.
fn evaluate(text: &str, arguments: &[(&str, &str)]) -> (StageState, Vec<(StageState, Run)>) {
    let file = Dockerfile::parse("Dockerfile", text).unwrap();
    let arguments = arguments.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    let options = PlanOptions {
        arguments: arguments.collect(),
        target_platform: "linux/amd64".to_owned(),
        ..PlanOptions::default()
    };
    let plan = file.plan(&options).unwrap();
    let mut states: Vec<StageState> = Vec::new();
    let mut runs = Vec::new();
    for (stage, planned) in file.stages.iter().zip(&plan.stages) {
        let mut state = match planned.base {
            crate::Origin::Stage(base) => states[base].inherit(stage).unwrap(),
            _ => StageState::new(&plan.globals, RunConfig::new()),
        };
        let triggers = state.take_triggers(stage).unwrap();
        for instruction in triggers.iter().chain(&stage.instructions) {
            if let Kind::Run(run) = &instruction.kind {
                runs.push((state.clone(), run.clone()));
            }
            state.apply(instruction).unwrap();
        }
        states.push(state);
    }
    (states.pop().unwrap(), runs)
}

fn value(text: &str, arguments: &[(&str, &str)], name: &str) -> Option<String> {
    evaluate(text, arguments).0.scope().get(name).map(str::to_owned)
}

#[test]
fn arg_prefers_build_arg_then_default_then_global() {
    let text =
        "ARG A=1\nARG B=2\nFROM scratch\nARG A\nARG B=3\nARG C=$A$B\nARG D\nARG TARGETARCH\n";
    let of = |name, arguments: &[(&str, &str)]| value(text, arguments, name);
    assert_eq!(of("A", &[]).as_deref(), Some("1"));
    assert_eq!(of("C", &[]).as_deref(), Some("13"));
    assert_eq!(of("C", &[("A", "4"), ("B", "5")]).as_deref(), Some("45"));
    assert_eq!(of("D", &[]), None);
    assert_eq!(of("TARGETARCH", &[]).as_deref(), Some("amd64"));
    assert_eq!(of("TARGETOS", &[]), None, "the stage does not declare it");
    assert_eq!(value("FROM scratch\n", &[("A", "1")], "A"), None);
}

#[test]
fn later_env_or_arg_wins_and_both_are_inherited() {
    let text =
        "FROM scratch AS a\nARG A=1\nENV A=2\nENV B=3\nARG B=4\nFROM a\nENV C=$A$B A=5 D=$A\n";
    let (state, _) = evaluate(text, &[("B", "6")]);
    assert_eq!(state.scope().get("C"), Some("26"));
    assert_eq!(
        state.scope().get("D"),
        Some("2"),
        "expansion uses the values from before the instruction"
    );
    let environment = string_list(state.config(), "Env");
    assert_eq!(environment[1..], ["A=5", "B=3", "C=26", "D=2"], "the image has no ARG");
}

#[test]
fn proxy_args_are_predefined_and_not_in_cache_key() {
    let (_, runs) = evaluate("FROM scratch\nARG A=1\nRUN a\n", &[("HTTP_PROXY", "http://p")]);
    let scope = runs[0].0.scope();
    assert_eq!(scope.proxies(), ["HTTP_PROXY=http://p", "http_proxy=http://p"]);
    assert_eq!(scope.environment()[0], "A=1");
    assert!(scope.get("HTTP_PROXY").is_none());
}

#[test]
fn step_depends_on_referenced_variables() {
    let file =
        Dockerfile::parse("Dockerfile", "FROM scratch\nCOPY a$A ${B:-$C} /\nRUN a\n").unwrap();
    let mut state = StageState::new(&Scope::default(), RunConfig::new());
    for (name, value) in [("A", "1"), ("C", "2"), ("D", "3")] {
        state.set_variable(name.to_owned(), value.to_owned()).unwrap();
    }
    let used = |number: usize| {
        let used = state.scope().used(&file.stages[0].instructions[number]);
        used.into_keys().collect::<Vec<_>>()
    };
    assert_eq!(used(0), ["A", "C"]);
    assert_eq!(used(1), ["A", "C", "D", "PATH"]);
}

#[test]
fn entrypoint_resets_only_inherited_cmd() {
    let base = "FROM scratch AS a\nCMD [\"x\"]\nFROM a\n";
    for (lines, command) in [
        ("ENTRYPOINT [\"e\"]\n", Value::Null),
        ("CMD [\"y\"]\nENTRYPOINT [\"e\"]\n", json!(["y"])),
        ("ENTRYPOINT [\"e\"]\nCMD [\"y\"]\n", json!(["y"])),
        ("USER a\n", json!(["x"])),
    ] {
        let (state, _) = evaluate(&format!("{base}{lines}"), &[]);
        assert_eq!(state.config().get("Cmd").cloned().unwrap_or_default(), command, "{lines}");
    }
}

#[test]
fn onbuild_triggers_run_first_and_only_once() {
    let text = "FROM scratch AS a\nONBUILD ENV A=1\nFROM a AS b\nENV B=$A\nFROM b\n";
    let (state, _) = evaluate(text, &[]);
    assert_eq!(state.scope().get("B"), Some("1"));
    assert_eq!(state.config().get("OnBuild"), None);
}

#[test]
fn run_supports_shell_exec_and_heredoc_forms() {
    let text = "FROM scratch\nSHELL [\"/bin/bash\", \"-c\"]\nRUN a \\\n  # no\n  b\nRUN [\"a\", \"b\"]\n\
                RUN <<-EOF\n\tset -e\n\techo $A\n\tEOF\nRUN <<EOF\n#!/usr/bin/python3\nprint(1)\nEOF\n\
                RUN cat <<A <<'B' >c\n1\nA\n2\nB\n";
    let (_, runs) = evaluate(text, &[]);
    let all: Vec<Process> = runs.iter().map(|(state, run)| state.process(run)).collect();
    let bash = |line: &str| ["/bin/bash", "-c", line].map(str::to_owned).to_vec();
    assert_eq!(all[0].args, bash("a   b"));
    assert_eq!(all[1].args, ["a", "b"]);
    assert_eq!(all[2].args, bash("set -e\necho $A\n"));
    assert_eq!(all[3].args, ["/dev/pipes/EOF"]);
    assert_eq!(all[3].script.as_ref().unwrap().content, "#!/usr/bin/python3\nprint(1)\n");
    assert_eq!(all[4].args, bash("cat <<A <<'B' >c\n1\nA\n2\nB"));
}

#[test]
fn mounts_get_defaults_and_absolute_paths() {
    let text = "FROM scratch\nWORKDIR /app\nARG ID=c\nRUN --mount=type=cache,id=$ID,target=.cache,sharing=locked \
                --mount=target=src,rw --mount=type=tmpfs,target=/tmp,size=1m --mount=type=secret,id=a/b \
                --mount=type=secret,id=t,env=TOKEN,required --mount=type=ssh a\n";
    let (_, runs) = evaluate(text, &[]);
    let owner = |mode| Owner { uid: 0, gid: 0, mode };
    let text = str::to_owned;
    let want = [
        Mount::Cache {
            id: text("c"),
            sharing: Sharing::Locked,
            from: None,
            source: text("/"),
            target: text("/app/.cache"),
            writable: true,
            owner: owner(0o755),
        },
        Mount::Bind { from: None, source: text("/"), target: text("/app/src"), writable: true },
        Mount::Tmpfs { target: text("/tmp"), size: Some(1 << 20) },
        Mount::Secret {
            id: text("a/b"),
            required: false,
            target: Some(text("/run/secrets/b")),
            variable: None,
            owner: owner(0o400),
        },
        Mount::Secret {
            id: text("t"),
            required: true,
            target: None,
            variable: Some(text("TOKEN")),
            owner: owner(0o400),
        },
        Mount::Ssh { id: text("default"), required: false, target: None, owner: owner(0o600) },
    ];
    assert_eq!(runs[0].0.mounts(&runs[0].1).unwrap(), want);
}

#[test]
fn expensive_instructions_hit_expansion_limit() {
    let many: String = (0..9000).map(|number| format!(" V{number}=")).collect();
    for lines in [
        format!("EXPOSE{}", " 1-65535".repeat(33)),
        format!("ENV{many}\nENV{}", " V0=".repeat(9000)),
    ] {
        let file = Dockerfile::parse("Dockerfile", &format!("FROM scratch\n{lines}\n")).unwrap();
        let plan = file.plan(&PlanOptions::default()).unwrap();
        let mut state = StageState::new(&plan.globals, RunConfig::new());
        let refused = file.stages[0]
            .instructions
            .iter()
            .find_map(|instruction| state.apply(instruction).err());
        assert!(refused.unwrap().to_string().contains("expansion limit exceeded"));
    }
    let text =
        format!("FROM scratch AS a\n{}{}", "ONBUILD RUN x\n".repeat(1000), "FROM a\n".repeat(300));
    let refused = Dockerfile::parse("Dockerfile", &text).unwrap().plan(&PlanOptions::default());
    assert!(refused.err().unwrap().to_string().contains("expansion limit exceeded"));
}
