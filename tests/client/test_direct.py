"""Compares direct reads through Dask, PySpark and ADBC with ordinary queries."""

from __future__ import annotations

import datetime
import os
import pickle
import sys
import tempfile
import unittest
from pathlib import Path
from typing import Any

import adbc_driver_flightsql.dbapi
import pyarrow as pa

import overlay_client

import pytest

from .test_client import node

pytestmark = pytest.mark.step("python")

SEPTEMBER = datetime.datetime(2020, 9, 1, tzinfo=datetime.timezone.utc)
TOTALS = "SELECT parameter, count(aqi), sum(aqi) FROM observations WHERE {} GROUP BY 1"
CONDITION = "utc >= '2020-09-01' AND parameter IN ('PM2.5', 'OZONE') AND aqi IS NOT NULL"


def rows(table: pa.Table) -> list[tuple[Any, ...]]:
    return sorted(tuple(row.values()) for row in table.to_pylist())


class DirectReads(unittest.TestCase):
    def setUp(self) -> None:
        self.address = node("A", "address")
        self.overlay = overlay_client.connect(self.address)
        self.addCleanup(self.overlay.close)

    def totals(self, condition: str) -> list[tuple[Any, ...]]:
        return rows(self.overlay.sql(TOTALS.format(condition)).to_arrow())

    def test_dask_reads_only_the_matching_partitions(self) -> None:
        filters = [("utc", ">=", SEPTEMBER), ("parameter", "in", ["PM2.5", "OZONE"]), ("aqi", "is not", None)]
        frame = self.overlay.to_dask("observations", columns=["parameter", "aqi"], filters=filters, part_rows=1)
        [(days,)] = rows(self.overlay.sql(f"SELECT count(DISTINCT utc::date) FROM observations WHERE {CONDITION}").to_arrow())
        self.assertEqual(frame.npartitions, days)
        totals = frame.groupby("parameter").aqi.agg(["count", "sum"]).compute()
        self.assertEqual(sorted(totals.itertuples(name=None)), self.totals(CONDITION))
        self.assertEqual(len(self.overlay.to_dask("observations", filters=[("aqi", "in", [])]).compute()), 0)

    def test_a_part_keeps_its_version_and_skips_a_dead_node(self) -> None:
        self.overlay.upload("pinned", pa.table({"n": [1, 2]}))
        [part] = self.overlay.parts("SELECT 10 * n FROM pinned")
        self.overlay.upload("pinned", pa.table({"n": [3]}), mode="replace")
        # Nothing can listen on port 0.
        detour = overlay_client.Part(part.schema, ("grpc+tcp://127.0.0.1:0", *part.locations), part.ticket, part.headers)
        for copy in (part, pickle.loads(pickle.dumps(part)), detour):
            self.assertEqual(rows(copy.to_arrow()), [(10,), (20,)])

    def test_adbc_follows_the_locations(self) -> None:
        statement = "SELECT utc, full_aqs_id, parameter FROM observations WHERE aqi > 150"
        header = {"adbc.flight.sql.rpc.call_header.overlay-direct-rows": "100000"}
        with adbc_driver_flightsql.dbapi.connect(f"grpc://{self.address}", header, autocommit=True) as db, db.cursor() as cursor:
            self.assertGreater(len(cursor.adbc_execute_partitions(statement)[0]), 1)
            cursor.execute(statement)
            self.assertEqual(rows(cursor.fetch_arrow_table()), rows(self.overlay.sql(statement).to_arrow()))

    @unittest.skipUnless(os.environ.get("OVERLAY_TEST_SPARK"), "set OVERLAY_TEST_SPARK=1")
    def test_spark_pushes_filters_and_repeats_failed_tasks(self) -> None:
        import pyspark.sql

        import overlay_client.spark

        os.environ.update(PYSPARK_PYTHON=sys.executable, SPARK_LOCAL_IP="127.0.0.1")
        # Two threads, and two attempts per task.
        spark = pyspark.sql.SparkSession.builder.master("local[2,2]").config("spark.sql.session.timeZone", "UTC").getOrCreate()
        self.addCleanup(spark.stop)
        overlay_client.spark.register(spark)
        source = spark.read.format("overlay").options(address=self.address, part_rows=1)
        frame = source.load("observations")
        pushed = source.option("push_filters", True).load("observations").where(CONDITION)
        self.assertLess(pushed.rdd.getNumPartitions(), frame.rdd.getNumPartitions())
        pushed.createTempView("observations")
        self.assertEqual(rows(spark.sql(TOTALS.format("true")).toArrow()), self.totals(CONDITION))

        frame.createOrReplaceTempView("observations")
        # The statement without a filter comes last, so that it would notice a filter that is left over.
        for condition in (CONDITION, "concentration < 7.5 AND aqi % 2 = 1", "true"):
            self.assertEqual(rows(spark.sql(TOTALS.format(condition)).toArrow()), self.totals(condition), condition)
        join = (
            "SELECT count(*), sum(a.aqi - b.aqi) FROM observations a JOIN observations b USING (utc, full_aqs_id) "
            "WHERE a.parameter = 'PM2.5' AND b.parameter = 'OZONE'"
        )
        self.assertEqual(rows(spark.sql(join).toArrow()), rows(self.overlay.sql(join).to_arrow()))

        with tempfile.TemporaryDirectory() as directory:
            marker = Path(directory, "failed")

            def fail_once(batches: Any) -> Any:
                yield from batches
                if not marker.exists():
                    marker.touch()
                    raise RuntimeError("this failure is intended")

            frame.where(CONDITION).mapInArrow(fail_once, frame.schema).createOrReplaceTempView("observations")
            self.assertEqual(rows(spark.sql(TOTALS.format("true")).toArrow()), self.totals(CONDITION))
            self.assertTrue(marker.exists())
