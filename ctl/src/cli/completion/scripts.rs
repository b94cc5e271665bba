//! Shell scripts that delegate completion to `ctl complete`.

use std::io::{self, Write as _};

use clap::{Args, ValueEnum};

/// Generate a shell completion script.
#[derive(Debug, Args)]
#[command(
    after_help = "The packages include completion scripts. To install one manually:\n  ctl completion \
         bash >/etc/bash_completion.d/ctl"
)]
pub(crate) struct Completion {
    /// Shell to generate the script for
    #[arg(value_enum)]
    shell: Shell,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Shell {
    Bash,
    Zsh,
    Fish,
}

/// Bash completion script. Bash splits words at colons, so the already typed prefix is trimmed. As
/// in the other shells, no space is added after a completion that ends in `:` or `=`.
const BASH: &str = r#"_ctl() {
    local cur=${COMP_WORDS[COMP_CWORD]} words=("${COMP_WORDS[@]:1:COMP_CWORD}")
    if declare -F _get_comp_words_by_ref >/dev/null; then
        local cword all
        _get_comp_words_by_ref -n := -w all -i cword -c cur
        words=("${all[@]:1:cword}")
    fi
    mapfile -t COMPREPLY < <(ctl complete -- "${words[@]}" 2>/dev/null)
    if [[ ${COMPREPLY[*]} == *[:=] ]]; then compopt -o nospace; fi
    if declare -F __ltrim_colon_completions >/dev/null; then __ltrim_colon_completions "$cur"; fi
}
complete -o bashdefault -o default -F _ctl ctl
"#;

const ZSH: &str = r#"#compdef ctl
_ctl() {
    local -a found
    found=("${(@f)$(ctl complete -- "${(@)words[2,CURRENT]}" 2>/dev/null)}")
    if [[ -n "$found[1]" ]]; then
        compadd -S '' -- ${(M)found:#*[:=]}
        compadd -- ${found:#*[:=]}
    else
        _files
    fi
}
if [ "$funcstack[1]" = "_ctl" ]; then _ctl "$@"; else compdef _ctl ctl; fi
"#;

const FISH: &str = r#"function __ctl_complete
    set -l words (commandline -opc) (commandline -ct)
    set -l found (ctl complete -- $words[2..] 2>/dev/null)
    if set -q found[1]
        printf '%s\n' $found
    else
        __fish_complete_path (commandline -ct)
    end
end
complete -c ctl -f -a '(__ctl_complete)'
"#;

impl Completion {
    pub(crate) fn run(&self) -> anyhow::Result<()> {
        let script = match self.shell {
            Shell::Bash => BASH,
            Shell::Zsh => ZSH,
            Shell::Fish => FISH,
        };
        Ok(io::stdout().write_all(script.as_bytes())?)
    }
}
