"""Runs every query of DataFusion's sqllogictest corpus that needs no table on an Overlay node.

    datafusion_corpus.py CRATE OVERLAY [--show TEXT]

CRATE is the unpacked crate datafusion-sqllogictest. OVERLAY is the program, with overlay-ingest in the same directory. Each query
matches the corpus, or differs by the first rule in RULES that applies, or is unexplained. The script prints the counts
and the unexplained queries, and exits with 1 if there are any. `--show` also lists the queries of each rule whose name
contains TEXT. It needs PostgreSQL and the Python packages pyarrow and psycopg; see CONTRIBUTING.md.
"""
import argparse
import collections
import concurrent.futures
import contextlib
import dataclasses
import datetime
import decimal
import functools
import http.client
import json
import math
import re
import sys
import tempfile
from pathlib import Path

import psycopg
import pyarrow as pa

from ask_oracle import temporary_postgresql
from launcher import Cluster, generate_dataset, shipped_config

STRING = r"'(?:[^']|'')*'"
TIMESTAMP = r"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(\.\d+)?(Z|[+-]\d\d:\d\d)?"
# The settings that change what a query means, and their defaults in the corpus.
SETTINGS = {
    "time_zone": "", "dialect": "generic", "parse_float_as_decimal": "false", "enable_ident_normalization": "true",
    "enable_ansi_mode": "false", "default_null_ordering": "nulls_max", "support_varchar_with_length": "true",
}
# The PostgreSQL type for each pattern of Arrow type names.
POSTGRESQL_TYPES = {
    r"(Large)?Utf8(View)?|Dictionary\(.*Utf8.*": "text", "U?Int(8|16)": "smallint", "U?Int32": "integer",
    "U?Int64": "bigint", "Float(16|32)": "real", "Float64": "float8", r"Decimal\d+(\(.*\))": r"numeric\1",
    "Boolean": "boolean", "Date(32|64)": "date", r"Time\d.*": "time", r'Timestamp\(.*".*': "timestamptz",
    "Timestamp.*": "timestamp", "(Interval|Duration).*": "interval", "(Large)?Binary(View)?": "bytea",
}


@dataclasses.dataclass
class Case:
    """A query of the corpus. A result is a list of rows, or the text of an error."""

    path: str
    line: int
    sql: str
    expected: list | str | None  # None if any rows are accepted
    is_sorted: bool
    settings: dict
    postgresql: psycopg.Connection = None
    ours: list | str = None

    @property
    def error(self):
        return self.ours if isinstance(self.ours, str) else ""

    @functools.cached_property
    def by_postgresql(self):
        return ask_postgresql(self.postgresql, for_postgresql(self.sql))

    def uses(self, pattern):
        return re.search(pattern, re.sub(STRING, "''", self.sql), re.I | re.S)

    def agrees(self, other, normalize=lambda row: row):
        """Compares our rows with other rows. Their order counts only if the query has an ORDER BY."""
        if not isinstance(self.ours, list) or not isinstance(other, list):
            return False
        order = list if self.uses(r"order\s+by") and not self.is_sorted else sorted
        return order(map(normalize, self.ours)) == order(map(normalize, other))


def by_value(row):
    """Writes instants in UTC, and numbers with 14 significant digits."""
    def instant(found):
        if not found[3]:
            return found[0]
        utc = datetime.datetime.fromisoformat(found[1] + found[3]).astimezone(datetime.timezone.utc)
        return f"{utc.replace(tzinfo=None).isoformat()}{found[2] or ''}Z"

    def number(found):
        return f"{float(found[0]) + 0:.14g}"

    return re.sub(r"(?<![^\s\[])-?\d+\.\d+(?![^\s,\]])", number, re.sub(TIMESTAMP, instant, row))


def in_single_precision(row):
    return re.sub(r"\d+\.\d+", lambda found: f"{float(found[0]):.7g}", without_arrow_types(row))


def in_microseconds(row):
    return re.sub(r"(:\d\d)(\.\d{1,6})\d*", lambda found: found[1] + found[2].rstrip("0").rstrip("."), by_value(row))


def without_arrow_types(row):
    names = r"Null|Boolean|U?Int\d+|Float\d+|Decimal\d+|(Large)?Utf8(View)?|Date\d+|Time\d+|Timestamp|Interval|Duration"
    return re.sub(rf"\b({names}|Dictionary)\b(\([^)]*\)+)?", "type", in_microseconds(row))


def without_utc_mark(row):
    return re.sub(r"(?<=\d)Z", "", without_arrow_types(row))


def in_hours(row):
    hours = {"years": 8640, "mons": 720, "days": 24, "hours": 1}
    parts = re.findall(r"(-?\d+) (years|mons|days|hours)", row)
    rest = re.sub(r"-?\d+ (years|mons|days|hours)", "", without_arrow_types(row)).split()
    return sum(int(amount) * hours[unit] for amount, unit in parts), rest


def matches(case):
    if case.error or isinstance(case.expected, str):
        return False
    if case.expected is None or case.agrees(case.expected):
        return True
    fragments = "\n".join(case.expected).split("<slt:ignore>")
    return len(fragments) > 1 and re.fullmatch(".*".join(map(re.escape, fragments)), "\n".join(case.ours), re.S)


def calls_spark_function(case):
    name = Path(case.path).stem
    spellings = {"date_diff": "date_?diff", "date_part": "date_?part", "substring": "substr(ing)?"}.get(name, name)
    return case.path.startswith("spark/") and case.uses(rf"\b{spellings}\s*\(")


# The name of each rule is its documentation. A rule sees only the queries that no earlier rule explains.
RULES = {
    "matches": matches,
    "matches: both reject it": lambda case: case.error and isinstance(case.expected, str),
    "same values: an instant written in another time zone, or a number that differs after 14 digits":
        lambda case: case.agrees(case.expected, by_value),
    "same values: only the Arrow types that arrow_typeof names differ":
        lambda case: case.uses("arrow_typeof") and case.agrees(case.expected, without_arrow_types),
    "PostgreSQL returns our result": lambda case: case.agrees(case.by_postgresql, without_arrow_types),
    "we reject a function outside the allow-list":
        lambda case: re.search(r"^(table )?function \w+ does not exist|function \w+ is not available|the function \w+ is not supported", case.error),
    "we reject an array, struct or map value, or a lambda":
        lambda case: case.error and case.uses(r"\[|\{|->|\b(struct|array|make_array|map|row)\s*[(<]"),
    "we reject CHAR, BYTEA, a hexadecimal literal, escapes in bytes, or a letter after a number":
        lambda case: re.search(r"type (CHAR|BYTEA) is not|^a hexadecimal literal|^escapes in a string|a space after the number", case.error),
    "we reject a fixed-size Arrow type": lambda case: case.error and "FixedSize" in case.sql,
    "we reject recursion, SELECT INTO, a variable regular expression or format, or to_char without a % field":
        lambda case: re.search(r"recursive|^INTO |must be a (string )?constant|^time format |^a format that varies", case.error, re.I),
    "we reject an integer outside the signed 64-bit range":
        lambda case: re.search(r"64-bit range|out of range for type bigint|integer overflow|value \d{19,} to type BIGINT", case.error),
    "we reject it, and so does PostgreSQL, although it knows the syntax and the functions":
        lambda case: case.error and isinstance(case.by_postgresql, str),
    "the file has changed a setting of DataFusion that affects the meaning (SETTINGS)": lambda case: case.settings,
    "the file tests Spark's version of a function that the query calls": calls_spark_function,
    "timestamps have microseconds, not nanoseconds": lambda case: case.agrees(case.expected, in_microseconds),
    "TIMESTAMPTZ, to_timestamp and from_unixtime are instants, not wall-clock values":
        lambda case: case.uses(r"timestamptz|with time zone|to_timestamp|from_unixtime")
        and case.agrees(case.expected, without_utc_mark),
    "min, max and DISTINCT return intervals in days and hours, with 30 days to a month":
        lambda case: case.uses(r"\b(min|max|distinct)\b") and case.agrees(case.expected, in_hours),
    "DISTINCT does not keep the sign of a negative zero":
        lambda case: case.uses(r"distinct.*-0\.0") and isinstance(case.expected, list)
        and case.agrees(sorted({row.replace("-Infinity", "Infinity") for row in case.expected})),
    "we reject a comparison of constant rows, or DISTINCT ON with unnest":
        lambda case: re.search(r"^a row value|^DISTINCT ON is not supported with unnest", case.error),
    "we reject months in date_bin and a number in to_date, as PostgreSQL does, and a time zone in from_unixtime":
        lambda case: re.search(r"cannot be binned into intervals|^to_date requires a string", case.error)
        or case.error and case.uses(r"from_unixtime\([^)]*,"),
    "a series has at most 100,000 rows, and an average of decimals at most 18 integer digits":
        lambda case: "series exceeds the limit" in case.error or "Overflowing on" in case.error and case.uses(r"avg\("),
    "a function produces at most 64 KiB of text from constants":
        lambda case: "bytes of text in one call" in case.error,
    "generate_series in a select list returns rows, not a list":
        lambda case: not case.error and case.uses(r"select\s+generate_series"),
    "the query has a time with nanoseconds, and we compute in microseconds":
        lambda case: re.search(r":\d\d\.\d{7}|\d' nanosecond|\d nanosecond|\d, 'Duration\(Nano|timestamp\(9\)", case.sql, re.I),
    "the second of a time includes its fraction":
        lambda case: case.uses(r"extract\(second") and case.agrees(case.expected, lambda row: row.split(".")[0]),
    "date_trunc of a date or string is an instant":
        lambda case: case.uses("date_trunc") and case.agrees(case.expected, without_utc_mark),
    "date_trunc of a time to a day or more is midnight":
        lambda case: case.uses(r"date_trunc\('', time ") and case.ours == ["00:00:00"],
    "AT TIME ZONE converts, and an instant is read in the session time zone, whatever its Arrow label":
        lambda case: not case.error and case.uses(r"at time zone|to_unixtime\(arrow_cast\(to_timestamp")
        and case.uses(r"to_local_time|to_time\b|to_char|to_unixtime"),
    "a timestamp is cast to text as in PostgreSQL, but not by arrow_cast":
        lambda case: case.uses("as varchar")
        and case.agrees(case.by_postgresql, lambda row: re.sub(r"(?<=\d)T|Z|\+00", " ", without_arrow_types(row)).split()),
    "a string added to an interval is an interval": lambda case: not case.error and case.uses(r"interval '' \+ ''"),
    "NaN is greater than every number whatever its sign, as in PostgreSQL":
        lambda case: "'-NaN'::double < 0" in case.sql and case.ours == ["true false true false"],
    "FLOAT has double precision, as in PostgreSQL":
        lambda case: case.uses(r"::float\b") and case.agrees(case.expected, in_single_precision),
    "not compared: pyarrow cannot read intervals of only months, or of days and milliseconds":
        lambda case: re.search("YearMonth|DayTime", case.sql) and "cannot be rendered: KeyError" in str(case.ours),
}


def classify(case):
    """Returns the name of the first rule that applies. No rule excuses a failure of the node itself."""
    if re.search(r"^HTTP 5|panic", case.error):
        return None
    return next((name for name, applies in RULES.items() if applies(case)), None)


def read_records(path):
    """Yields the path, line number and lines of each record, following `include`."""
    text = path.read_text()
    for block in re.finditer(r"^(?:(?:onlyif|skipif) .*\n)*(?:query|statement|include)\b.*(?:\n.+)*", text, re.M):
        lines = block[0].split("\n")
        if lines[0].startswith("include"):
            for line in filter(lambda line: line.startswith("include"), lines):
                for included in sorted(path.parent.glob(line.split()[1])):
                    yield from read_records(included)
        elif not lines[0].startswith(("onlyif postgres", "skipif DataFusion")):
            lines = [line for line in lines if not line.startswith(("onlyif", "skipif"))]
            yield path, text.count("\n", 0, block.start()) + 1, lines


def read_queries(root):
    """Yields each query once, even if several files include it."""
    seen = set()
    for file in sorted(root.rglob("*.slt")):
        settings = {}
        for path, number, (header, *lines) in read_records(file):
            end = lines.index("----") if "----" in lines else len(lines)
            sql = re.sub(rf"({STRING})|--.*", lambda found: found[1] or "", "\n".join(lines[:end])).strip()
            is_error = header.split()[1:2] == ["error"]
            setting = re.match(r"(?:re)?set\s+(time\s*zone|[\w.]+)\s*(?:=|to\b)?\s*'?([^';]*)", sql.lower())
            if setting and not is_error:
                name = re.sub(r"time\s*zone", "time_zone", setting[1]).split(".")[-1]
                settings.pop(name, None)
                if name in SETTINGS and setting[2].strip() not in ("", SETTINGS[name]):
                    settings[name] = setting[2]
            if re.match(r"[\s(]*(select|with|values)\b", sql, re.I) and (path.resolve(), number) not in seen:
                seen.add((path.resolve(), number))
                rows = [" ".join(line.split()) for line in lines[end + 1:]] if header.startswith("query") else None
                expected = " ".join([header, *lines[end + 1:]]) if is_error else rows
                yield Case(str(path.resolve().relative_to(root)), number, sql, expected, "rowsort" in header, dict(settings))


def needs_table(sql):
    """Returns whether FROM or JOIN names something other than a subquery, a function or a WITH query."""
    tokens = re.findall(rf"{STRING}|\w+|\S", sql.lower()) + ["", ""]
    own = set(re.findall(r"(\w+)\s*(?:\([\w\s,]*\))?\s+as\s*\(", sql.lower())) | {"(", "values", "lateral", ""}
    in_select = [False]
    for at, token in enumerate(tokens):
        if token == "(":
            in_select.append(False)
        elif token == ")" and len(in_select) > 1:
            in_select.pop()
        elif token == "select":
            in_select[-1] = True
        elif token == "join" or (token == "from" and in_select[-1] and tokens[at - 1] != "distinct"):
            if tokens[at + 1] not in own and tokens[at + 2] != "(":
                return True
    return False


def render(value):
    """Formats a Python value as the corpus does."""
    if value is None:
        return "NULL"
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, float) and not math.isfinite(value):
        return "NaN" if math.isnan(value) else "Infinity" if value > 0 else "-Infinity"
    if isinstance(value, (float, decimal.Decimal)):
        exact = decimal.Decimal(str(value))
        text = f"{exact:.12f}" if isinstance(value, float) else f"{exact:f}"
        return re.sub(r"^-0$", "0", text.rstrip("0").rstrip(".") if "." in text else text)
    if isinstance(value, datetime.datetime):
        offset = value.isoformat(timespec="seconds")[19:].replace("+00:00", "Z")
        return value.isoformat()[:19] + fraction(value.microsecond * 1000) + offset
    if isinstance(value, datetime.time):
        return value.isoformat()[:8] + fraction(value.microsecond * 1000)
    if isinstance(value, bytes):
        return value.hex()
    return str(value).replace("\0", "\\0") or "(empty)"


def fraction(nanoseconds):
    return re.sub(r"\.?(000)+$", "", f".{nanoseconds:09}")


def render_interval(months, days, nanoseconds):
    sign, (seconds, rest) = "-" * (nanoseconds < 0), divmod(abs(nanoseconds), 10**9)
    parts = [(months, f"{months} mons"), (days, f"{days} days"), (seconds // 3600, f"{sign}{seconds // 3600} hours"),
             (seconds // 60 % 60, f"{sign}{seconds // 60 % 60} mins"),
             (seconds % 60 or rest, f"{sign}{seconds % 60}.{rest:09} secs")]
    return " ".join(text for amount, text in parts if amount) or "0 secs"


def render_arrow(value, is_nested=False):
    """Formats an Arrow scalar as the corpus does."""
    kind = value.type
    if not value.is_valid:
        return "NULL"
    if pa.types.is_dictionary(kind) or pa.types.is_run_end_encoded(kind):
        return render_arrow(value.value, is_nested)
    if pa.types.is_map(kind):
        return "{" + ", ".join(f"{key}: {render(item)}" for key, item in value.as_py()) + "}"
    if pa.types.is_struct(kind):
        return "{" + ", ".join(f"{name}: {render_arrow(item, True)}" for name, item in value.items()) + "}"
    if pa.types.is_nested(kind):
        return "[" + ", ".join(render_arrow(item, True) for item in value.values) + "]"
    if pa.types.is_interval(kind):
        match tuple(value.as_py()):
            case (months,):
                return f"{months // 12} years {months % 12} mons"
            case (days, milliseconds):
                return render_interval(0, days, milliseconds * 10**6).replace("000000 secs", " secs")
            case parts:
                return render_interval(*parts)
    if pa.types.is_date32(kind):
        # The calendar repeats every 400 years, and Python has only the years 1 to 9999.
        cycles, days = divmod(value.value, 146097)
        date = datetime.date(1970, 1, 1) + datetime.timedelta(days)
        year = date.year + 400 * cycles
        return (f"{year:04}" if 0 <= year <= 9999 else f"{year:+05}") + date.isoformat()[4:]
    if pa.types.is_date64(kind):
        return render_arrow(pa.scalar(value.value, pa.timestamp("ms")))
    if hasattr(kind, "unit"):
        digits = {"s": 0, "ms": 3, "us": 6, "ns": 9}[kind.unit]
        if pa.types.is_duration(kind):
            sign, (seconds, rest) = -1 if value.value < 0 else 1, divmod(abs(value.value), 10**digits)
            days, hours, minutes = (sign * part for part in (seconds // 86400, seconds // 3600 % 24, seconds // 60 % 60))
            last = f"{'-' * (sign < 0 < seconds % 60 + rest)}{seconds % 60}" + (f".{rest:0{digits}}" if digits else "")
            return f"{days} days {hours} hours {minutes} mins {last} secs"
        seconds, rest = divmod(value.value, 10**digits)
        text = render(pa.scalar(seconds, pa.timestamp("s", getattr(kind, "tz", None))).as_py())
        return text[11 * pa.types.is_time(kind):19] + fraction(rest * 10 ** (9 - digits)) + text[19:]
    if kind in (pa.float16(), pa.float32()) and math.isfinite(value.as_py()):
        return render(float(pa.scalar(float(value.as_py()), pa.float32()).cast(pa.string()).as_py()))
    return str(value.as_py()) if is_nested and isinstance(value.as_py(), (float, str)) else render(value.as_py())


def join_cells(cells):
    return " ".join(" ".join(cells).split())


def request(address, sql):
    """Returns the result as an Arrow stream, or the text of the error."""
    with contextlib.closing(http.client.HTTPConnection(address, timeout=90)) as connection:
        connection.request("POST", "/api/v1/query?format=arrow", sql.encode(), {"Content-Type": "text/plain"})
        response = connection.getresponse()
        try:
            body = response.read()
        except http.client.IncompleteRead:
            return "the query failed after the response had begun"
    if response.status == 200:
        return body
    return (f"HTTP {response.status}: " if response.status >= 500 else "") + json.loads(body)["error"]["message"]


def ask_overlay(address, sql):
    response = request(address, sql)
    if isinstance(response, str):
        return response
    try:
        table = pa.ipc.open_stream(response).read_all()
        return [join_cells(map(render_arrow, row)) for row in zip(*table.columns)]
    except (pa.ArrowException, OverflowError, ValueError, KeyError, OSError, TypeError) as error:
        return [f"cannot be rendered: {error!r}"]


class IntervalLoader(psycopg.adapt.Loader):
    """Keeps the months, days and time of an interval apart, which a `timedelta` cannot."""

    def load(self, data):
        text = bytes(data).decode()
        years, months, days = (int((re.search(rf"(-?\d+) {unit}", text) or [0, 0])[1]) for unit in ("year", "mon", "day"))
        sign, hours, minutes, seconds = (re.findall(r"(-?)(\d+):(\d+):([\d.]+)", text) or [("", 0, 0, 0)])[0]
        nanoseconds = int((int(hours) * 3600 + int(minutes) * 60 + decimal.Decimal(seconds)) * 10**9)
        return render_interval(years * 12 + months, days, -nanoseconds if sign else nanoseconds)


def after_parentheses(sql, start):
    """Returns the position after the parenthesis that closes the first one from `start`."""
    depth = 0
    for found in re.compile(rf"{STRING}|[()]").finditer(sql, start):
        depth += {"(": 1, ")": -1}.get(found[0], 0)
        if depth == 0 and found[0] == ")":
            return found.end()
    return len(sql)


def for_postgresql(sql):
    """Rewrites `arrow_cast`, `FROM VALUES` and `INTERVAL 1 DAY`, so that PostgreSQL can judge the meaning."""
    for call in reversed(list(re.finditer(r"\barrow_cast\s*\(", sql, re.I))):
        end = after_parentheses(sql, call.start())
        arguments = re.fullmatch(r"(.*),\s*'([^']*)'\s*\)", sql[call.end():end], re.S)
        for pattern, name in POSTGRESQL_TYPES.items() if arguments else []:
            if arrow_type := re.fullmatch(pattern, arguments[2]):
                is_seconds = arguments[2] == "Duration(Second)" and arguments[1].isdigit()
                value = f"'{arguments[1]} seconds'" if is_seconds else arguments[1]
                sql = f"{sql[:call.start()]}CAST({value} AS {arrow_type.expand(name)}){sql[end:]}"
                break
    for values in reversed(list(re.finditer(r"\bfrom\s+(?=values\b)", sql, re.I))):
        end = after_parentheses(sql, values.end())
        while re.match(r"\s*,\s*\(", sql[end:]):
            end = after_parentheses(sql, end)
        sql = f"{sql[:values.end()]}({sql[values.end():end]}){sql[end:]}"
    return re.sub(r"\b(interval)\s+(\d+)\s+(year|month|day|hour|minute|second)s?\b", r"\1 '\2 \3'", sql, flags=re.I)


def ask_postgresql(connection, sql):
    """Returns the rows or the error, or None if PostgreSQL lacks the syntax, a type or a function of the query."""
    try:
        with connection.transaction(force_rollback=True):
            cursor = connection.execute(sql)
            return [join_cells(map(render, row)) for row in cursor.fetchall()] if cursor.description else None
    except psycopg.errors.SyntaxError as error:
        if "must have an alias" not in str(error):
            return None
        end = after_parentheses(sql, int(error.diag.statement_position) - 1)
        return ask_postgresql(connection, f"{sql[:end]} AS unnamed{end} {sql[end:]}")
    except psycopg.Error as error:
        name = re.match(r"function (?:pg_catalog\.)?(\w+)\(", str(error))
        is_unknown = name and not connection.execute("SELECT FROM pg_proc WHERE proname = %s", [name[1]]).rowcount
        # Without a SQLSTATE, the server has returned a value that the client cannot represent.
        return None if is_unknown or error.sqlstate in (None, "42704") else str(error)


@contextlib.contextmanager
def temporary_node(overlay):
    """Starts a one-node cluster on a generated dataset, and yields its HTTP address."""
    with tempfile.TemporaryDirectory() as directory:
        dataset = generate_dataset(Path(directory, "data"), days=1, sites=2, program=overlay)
        with Cluster(shipped_config("embedded.json", dataset), overlay) as cluster:
            yield cluster.state("A", "http_address")


def describe(case):
    def short(result):
        return " ".join(str(result).split())[:200]

    results = {"corpus": case.expected, "Overlay": case.ours, "PostgreSQL": case.by_postgresql}
    lines = [f"    {name + ':':12}{short(result)}" for name, result in results.items()]
    return "\n".join([f"{case.path}:{case.line}: {short(case.sql)}", *lines])


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("crate", type=Path)
    parser.add_argument("overlay", type=Path)
    parser.add_argument("--show", metavar="TEXT")
    arguments = parser.parse_args()
    queries = list(read_queries((arguments.crate / "test_files").resolve()))
    if not queries:
        sys.exit(f"no queries in {arguments.crate}/test_files")
    counts = collections.Counter()
    with temporary_node(arguments.overlay.resolve()) as address, temporary_postgresql() as postgresql:
        postgresql.adapters.register_loader("interval", IntervalLoader)
        for name, base in [("double", "float8"), ("tinyint", "smallint"), ("string", "text")]:
            postgresql.execute(f"CREATE DOMAIN {name} AS {base}")
        for argument in ("anyelement", "text"):
            postgresql.execute(f"CREATE FUNCTION arrow_typeof({argument}) RETURNS text LANGUAGE sql AS $$SELECT 'type'$$")
        cases = [case for case in queries if not needs_table(case.sql)]
        with concurrent.futures.ThreadPoolExecutor(4) as pool:
            results = list(pool.map(lambda case: ask_overlay(address, case.sql), cases))
        for case, result in zip(cases, results):
            case.ours, case.postgresql = result, postgresql
            if re.match(r'table ".*" does not exist', case.error):
                continue
            rule = classify(case)
            counts[rule] += 1
            if rule is None or (arguments.show and arguments.show in rule):
                print(f"[{rule or 'unexplained'}] {describe(case)}", flush=True)
    print(f"\n{len(queries):6} queries, of which {counts.total()} need no table")
    for rule in [*RULES, None]:
        print(f"{counts[rule]:6} {rule or 'UNEXPLAINED'}")
    sys.exit(1 if counts[None] else 0)


if __name__ == "__main__":
    main()
