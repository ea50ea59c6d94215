"""Runs SQL in a reference database over a table `observations` loaded from a CSV file.

    ask_oracle.py postgresql|duckdb|duckdb-without-time-zones

Each input line is a JSON array of a session time zone and a statement, or an object that replaces the table: `columns`
is its column list in SQL, and `rows` is the path of the file. Each output line is a JSON array of rows, or a string with
the error. In `duckdb-without-time-zones`, every TIMESTAMPTZ column is a TIMESTAMP.
PostgreSQL needs Debian's package `postgresql` and the Python package `psycopg`. DuckDB needs `duckdb` and `pytz`.
"""
import contextlib
import datetime
import decimal
import json
import math
import os
import pwd
import re
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

# DuckDB treats a SIMILAR TO pattern as a regular expression over the whole string. Standard SQL uses the wildcards of
# LIKE, and a dot is a literal character.
WILDCARDS = {"%": ".*", "_": ".", ".": r"\."}
# Merge joins are off because PostgreSQL assumes that timestamps and their instants sort alike, which is false in a
# skipped hour. The timeout ends the rare correlated subquery over a large join.
POSTGRESQL_SETTINGS = "-c listen_addresses= -c fsync=off -c jit=off -c enable_mergejoin=off -c statement_timeout=5s"


def postgresql_programs():
    """Returns the directory of the newest installed PostgreSQL server."""
    found = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"), key=lambda path: float(path.parts[-3]))
    if found:
        return found[-1].parent
    try:
        return Path(subprocess.check_output(["pg_config", "--bindir"], text=True).strip())
    except FileNotFoundError:
        sys.exit("PostgreSQL is not installed; run: apt-get install postgresql")


@contextlib.contextmanager
def temporary_postgresql(settings="", port=5432):
    """Starts a server in a temporary directory, by default on a Unix socket only, and yields a connection to it."""
    import psycopg

    programs = postgresql_programs()
    with tempfile.TemporaryDirectory() as directory:
        owner = {}
        # The server does not run as root.
        if os.geteuid() == 0:
            account = pwd.getpwnam("nobody")
            owner = {"user": account.pw_uid, "group": account.pw_gid, "extra_groups": []}
            os.chown(directory, account.pw_uid, account.pw_gid)

        def run(program, *arguments):
            command = [programs / program, "-D", "data", *arguments]
            subprocess.run(command, cwd=directory, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, check=True, **owner)

        # This locale sorts by code point, as Overlay does.
        run("initdb", "--no-sync", "--auth=trust", "--username=oracle", "--locale=C.UTF-8")
        try:
            run("pg_ctl", "start", "--log=log", "-o", f"-k {directory} -p {port} -c timezone=UTC {POSTGRESQL_SETTINGS} {settings}")
            address = {"host": directory, "port": port, "user": "oracle", "dbname": "postgres"}
            with psycopg.connect(**address, autocommit=True, prepare_threshold=None) as connection:
                yield connection
        finally:
            run("pg_ctl", "stop", "--mode=immediate")


def for_duckdb(sql):
    def pattern(found):
        return "SIMILAR TO '" + "".join(WILDCARDS.get(letter, letter) for letter in found[1]) + "'"

    sql = re.sub(r"SIMILAR TO '([^']*)'", pattern, sql)
    # DuckDB parses 1.5 as a decimal and rounds other operands to its scale. With an exponent it is a float, as in
    # Overlay. The odd-numbered parts of the split are string literals and stay unchanged.
    parts = sql.split("'")
    parts[::2] = [re.sub(r"(?<![\w.])(\d+\.\d+)(?![\w.])", r"\1e0", part) for part in parts[::2]]
    return "'".join(parts)


def to_json(value):
    """Converts a value as `ComparableResult::from_json` expects it. A date or time becomes its type name and its text."""
    if isinstance(value, decimal.Decimal):
        return int(value) if value == value.to_integral_value() else float(value)
    if isinstance(value, float) and not math.isfinite(value):
        return "NaN" if math.isnan(value) else "inf" if value > 0 else "-inf"
    if isinstance(value, datetime.datetime) and value.tzinfo:
        return ["timestamptz", to_json(value.astimezone(datetime.timezone.utc).replace(tzinfo=None))[1]]
    if isinstance(value, datetime.timedelta):
        return ["interval", f"{value.total_seconds():.6f} s"]
    for kind, name in [(datetime.datetime, "timestamp"), (datetime.date, "date"), (datetime.time, "time")]:
        if isinstance(value, kind):
            return [name, value.isoformat()]
    return value


def serve(connection, error_type, translate, load):
    session_time_zone = "UTC"
    for line in sys.stdin:
        request = json.loads(line)
        if isinstance(request, dict):
            session_time_zone = "UTC"
            connection.execute("SET TimeZone = 'UTC'; DROP TABLE IF EXISTS observations")
            load(**request)
            print("[]", flush=True)
            continue
        time_zone, sql = request
        if time_zone != session_time_zone:
            connection.execute(f"SET TimeZone = '{time_zone}'")
            session_time_zone = time_zone
        try:
            response = [[to_json(value) for value in row] for row in connection.execute(translate(sql)).fetchall()]
        except error_type as error:
            response = str(error).splitlines()[0]
        print(json.dumps(response), flush=True)


def serve_postgresql():
    import psycopg

    def load(columns, rows):
        connection.execute(f"CREATE TABLE observations ({columns})")
        with connection.cursor().copy(r"COPY observations FROM STDIN (FORMAT csv, HEADER, NULL '\N')") as copy:
            copy.write(Path(rows).read_bytes())
        connection.execute("ANALYZE observations")

    with temporary_postgresql() as connection:
        # The table's integers are all bigint, whose built-in sum is numeric. Overlay's sum is an integer, like that of smaller types.
        connection.execute("CREATE AGGREGATE public.sum(bigint) (SFUNC = int8pl, STYPE = bigint); SET search_path = public, pg_catalog")
        serve(connection, psycopg.Error, lambda sql: sql, load)


def serve_duckdb(instant_type):
    import duckdb

    def load(columns, rows):
        connection.execute(f"CREATE TABLE observations ({columns.replace('TIMESTAMPTZ', instant_type)})")
        form = "HEADER, DELIMITER ',', QUOTE '\"', ESCAPE '\"', NULLSTR '\\N'"
        connection.execute(f"COPY observations FROM '{rows}' ({form})")

    connection = duckdb.connect()
    connection.execute("SET threads = 1")
    serve(connection, duckdb.Error, for_duckdb, load)


def main():
    # Exiting through an exception stops the server.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    [system] = sys.argv[1:]
    if system == "postgresql":
        serve_postgresql()
    else:
        serve_duckdb("TIMESTAMPTZ" if system == "duckdb" else "TIMESTAMP")


if __name__ == "__main__":
    main()
