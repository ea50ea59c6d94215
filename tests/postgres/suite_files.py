"""Reads the test files of SQLite, PostgreSQL and TimescaleDB for `suites.py`."""

import re

TOKEN = re.compile(
    r"""--[^\n]* | /\*(?:/\*.*?\*/|.)*?\*/ | \b[eE]'(?:[^'\\]|\\.|'')*' | '[^']*' | "[^"]*" | (\$[A-Za-z_]*\$).*?\1 | \\[^\n]* | \w+ | \s+ | .""",
    re.S | re.X,
)


def outline(sql):
    """Returns `sql` in lower case, with blanks in the place of strings and of everything in parentheses."""
    depth = 0
    parts = []
    for match in TOKEN.finditer(sql):
        token = match[0]
        depth += token == "("
        parts.append(" " * len(token) if depth or "'" in token else token.lower())
        depth -= token == ")"
    return "".join(parts)


def sqllogictest(path):
    """Returns the statements and queries that apply to PostgreSQL."""
    statements = []
    for record in path.read_text().split("\n\n"):
        lines = [line for line in record.split("\n----")[0].splitlines() if line and not line.startswith("#")]
        applies = True
        while lines and lines[0].startswith(("skipif", "onlyif")):
            condition, system = lines.pop(0).split()[:2]
            applies &= (condition == "onlyif") == (system == "postgresql")
        if applies and lines == ["halt"]:
            break
        if applies and lines and lines[0].startswith(("statement", "query")):
            statements.append("\n".join(lines[1:]))
    return statements


def next_statement(text, position, variables):
    """Returns the next statement of a psql script without comments, or None, and the position after it."""
    sql = ""
    depth = 0
    for match in TOKEN.finditer(text, position):
        token = match[0]
        depth += (token == "(") - (token == ")")
        if assignment := re.match(r"\\set (\w+) +(.*)", token):
            variables[assignment[1]] = assignment[2].strip("'")
        elif token == ";" and depth <= 0 or token.startswith("\\g") and sql.strip():
            return re.sub(r"(?<!:):'?(\w+)'?", lambda use: variables.get(use[1], use[0]), sql).strip(), match.end()
        elif not token.startswith(("--", "/*", "\\")):
            sql += token
    return None, len(text)


def regression_test(path):
    """Yields each statement of a script of PostgreSQL, with the input of `COPY FROM` or None."""
    text = path.read_text(errors="replace")
    variables = {}
    position = 0
    while True:
        sql, position = next_statement(text, position, variables)
        if sql is None:
            return
        data = None
        if file := re.fullmatch(r"(?is)(copy .* from) :abs_srcdir '/(\S+)", sql):
            sql, data = file[1] + " stdin", (path.parents[1] / file[2]).read_text()
        elif re.match(r"(?is)copy .* from stdin", sql) and (end := text.find("\n\\.", position)) >= 0:
            data, position = text[position : end + 1].partition("\n")[2], end + 3
        yield sql, data


def expected_output(path):
    """Yields each statement of an expected file of TimescaleDB, with its rows, the text of its error, or None."""
    text = re.sub(r"(?ms)^--- QUERY PLAN ---\n.*?\n\n", "", path.read_text())
    output = re.compile(
        r"[^\n]*\n(?:(?:psql:\S+ )?(?:NOTICE|WARNING|DETAIL|HINT):.*\n)*"
        r"(?:(?:psql:\S+ )?ERROR: +(.*)\n(?:(?:DETAIL|HINT|CONTEXT|LINE \d+):.*\n| +\^\n)*| .*\n-[-+]+\n((?: .*\n)*)(?:\(\d+ rows?\)\n)?)?"
    )
    variables = {}
    prepared = {}
    position = 0
    while True:
        sql, position = next_statement(text, position, variables)
        if sql is None:
            return
        found = output.match(text, position)
        position = found.end()
        if definition := re.fullmatch(r"(?is)prepare (\w+) *(?:\((.*?)\))? as\s(.*)", sql):
            prepared[definition[1]] = (definition[2] or "").split(","), definition[3]
            continue
        if call := re.fullmatch(r"(?is)execute (\w+) *(?:\((.*)\))?", sql):
            types, body = prepared[call[1]]
            values = [f"CAST({value} AS {name})" for value, name in zip((call[2] or "").split(","), types)]
            sql = re.sub(r"\$(\d)", lambda parameter: values[int(parameter[1]) - 1], body)
        rows = None if found[2] is None else [[cell.strip() for cell in line.split("|")] for line in found[2].splitlines()]
        yield sql, found[1] or rows
