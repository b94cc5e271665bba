#!/usr/bin/env bash
# record.sh BIN_DIR: writes MAJOR.tar.gz with a short log of the PostgreSQL in BIN_DIR. Run it as a user
# other than root. The archive has "base", the stopped database before the log, and "final", the same
# after it, each with only the files that Shoal reads. "records" is the output of pg_waldump.
set -euo pipefail
PATH=$1:$PATH
export TZ=UTC PGTZ=UTC
out=$(realpath "$(dirname "$0")")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"

start() { pg_ctl -s -w -D data -l log -o "-k $work -h '' $*" start; }
sql() { psql -qAt -h "$work" -c "$1" postgres; }
message() { sql "select pg_logical_emit_message(true, 'test', repeat('x', $1))" >/dev/null; }
keep() {
    mkdir -p "$1"/{global,pg_wal,pg_tblspc}
    (cd data && cp --parents PG_VERSION postmaster.opts global/pg_control pg_wal/0* "../$1")
}

initdb -D data --wal-segsize=1 -A trust >/dev/null
printf '%s\n' full_page_writes=off autovacuum=off wal_keep_size=64MB wal_recycle=off >>data/postgresql.conf
pg_resetwal -D data >/dev/null
start && pg_ctl -s -w -D data stop
keep base
first=$(pg_controldata data | sed -n 's/^Latest checkpoint location: *//p')

start -c max_prepared_transactions=3
message 10
message 20000
sql "select pg_switch_wal()" >/dev/null
sql "begin; select pg_logical_emit_message(true, 'test', 'x'); prepare transaction 'a'" >/dev/null
sql "commit prepared 'a'"
# A crash that loses the second half of a record.
message 1500000
lost=$(sql "select pg_walfile_name(pg_current_wal_lsn())")
pg_ctl -s -w -D data -m immediate stop
rm "data/pg_wal/$lost"
start -c max_prepared_transactions=3
message 10
pg_ctl -s -w -D data stop
keep final

# The program's path and the socket's directory belong to this host.
echo '/usr/bin/postgres "-D" "/data"' | tee {base,final}/postmaster.opts >/dev/null
{ pg_waldump -p data/pg_wal -s "$first" 2>/dev/null || true; } | cut -c-170 >records
tar --owner=0 --group=0 --numeric-owner -c base final records | gzip -9n >"$out/$(cat data/PG_VERSION).tar.gz"
