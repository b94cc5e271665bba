#!/usr/bin/env bash
# Checks the Python files with ruff, those that are not tests also with mypy, and the shell scripts
# with shellcheck. Files that .ci/lint-exempt lists are left out. Needs no Git history.
cd "$(dirname "$0")/.." || exit
. scripts/common.sh

# Prints "LANGUAGE PATH" for each script, by its extension or else by its first line.
find_scripts() {
    find . \( -name .git -o -name .venv -o -name node_modules -o -path ./target \) -prune -o \
        -type f -printf '%P\n' | grep -vxFf .ci/lint-exempt | sort |
        while IFS= read -r file; do
            case $file in
            *.py | *.pyi) echo "python $file" ;;
            *.sh | *.bash) echo "shell $file" ;;
            *)
                IFS= read -r -n 80 first <"$file" || true
                if [[ $first =~ ^#!.*[/\ ]python[0-9.]*( |$) ]]; then echo "python $file"; fi
                if [[ $first =~ ^#!.*[/\ ](ba|da)?sh( |$) ]]; then echo "shell $file"; fi
                ;;
            esac
        done
}

need_linters
scripts=$(find_scripts)
mapfile -t shell < <(sed -n 's/^shell //p' <<<"$scripts")
mapfile -t python < <(sed -n 's/^python //p' <<<"$scripts")
mapfile -t typed < <(sed -n 's/^python //p' <<<"$scripts" | grep -vE '(^|/)(tests/|test_[^/]*$)')

status=0
if [ ${#python[@]} != 0 ]; then
    ruff check --config .config/ruff.toml --no-cache --quiet "${python[@]}" || status=1
fi
# One file at a time, because programs in different directories may have the same module name.
for file in "${typed[@]}"; do
    python3 -m mypy --config-file .config/mypy.ini "$file" || status=1
done
if [ ${#shell[@]} != 0 ]; then
    shellcheck --external-sources "${shell[@]}" || status=1
fi
[ $status = 0 ] || fail "ruff, mypy or shellcheck found problems (see above)"
