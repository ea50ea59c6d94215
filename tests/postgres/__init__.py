"""Tests of the PostgreSQL port with real clients.

Without the dataset in FIRE and its expected results in ORACLE, a small dataset is generated and the oracle queries are
skipped. Requires psql. JDBC and R are tested if these Debian packages are installed: default-jdk-headless
libpostgresql-jdbc-java r-cran-rpostgresql r-cran-dbplyr. `.ci/run postgresql-clients` installs them. OVERLAY_CLIENTS
selects some of the clients, and OVERLAY_SEED the seed.
"""
