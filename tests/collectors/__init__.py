"""Tests of line protocol with real clients, against InfluxDB 1.x.

Requires `influxd` in PATH, and Node.js with the packages of `package.json` in NODE_PATH. `.ci/run collectors` installs them.
"""
