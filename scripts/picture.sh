#!/usr/bin/env bash
# Renders docs/terminal.svg, the picture in the README, from a real run. Run `make demo` first.
cd "$(dirname "$0")/.."
. scripts/common.sh

export SHOAL_HOST="unix://$demo/run/shoal.sock" COLUMNS=100
PATH=$PWD/target/debug:$PATH
as_root "$PWD/target/debug/ctl" --host "$SHOAL_HOST" info >/dev/null || fail "the demo is not running; run \"make demo\" first"
shown=$(mktemp)
trap 'rm -f "$shown"' EXIT
# Records a command and its output.
show() {
    printf '$ %s\n' "$*" >>"$shown"
    as_root env PATH="$PATH" SHOAL_HOST="$SHOAL_HOST" bash -c "$*" >>"$shown" 2>&1
}
as_root env PATH="$PATH" SHOAL_HOST="$SHOAL_HOST" ctl stack rm hello >/dev/null
show ctl stack deploy -f examples/hello/compose.yml
show ctl service scale hello_web=5
show ctl stack ps hello
show curl -s localhost:8080/whoami

width=$(($(wc -L <"$shown") * 8 + 24)) height=$(($(wc -l <"$shown") * 18 + 18))
{
    echo "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 $width $height\" font-family=\"monospace\" font-size=\"13\">"
    echo '<rect width="100%" height="100%" rx="6" fill="#1c1f24"/>'
    sed 's/&/\&amp;/g; s/</\&lt;/g; s/>/\&gt;/g' "$shown" | awk '{
        colour = /^\$ / ? "#8fd18f" : "#d8dce2"
        printf "<text x=\"14\" y=\"%d\" fill=\"%s\" xml:space=\"preserve\">%s</text>\n", NR * 18 + 6, colour, $0
    }'
    echo '</svg>'
} >docs/terminal.svg
say "docs/terminal.svg"
