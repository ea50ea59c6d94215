"""Compares results with those of the R package openair on its `mydata`. RSCRIPT is an Rscript that has the package."""

import os
import subprocess

import numpy as np
import pandas as pd
import pytest

from .support import Node
from .test_report import Page
from .test_wind import layers

pytestmark = pytest.mark.step("openair")


@pytest.fixture(scope="module")
def openair(tmp_path_factory):
    """Returns a function that runs R code whose value is a data frame, and returns its rows as dictionaries."""
    if not os.environ.get("RSCRIPT"):
        pytest.skip("RSCRIPT is not set")
    directory = tmp_path_factory.mktemp("openair")

    def run(code):
        (directory / "run.R").write_text(f"library(openair)\nwrite.csv({{{code}}}, 'result.csv', row.names = FALSE)\n")
        subprocess.run([os.environ["RSCRIPT"], "run.R"], cwd=directory, check=True, timeout=600)
        return pd.read_csv(directory / "result.csv").to_dict("records")

    return run


@pytest.fixture(scope="module")
def mydata(openair, tmp_path_factory):
    """Returns the path of the hours of Marylebone Road from 1998 to 2005, as R writes them."""
    path = tmp_path_factory.mktemp("mydata") / "mydata.csv"
    openair(f"write.csv(mydata, '{path}', row.names = FALSE); head(mydata)")
    return path


@pytest.fixture(scope="module")
def london(mydata):
    """Runs a node with the table `mydata`."""
    with Node() as node:
        node.run("import", str(mydata), "--table", "mydata")
        yield node


@pytest.mark.parametrize("column, direction", [("nox", "falling"), ("co", "falling"), ("so2", "falling"), ("o3", "rising"), ("pm10", "no clear trend")])
def test_trends(openair, london, column, direction):
    plain, deseasoned = openair(f"""
        fit <- function(deseason) TheilSen(mydata, '{column}', deseason = deseason, plot = FALSE, silent = TRUE)$data$res2
        na.omit(rbind(fit(FALSE), fit(TRUE))[c('slope', 'lower', 'upper')])""")
    calls = ", ".join(f"{name}({column}, date) AS {name}" for name in ["theil_sen", "trend_slope", "trend_direction"])
    ours = london.query(f"SELECT {calls} FROM mydata").df().iloc[0]
    assert ours.theil_sen == pytest.approx(plain["slope"], rel=1e-9)
    assert deseasoned["lower"] < ours.trend_slope < deseasoned["upper"]
    assert ours.trend_direction == direction


def test_mean_wind(openair, london):
    expected = pd.DataFrame(openair("timeAverage(mydata, 'day')[c('date', 'ws', 'wd')]"))
    direction = "(degrees(atan2(avg(ws * sin(radians(wd))), avg(ws * cos(radians(wd))))) + 360) % 360"
    ours = london.query(f"SELECT date::date AS day, avg(ws) AS ws, {direction} AS wd FROM mydata GROUP BY 1 ORDER BY 1").df()
    np.testing.assert_allclose(ours.ws, expected.ws, atol=1e-9)
    np.testing.assert_allclose(np.exp(1j * np.radians(ours.wd)), np.exp(1j * np.radians(expected.wd)), atol=1e-9)


def test_rose_and_polar_plot(openair, london):
    london.run(*"table declare mydata --value no2=NO2:PPB --value ws=WS:M/S --value wd --checked".split())
    london.run(*"report mydata --year 2003 --parameter NO2 -o year.html".split())
    page = Page(london.dir / "year.html")
    # openair's shares would also count the hours that lack a value, and its polar plot has the calms in a cell at 0°.
    hours = "na.omit(selectByDate(mydata, year = 2003)[c('date', 'ws', 'wd', 'no2')])"
    windy = pd.DataFrame(openair(hours)).query("ws > 0")
    means = windy.no2.groupby((windy.wd + 15) // 30 % 12).mean()
    assert f" stands out: {means.max():.1f} ppb" in page.markup
    rose = pd.DataFrame(openair(f"pollutionRose({hours}, 'no2', breaks = c(0:5 * 20, 999), plot = FALSE)$data")).set_index("wd")
    shares = rose.loc[[360, *range(30, 360, 30)]].filter(like="Interval").T
    np.testing.assert_allclose(layers(page, "Pollution rose").cumsum(axis=0), shares, atol=1e-3)
    cells = pd.DataFrame(openair(f"polarFreq({hours}, 'no2', statistic = 'mean', min.bin = 3, trans = FALSE, plot = FALSE)$data"))
    means = cells.pivot(index="ws", columns="wd", values="weights").loc[1:9, [360, *range(10, 360, 10)]]
    np.testing.assert_allclose(layers(page, "Polar plot")[:-1], means, atol=1e-4)
