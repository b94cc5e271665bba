"""Clients of the services, and a writer that records which rows were acknowledged."""

import contextlib
import socket
import struct
import threading
import time

from lab import FLOATING_ADDRESS
from nodes import BLOCK_BYTES, Failure, until

# In every row. The server concatenates the halves, so the whole never appears in a client's request.
MARKER = ("plaintext-of-a-", "mirrored-block")
# Seconds without an acknowledgment after which a writer opens another connection.
RETRY_INTERVAL = 2
BLOCKS_PER_MIB = 256


def ledger_block(row):
    """Returns what ledger.c writes to a block."""
    return b"".join(struct.pack("<Q", (row + 1) << 16 | index) for index in range(BLOCK_BYTES // 8))


class Connection(contextlib.AbstractContextManager):
    # Seconds between a writer's rows.
    WRITE_INTERVAL = 0.1

    def __init__(self, address, port):
        self.socket = socket.create_connection((address, port), 1)
        self.replies = self.socket.makefile("rb")
        self.socket.settimeout(5)
        self.greet()
        self.socket.settimeout(120)

    def __exit__(self, *_):
        self.replies.close()
        self.socket.close()


class Ledger(Connection):
    """A client of ledger.c. Its rows are blocks of 4 KiB."""

    SERVICE = {"image": "ledger", "command": "/ledger /data/ledger", "stop_signal": "SIGKILL"}
    PORT, MOUNTS, SIZE = 7000, {"ledger": "/data"}, "32m"
    RECOVERY = 0
    WRITE_INTERVAL = 0.25

    def greet(self):
        self.identity()

    def query(self, request):
        self.socket.sendall(f"{request}\n".encode())
        reply = self.replies.readline().decode()
        if not reply.endswith("\n"):
            raise Failure("the ledger closed the connection")
        return reply.strip()

    def prepare(self):
        """Returns the first unused row."""
        return len(self.query("list"))

    def insert(self, row, count=1):
        assert self.query(f"write {row} {count}") == "ok"

    def rows(self):
        return {row for row, digit in enumerate(self.query("list")) if digit == "1"}

    def identity(self):
        return self.query("host")


class DoubleLedger(Ledger):
    """A ledger that writes each block to two volumes."""

    SERVICE = {**Ledger.SERVICE, "command": "/ledger /left/ledger /right/ledger"}
    MOUNTS = {"left": "/left", "right": "/right"}


class LongLedger(DoubleLedger):
    """A double ledger with room for about 40 minutes of writes."""

    SIZE = "48m"


class Database(Connection):
    def prepare(self):
        """Creates the table, and returns the first unused row."""
        self.query("create table if not exists ledger (id bigint primary key, body text)")
        return time.time_ns() // 1000

    def insert(self, row):
        self.query(f"insert into ledger values ({row}, '{MARKER[0]}' || '{MARKER[1]}')")

    def rows(self):
        return set(map(int, self.query("select id from ledger")))


class Postgres(Database):
    SERVICE = {"image": "database", "user": "postgres", "command": "/start", "stop_signal": "SIGINT"}
    PORT, PATH, SIZE = 5432, "/var/lib/postgresql", "160m"
    MOUNTS = {"postgres": PATH}
    # Seconds that the emulated server may need for its start and crash recovery.
    RECOVERY = 10

    def greet(self):
        self.exchange(b"", b"\0\3\0\0user\0postgres\0\0")

    def query(self, sql):
        """Returns the values of a result that has one column."""
        return self.exchange(b"Q", sql.encode() + b"\0")

    def identity(self):
        return self.query("select pg_postmaster_start_time()")

    def exchange(self, kind, body):
        self.socket.sendall(kind + struct.pack("!I", len(body) + 4) + body)
        rows = []
        while len(header := self.replies.read(5)) == 5:
            kind, length = struct.unpack("!cI", header)
            body = self.replies.read(length - 4)
            if kind == b"D":
                rows.append(body[6:].decode())
            elif kind == b"E":
                raise Failure(body)
            elif kind == b"Z":
                return rows
        raise Failure("PostgreSQL closed the connection")


class Sqlite(Database):
    # Each connection gets a shell, which exits at the first error.
    SERVICE = {"image": "database", "command": "nc -ll -p 5000 -e sqlite3 -batch -bail /data/db",
               "stop_signal": "SIGKILL"}
    PORT, MOUNTS, SIZE = 5000, {"sqlite": "/data"}, "64m"
    RECOVERY = 0

    def greet(self):
        self.query("pragma busy_timeout = 5000; pragma journal_mode = wal; pragma synchronous = full")

    def query(self, sql):
        self.socket.sendall(f"{sql}; select 'done';\n".encode())
        rows = []
        for line in self.replies:
            if line == b"done\n":
                return rows
            rows.append(line.decode().strip())
        raise Failure(f"SQLite closed the connection: {rows[-1:]}")

    def rows(self):
        assert self.query("pragma integrity_check") == ["ok"]
        return super().rows()

    def identity(self):
        # Each task has its own host name.
        return self.query("select readfile('/etc/hostname')")


class Writer:
    """Inserts rows through the floating address. A stalled connection stays open beside its
    successor, so that a late acknowledgment from a replaced primary counts too."""

    def __init__(self, kind, port):
        self.kind, self.port = kind, port
        self.name = kind.__name__.lower()
        # The times at which each row was sent and acknowledged, by its ID.
        self.acknowledged = {}
        self.error = self.current = None
        self.progress = 0
        self.stopped = threading.Event()
        self.next_row, self.row_lock = 0, threading.Lock()

    def call(self, action):
        """Applies an action to a new connection, until it succeeds."""
        def attempt():
            with self.kind(FLOATING_ADDRESS, self.port) as connection:
                return action(connection)

        return until(f"{self.name} responds", attempt, lambda _: True)

    def query(self, sql):
        return self.call(lambda connection: connection.query(sql))

    def reserve(self, count):
        """Returns the first of `count` unused rows."""
        with self.row_lock:
            self.next_row += count
            return self.next_row - count

    def fill(self, mebibytes):
        """Writes many blocks to a ledger, beside the steady writes."""
        for _ in range(mebibytes):
            first, sent = self.reserve(BLOCKS_PER_MIB), time.monotonic()
            self.call(lambda ledger: ledger.insert(first, BLOCKS_PER_MIB))
            self.acknowledged.update(dict.fromkeys(range(first, first + BLOCKS_PER_MIB), (sent, time.monotonic())))

    def start(self):
        self.next_row = self.call(self.kind.prepare)
        threading.Thread(target=self.supervise, daemon=True).start()

    def supervise(self):
        while not self.stopped.wait(0.5):
            if time.monotonic() - self.progress > RETRY_INTERVAL:
                threading.Thread(target=self.write, args=[self.connect()], daemon=True).start()

    def connect(self):
        try:
            self.current = self.kind(FLOATING_ADDRESS, self.port)
            self.progress = time.monotonic()
            return self.current
        except (Failure, OSError) as error:
            self.error = error

    def write(self, connection):
        if not connection:
            return
        try:
            with connection:
                while self.current is connection and not self.stopped.wait(self.kind.WRITE_INTERVAL):
                    row, sent = self.reserve(1), time.monotonic()
                    connection.insert(row)
                    self.progress = time.monotonic()
                    self.acknowledged[row] = sent, self.progress
        except (Failure, OSError) as error:
            self.error = error

    def since(self, start):
        """Returns the times of the acknowledgments of the rows that were sent after `start`."""
        return sorted(done for sent, done in self.acknowledged.copy().values() if sent > start)

    def wait(self):
        now = time.monotonic()
        until(f"{self.name} acknowledges writes", lambda: (len(self.since(now)), self.error),
              lambda seen: seen[0] >= 5, timeout=240, interval=0.1)

    def longest_pause(self, start):
        times = [start, *self.since(start), time.monotonic()]
        return max(after - before for before, after in zip(times, times[1:]))

    def verify(self):
        expected = set(self.acknowledged.copy())
        lost = expected - self.call(self.kind.rows)
        assert not lost, f"{self.name} lost {len(lost)} of {len(expected)} acknowledged rows"

    def forget(self, start):
        """Accepts the loss of the rows that were acknowledged after `start`."""
        for row, (_, done) in self.acknowledged.copy().items():
            if done > start:
                del self.acknowledged[row]
