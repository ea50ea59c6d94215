"""Drives Superset through its API. It is large and needs SQLAlchemy 1.4, so it has an environment of its own:

    python3 -m venv /tmp/superset && /tmp/superset/bin/pip install apache-superset==6.1.0 psycopg2-binary rich cachetools 'flask-caching<2.4'

`tools.py` includes it if the variable SUPERSET_PYTHON names that environment's `python`, which then runs this file.
"""

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

CHART = {
    "columns": [{"timeGrain": "P1D", "columnType": "BASE_AXIS", "sqlExpression": "time", "label": "time", "expressionType": "SQL"}, "site"],
    "metrics": [{"expressionType": "SIMPLE", "aggregate": "AVG", "column": {"column_name": "pm25"}, "label": "AVG(pm25)"}],
    "filters": [{"col": "time", "op": "TEMPORAL_RANGE", "val": "2020-08-15T00:30:00 : 2020-08-17"}],
    "orderby": [["site", True]],
    "series_columns": ["site"],
}


def version():
    program = "import importlib.metadata as m; print(m.version('apache-superset'))"
    return subprocess.check_output([os.environ["SUPERSET_PYTHON"], "-c", program], text=True).strip()


def superset(url):
    python = Path(os.environ["SUPERSET_PYTHON"])
    with tempfile.TemporaryDirectory() as home:
        config = Path(home, "config.py")
        config.write_text(f"SECRET_KEY = {os.urandom(32).hex()!r}\nWTF_CSRF_ENABLED = False\n")
        environment = {**os.environ, "SUPERSET_HOME": home, "SUPERSET_CONFIG_PATH": str(config)}
        admin = "fab create-admin --username a --password a --firstname a --lastname a --email a@example.com"
        commands = [[python.with_name("superset"), *arguments.split()] for arguments in ["db upgrade", admin, "init"]]
        # -P keeps this file from hiding the package.
        for command in [*commands, [python, "-P", __file__, url]]:
            result = subprocess.run(command, env=environment, cwd=home, capture_output=True, text=True)
            assert result.returncode == 0, result.stderr[-4000:]
        return json.loads(result.stdout.splitlines()[-1])


def browse(url):
    from superset.app import create_app

    client = create_app().test_client()
    headers = {}

    def call(path, body=None):
        response = client.open(f"/api/v1/{path}", method="POST" if body else "GET", json=body, headers=headers)
        assert response.status_code < 300, (path, response.text)
        return response.json

    client.post("/login/", data={"username": "a", "password": "a"})
    headers["Authorization"] = "Bearer " + call("security/login", {"username": "a", "password": "a", "provider": "db"})["access_token"]
    connection = {"database_name": "air", "sqlalchemy_uri": url}
    call("database/test_connection/", connection)
    database = call("database/", connection)["id"]
    dataset = call("dataset/", {"database": database, "schema": "public", "table_name": "air"})["id"]
    lab = {"database_id": database, "schema": "public", "sql": 'SELECT count(*), max(pm25) FROM air'}
    return {
        "schemas": sorted(call(f"database/{database}/schemas/")["result"]),
        "tables": [(it["value"], it["type"]) for it in call(f"database/{database}/tables/?q=(schema_name:public)")["result"]],
        "columns": [call(f"database/{database}/table_metadata/?name={name}&schema=public")["columns"] for name in ("air", "high")],
        "lab": call("sqllab/execute/", lab)["data"],
        "chart": call("chart/data", {"datasource": {"id": dataset, "type": "table"}, "queries": [CHART]})["result"][0]["data"],
    }


if __name__ == "__main__":
    print(json.dumps(browse(sys.argv[1])))
