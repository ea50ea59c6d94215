"""Recognises the differences that docs/reference/sql_dialect.md documents. Each rule names its entry on that page."""

import math
import re

from launcher import PROJECT

INTEGERS = {20, 21, 23}
REAL, DOUBLE, NUMERIC = 700, 701, 1700
NUMBERS = INTEGERS | {REAL, DOUBLE, NUMERIC}
BOOLEAN, BYTEA, VARCHAR = 16, 17, 1043
# Arrays of booleans, integers, strings, floats and numerics.
ARRAYS = {1000, 1005, 1007, 1016, 1009, 1015, 1021, 1022, 1231}
EXTREME_LITERAL = r"\de-?(\d{4,}|[4-9]\d\d)\b"

# The oracle fails and Overlay does not: the entry, a pattern for the oracle's message, and one for the statement.
ERRORS = [
    ("Integers", r"(smallint|integer) out of range", r"[\w)'](?<!select) ?[-+*/][-+ ]*[\w(']|\b(abs|gcd|lcm)\("),
    ("Decimal literals", r"value overflows numeric format", rf"\.\d+ \^|{EXTREME_LITERAL}"),
    ("Decimal literals", r"bigint out of range", r"\d{16}\.\d"),
    ("Range of floats", r'".*" is out of range for type (real|double precision)|value out of range: (over|under)flow', ""),
    ("Range of floats", r"cannot take logarithm of .*|a negative number raised to a non-integer power .*", ""),
    ("Range of floats", r"input is out of range", r"\ba(cos|sin|tan)h?\("),
    ("Floats", r"division by zero", r"\blog\(1\.0,|/ *\(?0\.0|\b(avg|float[48]?|real)\b"),
    ("Function arguments", r"function (length|left|string_agg)\(.*\) does not exist", ""),
    ("`varchar(n)`", r"value too long for type character varying\(\d+\)", r"^(insert|update)"),
    ("`varchar(n)`", r"in an aggregate with DISTINCT, ORDER BY expressions must appear in argument list", r"::text.* from varchar_tbl$"),
    ("`extract` of a field that the type lacks", r'unit "\w+" not supported for type (date|time without time zone)', ""),
    ("Date range", r"timestamp out of range", r"- interval '\d{7} days'"),
    ("Date range", r"date field value out of range: 0-.*", r"make_date\(0,"),
    ("Intervals", r"interval field value out of range: .*", r"\.\d+ weeks"),
    ("Unused expressions", r"division by zero", r"\b(case|coalesce|nullif)\b|\bnull\b"),
    ("Lenient input", r"invalid input syntax for type interval: .*", r"(\.\d+ seconds|:\d\d) \d+ m(illi|icro)seconds"),
    ("Lenient input", r'date/time field value out of range: ".*:60"', r"to_timestamp\("),
    ("Lenient input", r"operator is not unique: time without time zone \+ time without time zone", ""),
    ("Lenient input", r"invalid preceding or following size in window function", r"'nan' following"),
    ("Lenient input", r"null character not permitted", r"chr\(0\)"),
    ("Lenient input", r"thresholds array must not contain NULLs|cannot accumulate (null arrays|empty arrays|arrays of different dimensionality)", ""),
    ("Lenient input", r"argument of nth_value must be greater than zero|count\(\*\) must be used .*", ""),
    ("Lenient names", r"invalid reference to FROM-clause entry .*", r"^(update|delete).*\blateral\b"),
    ("Lenient names", r'column "\w+\.\w+" must appear in the GROUP BY clause .*', r"\busing \("),
    ("Lenient names", r'column reference "\w+" is ambiguous', r"\bjoin \([^()]* join [^()]*\) \w+ on\b"),
    ("Lenient names", r'table reference "\w+" is ambiguous', r"\blateral\b"),
    ("Restrictions of TimescaleDB", r"multiple (time_bucket_gapfill|window function|interpolate/locf function) calls.*", ""),
    ("Restrictions of TimescaleDB", r"\w+ must be toplevel function call|window functions .* not supported", ""),
    ("Restrictions of TimescaleDB", r"(first|second) argument of interpolate returned record must match .*", r"::float"),
    ("Restrictions of TimescaleDB", r"invalid time_bucket_gapfill argument: ts cannot be NULL", ""),
]


def is_close(a, b, relative, absolute=0):
    return math.isclose(float(a), float(b), rel_tol=relative, abs_tol=absolute)


def elements(array):
    """Returns the elements of an array and the brackets of its dimensions."""
    texts = [text.strip(' "') for text in re.split(r",|([][])", array.replace("{", "[").replace("}", "]")) if text and text.strip()]
    return [float(text) if re.fullmatch(r"-?[\d.]+", text) else text.replace("NULL", "null") for text in texts]


def value_entry(sql, ours, theirs, our_type, their_type):
    """Returns the entry that explains one unequal value, or None."""
    if re.search(EXTREME_LITERAL, sql) and their_type in (NUMERIC, BOOLEAN):
        return "Decimal literals"
    if ours is None or theirs is None:
        return None
    if their_type in ARRAYS and elements(ours) == elements(theirs) or their_type == BYTEA and "\\x" + ours == theirs:
        return "Arrays and bytes in results"
    if their_type == VARCHAR and ours.rstrip(" ") == theirs and sql.startswith("(insert"):
        return "`varchar(n)`"
    # A power or a logarithm of a literal near 1 magnifies its rounding error.
    tolerance = 1e-6 if re.search(r"\^ \(?-?\d{9}", sql) else 1e-10 if re.search(r"\^|\b(ln|log)\(", sql) else 1e-13
    if (our_type, their_type) == (DOUBLE, NUMERIC) and is_close(ours, theirs, tolerance):
        return "Decimal literals"
    if (our_type, their_type) == (NUMERIC, NUMERIC) and is_close(ours, theirs, 1e-15, 1e-16):
        return "`numeric`"
    if theirs.endswith(" BC") and re.match(r"-\d{4}|0000", ours):
        return "Date range"
    if re.search(r"\.\d+ weeks", sql) and (parts := [re.fullmatch(r"(\d+) days (\d+)(:.*)", text) for text in (ours, theirs)]) and all(parts):
        return "Intervals" if len({(24 * int(part[1]) + int(part[2]), part[3]) for part in parts}) == 1 else None
    if re.search(re.escape(ours) + r"[5-9]\d*'", sql) and re.search(r":\d\d\.\d{6}$", ours):
        return "Nanoseconds"
    return None


def documented_difference(sql, ours, theirs, values):
    """Returns the entry that explains why two results differ, or None. `values` are those of `suites.differing_values`."""
    sql = " ".join(sql.lower().split())
    if theirs.state:
        return next((entry for entry, message, statement in ERRORS if re.fullmatch(message, theirs.message) and re.search(statement, sql)), None)
    if not values:
        return None
    entries = [value_entry(sql, *value) for value in values]
    if all(entries):
        return entries[0]
    if re.search(r"select (\w+) as (\w+), \1 as (\w+) .* group by \2, rollup\(\3\)", sql):
        return "Grouping sets"
    # All rows of the partition are peers.
    if re.match(r"select (first|last)_value\(\w+\) over \(partition by \w+\), \w+, \w+ from", sql):
        return "Unspecified results"
    # The first and the last of several peers are exchanged.
    if re.search(r"first_value\(.*last_value\(.* range between", sql) and sorted(str(it[0]) for it in values) == sorted(str(it[1]) for it in values):
        return "Unspecified results"
    return None


def check_entry(entry):
    assert f"\n| {entry} |" in (PROJECT / "docs/reference/sql_dialect.md").read_text(), f"the dialect page has no entry {entry}"
