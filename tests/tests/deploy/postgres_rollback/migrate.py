"""Records each run. Version 3 changes the schema, after which earlier versions fail."""

import os
import sys
import time

import psycopg2

version = int(os.environ["VERSION"])
connection = psycopg2.connect(connect_timeout=10)
connection.autocommit = True
cursor = connection.cursor()
cursor.execute("create table if not exists writes (key text primary key)")
cursor.execute("create table if not exists runs (id serial, version int)")
cursor.execute("insert into runs (version) values (%s)", [version])
time.sleep(3)
cursor.execute("select max(version) from runs")
if version < 3 <= cursor.fetchone()[0]:
    sys.exit("the schema is newer than this release")
