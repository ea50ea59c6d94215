"""Compares the SQLSTATEs of failing statements with those of PostgreSQL.

Many names and values look like internals of the query engine, or like the wording of another error.
"""

import contextlib

import psycopg
import pytest

from . import tools

pytestmark = pytest.mark.step("postgresql-port")

SETUP = """
    CREATE TABLE odd (at timestamptz NOT NULL, "Temp(C)" double precision, a__b bigint, "does not exist" text,
        "Plan" smallint, "syntax error" boolean, "Subquery" bigint, "pm2.5" numeric(4, 1));
    INSERT INTO odd VALUES ('2020-01-01T00:00:00Z', 1.5, 0, 'Some(x) does not exist', 1, true, 9223372036854775807, 1),
        ('2020-01-02T00:00:00Z', 2.5, 1, 'Divide by zero', 2, false, 40000, 2);
    CREATE TABLE keyed (id bigint PRIMARY KEY, a__b text NOT NULL);
    INSERT INTO keyed VALUES (1, 'a'), (2, 'b');
    CREATE VIEW odd__view AS SELECT at, "Temp(C)" FROM odd"""

# The statements that fail with each SQLSTATE.
STATEMENTS = {
    "42601": [
        'SELECT "does not exist" FORM odd x',
        "SELECT 'column a does not exist",
        'SELECT ("Temp(C)" FROM odd',
        "SELECT 1, 2 UNION SELECT 1",
        'SELECT (SELECT "Subquery", "Plan" FROM odd)',
        "INSERT odd VALUES (1)",
        "INSERT INTO keyed (id) VALUES (3, 'does not exist')",
        'UPDATE odd SET "Plan" = 1, "Plan" = 2',
        'CREATE TABLE other ("Temp(C)" bigint',
    ],
    "42P01": [
        "SELECT * FROM a__b",
        'SELECT * FROM "Temp(C)"',
        'SELECT * FROM "syntax error"',
        """SELECT * FROM "Invalid function 'f'" """,
        'SELECT "Plan".at FROM odd',
        'SELECT "Exists".at FROM odd',
        "SELECT odd.at FROM odd AS renamed",
        "SELECT other.at AS other FROM odd",
        "SELECT other.missing FROM odd WHERE \"does not exist\" = 'other'",
        "INSERT INTO a__b VALUES (1)",
        'UPDATE "already exists" SET a = 1',
        'DELETE FROM "Plan"',
        "ALTER TABLE a__b ADD COLUMN a bigint",
        'DROP TABLE "Temp(C)"',
        "DROP VIEW a__b",
        "CREATE VIEW other AS SELECT * FROM a__b",
    ],
    "42P07": [
        'CREATE TABLE odd ("does not exist" bigint)',
        "CREATE TABLE odd__view (a bigint)",
        "CREATE TABLE odd AS SELECT 1 AS a",
        "CREATE VIEW odd AS SELECT 1 AS a",
        "CREATE VIEW odd__view AS SELECT 1 AS a",
        "ALTER TABLE keyed RENAME TO odd",
    ],
    "42809": [
        "DROP VIEW odd",
        "DROP TABLE odd__view",
        "TRUNCATE odd__view",
        "ALTER TABLE odd__view ADD COLUMN a bigint",
        "CREATE OR REPLACE VIEW odd AS SELECT 1 AS a",
        "SELECT row_number() FROM odd",
    ],
    "42703": [
        "SELECT (SELECT odd.id FROM keyed) FROM odd",
        'SELECT "Temp(F)" FROM odd',
        "SELECT a__c FROM odd",
        "SELECT __common_expr_1 FROM odd",
        'SELECT odd."Exists" FROM odd',
        'SELECT 1 FROM odd WHERE "expected a, found b" > 1',
        'SELECT 1 FROM odd ORDER BY "Some(x)"',
        """INSERT INTO odd (at, "Temp(F)") VALUES ('2020-01-01', 1)""",
        'UPDATE odd SET "a; b" = 1',
        'UPDATE odd SET "Plan" = a__c',
        'DELETE FROM odd WHERE "Temp(F)" > 1',
        'ALTER TABLE odd DROP COLUMN "already exists"',
        "ALTER TABLE odd RENAME COLUMN a__c TO a__d",
        "CREATE TABLE other (a bigint, PRIMARY KEY (a__b))",
    ],
    "42701": [
        'ALTER TABLE odd ADD COLUMN "does not exist" text',
        'ALTER TABLE odd RENAME COLUMN a__b TO "Temp(C)"',
        'CREATE TABLE other ("Plan" bigint, "Plan" text)',
        "INSERT INTO keyed (id, id) VALUES (3, 3)",
    ],
    "42702": ['SELECT "Temp(C)" FROM odd a, odd b', "SELECT a__b FROM odd, keyed"],
    "42712": ["SELECT 1 FROM odd, odd", 'WITH "Subquery" AS (SELECT 1), "Subquery" AS (SELECT 2) SELECT 3'],
    "42883": [
        "SELECT a__b(1)",
        'SELECT "Temp(C)"(1)',
        "SELECT * FROM a__b(1)",
        "SELECT abs(at) FROM odd",
        'SELECT "syntax error" + 1 FROM odd',
        'SELECT 1 FROM odd WHERE "does not exist" = a__b',
        "SELECT 1 FROM odd WHERE at BETWEEN 1 AND 2",
        "SELECT sum(*) FROM odd",
    ],
    "42704": ["SELECT 1::a__b", "CREATE TABLE other (a a__b)", 'SELECT rank() OVER "Plan" FROM odd'],
    "42803": [
        'SELECT "Temp(C)", count(*) FROM odd',
        'SELECT "Subquery" FROM odd GROUP BY a__b',
        'SELECT 1 FROM odd WHERE sum("Subquery") > 1',
        'SELECT sum(max("Temp(C)")) FROM odd',
    ],
    "42P20": [
        'SELECT sum("Plan") OVER (ORDER BY at ROWS BETWEEN 1 FOLLOWING AND 1 PRECEDING) FROM odd',
        'SELECT sum("Plan") OVER (RANGE 1 PRECEDING) FROM odd',
        "SELECT count(*) OVER (GROUPS 1 PRECEDING) FROM odd",
    ],
    "22013": ["SELECT count(*) OVER (ROWS -1 PRECEDING) FROM odd"],
    "42P10": ["SELECT a__b FROM odd ORDER BY 2", 'SELECT DISTINCT a__b FROM odd ORDER BY "Subquery"'],
    "42804": [
        "SELECT 1 FROM odd JOIN keyed ON id",
        'SELECT 1 FROM odd WHERE "Subquery"',
        'SELECT a__b AND "syntax error" FROM odd',
        'SELECT coalesce(at, "syntax error") FROM odd',
        "SELECT greatest(at, true) FROM odd",
        "SELECT CASE WHEN at THEN 1 END FROM odd",
        'UPDATE odd SET "syntax error" = at',
        'INSERT INTO odd (at) SELECT "syntax error" FROM odd',
    ],
    "42846": ['SELECT "Temp(C)"::date FROM odd'],
    "22P02": [
        "SELECT 'Temp(C)'::bigint",
        "SELECT 'does not exist'::double precision",
        "SELECT 'syntax error'::boolean",
        "SELECT 'for type interval'::numeric(4, 1)",
        'SELECT "does not exist"::bigint FROM odd',
        'SELECT 1 FROM odd WHERE "does not exist"::bigint > 1',
        "INSERT INTO odd (at, a__b) VALUES ('2020-01-01', 'Plan')",
        """UPDATE odd SET "Temp(C)" = 'a__b'""",
        'ALTER TABLE odd ALTER COLUMN "does not exist" TYPE bigint USING "does not exist"::bigint',
    ],
    "22007": [
        "SELECT 'Subquery'::date",
        "SELECT 'Temp(C)'::interval",
        "SELECT 1 FROM odd WHERE at > 'Exists'",
        'SELECT 1 FROM odd WHERE "does not exist"::timestamptz > at',
        "INSERT INTO odd (at) VALUES ('a__b')",
    ],
    "22008": [
        "SELECT make_date(2020, 13, 1)",
        "SELECT make_date(2020, 2, 30)",
        "SELECT to_date('2020-02-30', 'YYYY-MM-DD')",
        "SELECT '2020-02-30'::date",
        "SELECT '25:00'::time",
        "INSERT INTO odd (at) VALUES ('2020-01-01 25:00:00')",
    ],
    "22003": [
        'SELECT "Subquery" + 1 FROM odd',
        'SELECT 1 FROM odd WHERE "Subquery" * "Subquery" > 1',
        "SELECT '40000'::smallint",
        'UPDATE odd SET "Plan" = "Subquery"',
        """INSERT INTO odd (at, "pm2.5") VALUES ('2020-01-01', 12345)""",
    ],
    "22012": [
        "SELECT 1 / 0",
        'SELECT "Plan" % a__b FROM odd',
        'SELECT 1 FROM odd WHERE "Subquery" / a__b > 1',
        "SELECT sum(1 / a__b) FROM odd",
        "DELETE FROM odd WHERE 1 / a__b > 1",
        "CREATE TABLE other AS SELECT 1 / a__b AS a FROM odd",
    ],
    "2201B": ["SELECT 1 FROM keyed WHERE a__b ~ '(Subquery'", "SELECT regexp_replace(a__b, '[', '') FROM keyed"],
    "22023": [
        "SELECT split_part(a__b, ',', 0) FROM keyed",
        "SELECT chr(-1)",
        "SELECT decode('Some(x)', 'hex')",
        "CREATE TABLE other (a numeric(0, 0))",
    ],
    "2201F": ['SELECT sqrt(-"Temp(C)") FROM odd'],
    "2201W": ["SELECT 1 FROM odd LIMIT -1"],
    "21000": ['SELECT (SELECT "Subquery" FROM odd)', 'UPDATE odd SET "Plan" = (SELECT id FROM keyed)'],
    "23502": ['INSERT INTO odd ("Plan") VALUES (1)', "INSERT INTO keyed VALUES (3, NULL)", "UPDATE keyed SET a__b = NULL"],
    "23505": ["UPDATE keyed SET id = 1"],
}


@pytest.fixture(scope="module")
def both():
    """Connections to Overlay and PostgreSQL."""
    with tools.servers() as urls, contextlib.ExitStack() as stack:
        connections = [stack.enter_context(psycopg.connect(url, autocommit=True)) for url in urls]
        for connection in connections:
            connection.execute(SETUP)
        yield connections


def failure(connection, sql):
    with pytest.raises(psycopg.Error) as caught:
        connection.execute(sql)
    return caught.value


@pytest.mark.parametrize(("sqlstate", "sql"), [(sqlstate, sql) for sqlstate, statements in STATEMENTS.items() for sql in statements])
def test_same_sqlstate(both, sqlstate, sql):
    overlay, postgresql = (failure(connection, sql) for connection in both)
    assert (overlay.sqlstate, postgresql.sqlstate) == (sqlstate, sqlstate), (overlay, postgresql)


@pytest.mark.parametrize(
    ("sql", "message"),
    [
        ('SELECT "Temp(F)" FROM odd', 'column "Temp(F)" does not exist; did you mean "Temp(C)"?'),
        ("SELECT a__bb FROM odd", 'column "a__bb" does not exist; did you mean a__b?'),
        ('SELECT "pm2.5", count(*) FROM odd', 'column "pm2.5" must appear in the GROUP BY clause'),
        ("SELECT decode('00', 'Some(x)')", "encoding named 'Some(x)'"),
        ("SELECT 'Subquery'::date", 'invalid input syntax for date or timestamp: "Subquery"'),
        ('SELECT 1 FROM odd WHERE "Plan" = 1 AND "does not exist"::date > at', '"Some(x) does not exist"'),
    ],
)
def test_message_quotes_names_and_values(both, sql, message):
    assert message in failure(both[0], sql).diag.message_primary
