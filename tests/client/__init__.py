"""Tests of the installed Python package, and of ADBC and HTTP clients.

Without the dataset in FIRE and its expected results in ORACLE, a small dataset is generated and the oracle queries are
skipped. Of the files that the tests write, only the dataset's cache remains. Set OVERLAY_TEST_SPARK=1 to test PySpark
too, which requires Java 17.
"""
