"""Compares the pollution rose and the polar plot of `overlay report --year` with pandas."""

import numpy as np
import pandas as pd
import pytest
from launcher import Cluster

from .test_report import Page

pytestmark = pytest.mark.step("air-quality")

SEED = 1
KNOT = 1852 / 3600


@pytest.fixture(scope="module")
def hours():
    """Returns ten weeks with a source in the east, and no wind from the south."""
    print(f"seed {SEED}")
    generator = np.random.default_rng(SEED)
    frame = pd.DataFrame({"time": pd.date_range("2023-01-01", periods=1680, freq="h")})
    frame["knots"] = generator.integers(0, 20, len(frame))
    frame["wd"] = generator.choice([wd for wd in range(0, 361, 10) if abs(wd - 180) > 10], len(frame))
    frame["pm25"] = generator.integers(5, 15, len(frame)) + 20 * frame.wd.between(80, 100)
    return frame


@pytest.fixture(scope="module")
def node(hours):
    series = [("park", "PM2.5", "UG/M3", hours.pm25)]
    for site in ("airport", "hideaway"):
        series += [(site, "RWS", "knots", hours.knots), (site, "RWD", "deg", hours.wd)]
    rows = pd.concat(hours[["time"]].assign(site=site, kind=kind, unit=unit, value=values) for site, kind, unit, values in series)
    with Cluster() as node:
        # The report must not state the distance between the sites.
        rows.assign(lat=np.where(rows.site == "park", 50, 50.04), lon=1.5).to_csv(node.dir / "air.csv", index=False)
        node.run("import", "air.csv", "--preset", "none")
        node.run(*"table declare air --site site --latitude lat --longitude lon --value value --parameter kind --unit unit --interval 1h".split())
        node.run("site", "air", "hideaway", "--status", "private")
        yield node


def report(node, *options):
    node.run("report", "air", "--year", "2023", "-o", "year.html", *options)
    return Page(node.dir / "year.html")


def layers(page, kind):
    """Returns the values of the only chart of a kind, by series and sector."""
    [chart] = [chart for title, chart in page.charts.items() if title.startswith(kind)]
    return np.array(list(chart.values()), dtype=float)[:, :, 1]


def test_bins_a_site_by_the_wind_of_its_neighbour(node, hours):
    page = report(node, "--wind", "airport")
    windy = hours[hours.knots > 0]
    sector = (windy.wd + 15) // 30 % 12
    counts = pd.crosstab((windy.pm25 - 1) // 5, sector).reindex(index=range(7), columns=range(12), fill_value=0)
    rose = layers(page, "Pollution rose")
    counts = counts.groupby(np.minimum(counts.index, len(rose) - 1)).sum()
    np.testing.assert_allclose(rose, 100 * counts / len(hours), atol=1e-4)
    cells = windy.pm25.groupby([np.ceil(windy.knots * KNOT), windy.wd // 10 % 36])
    means = cells.mean().where(cells.size() >= 3).unstack().reindex(columns=range(36))
    np.testing.assert_allclose(layers(page, "Polar plot"), means, atol=1e-4)

    east, others = windy.pm25[sector == 3].mean(), windy.pm25[sector != 3].mean()
    assert f"At park, wind from the east stands out: {east:.1f} µg/m³, against {others:.1f}" in page.markup
    assert "The wind was measured at airport. Only 19% of" in page.markup
    assert f"Mean speed {hours.knots.mean() * KNOT:.1f} m/s" in page.markup
    assert f"{100 - 100 * len(windy) / len(hours):.1f}% calm" in page.markup


@pytest.mark.parametrize(
    "options, text, has_rose",
    [
        ("", "no site has hourly wind speeds", False),
        ("--wind park", "has no hourly wind speeds", False),
        ("--wind hideaway", "is not a public outdoor site", False),
        ("--wind hideaway --all-sites --anonymous", "measured at another site.", True),
    ],
)
def test_says_what_is_missing_and_names_no_private_site(node, options, text, has_rose):
    notes = node.call("report", "air", "--year", "2023", "-o", "year.html", *options.split()).stderr
    page = Page(node.dir / "year.html")
    assert text in (page.markup if has_rose else notes) and "hideaway" not in page.source
    assert ("Pollution rose" in page.markup) == has_rose


def test_tries_three_sites_for_a_direction(node, hours):
    rows = pd.concat(hours[:200].assign(site=site, pm25=20 - rank) for rank, site in enumerate("abcd"))
    rows.assign(wd=rows.wd.where(rows.site == "d")).to_csv(node.dir / "vanes.csv", index=False)
    node.run("import", "vanes.csv", "--preset", "none")
    node.run(*"table declare vanes --site site --value pm25 --value knots=WS --value wd --checked".split())
    for sites, text in [("abcd", "fewer than 168 hours"), ("bcd", "At d, too few")]:
        notes = node.call("report", "vanes", "--year", "2023", "-o", "vanes.html", *(f"--site={site}" for site in sites)).stderr
        assert text in notes + Page(node.dir / "vanes.html").markup
