"""Builds a small dbt project twice, for `tools.py`. The second run replaces relations and extends incremental models.

dbt pins many packages, so it has an environment of its own: `dbt_requirements.txt`. DBT_PYTHON names its `python`.
"""

import os
import tempfile
import textwrap
from pathlib import Path
from urllib.parse import urlparse

import psycopg

from .support import run

NEW_ROWS = '{% if is_incremental() %} WHERE "time" >= (SELECT max("time") FROM {{ this }}) {% endif %}'
READINGS = """SELECT "time", site, pm25 * {{ var('factor') }} AS pm25 FROM {{ source('public', 'air') }} """
FILES = {
    "dbt_project.yml": "{name: air, profile: air, flags: {send_anonymous_usage_stats: false}}",
    "seeds/sites.csv": "site,height,share,opened,active\nSan Jose,25,0.5,2001-02-03,true\nFresno,,1.25,2010-01-01,false\n",
    "models/schema.yml": """
        sources: [{name: public, tables: [{name: air}]}]
        models:
          - name: by_site
            columns:
              - {name: site, data_tests: [unique, not_null]}
              - {name: n, data_tests: [{accepted_values: {arguments: {values: [1, 2], quote: false}}}]}
          - name: located
            columns: [{name: site, data_tests: [{relationships: {arguments: {to: "ref('sites')", field: site}}}]}]""",
    "models/scaled.sql": READINGS,
    "models/located.sql": "SELECT site, pm25, height FROM {{ ref('scaled') }} JOIN {{ ref('sites') }} USING (site)",
    "models/by_site.sql": "{{ config(materialized='table') }} SELECT site, count(*) AS n, max(pm25) AS peak FROM {{ ref('scaled') }} GROUP BY 1",
    "models/peaks.sql": "SELECT max(peak) AS peak FROM {{ ref('by_site') }}",
    "models/appended.sql": "{{ config(materialized='incremental') }} " + READINGS + NEW_ROWS,
    "models/by_time.sql": "{{ config(materialized='incremental', unique_key='time') }} " + READINGS,
    "models/by_key.sql": "{{ config(materialized='incremental', unique_key=['site', 'time']) }} " + READINGS,
}
VIEWS = ["peaks", "located", "scaled"]
TABLES = ["sites", "by_site", "appended", "by_time", "by_key"]


def version():
    return run(os.environ["DBT_PYTHON"], "-c", "import importlib.metadata as m; print(m.version('dbt-postgres'))").stdout.strip()


def dbt(url):
    server = urlparse(url)
    target = f"type: postgres, host: {server.hostname}, port: {server.port}, user: operator, password: '{server.password}', dbname: overlay, schema: public"
    with tempfile.TemporaryDirectory() as project, psycopg.connect(url, autocommit=True) as connection:
        for name, text in {**FILES, "profiles.yml": f"air: {{target: test, outputs: {{test: {{{target}}}}}}}"}.items():
            Path(project, name).parent.mkdir(exist_ok=True)
            Path(project, name).write_text(textwrap.dedent(text))
        shown = []
        for factor in (1, 2):
            options = ["--project-dir", project, "--profiles-dir", project, "--vars", f"factor: {factor}"]
            result = run(os.environ["DBT_PYTHON"], "-m", "dbt.cli.main", "build", *options)
            assert result.returncode == 0, result.stdout + result.stderr
            shown.append({name: sorted(connection.execute(f"SELECT * FROM {name}"), key=str) for name in VIEWS + TABLES})
        for name in VIEWS + TABLES:
            connection.execute(f"DROP {'VIEW' if name in VIEWS else 'TABLE'} {name}")
        shown.append(sorted(connection.execute("SELECT table_name FROM information_schema.tables WHERE table_schema = 'public'")))
        return shown
