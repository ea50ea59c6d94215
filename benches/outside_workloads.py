"""Workloads that others designed, for `benches/generated.py`. The data of H2O, SSB and TSBS is generated from their descriptions.

Each function yields a description, the tables and the named queries. `docs/design/benchmarks.md` lists the differences from the originals.
"""

import datetime
import itertools
import math

from workloads import START, Table, named, noise, one_to, summary

NATIONS = {
    "AFRICA": ["ALGERIA", "ETHIOPIA", "KENYA", "MOROCCO", "MOZAMBIQUE"],
    "AMERICA": ["ARGENTINA", "BRAZIL", "CANADA", "PERU", "UNITED STATES"],
    "ASIA": ["CHINA", "INDIA", "INDONESIA", "JAPAN", "VIETNAM"],
    "EUROPE": ["FRANCE", "GERMANY", "ROMANIA", "RUSSIA", "UNITED KINGDOM"],
    "MIDDLE EAST": ["EGYPT", "IRAN", "IRAQ", "JORDAN", "SAUDI ARABIA"],
}


def one_of(salt, values, row="i"):
    return f"{values}[{one_to(salt, len(values), row)}]"


def checksum(query, numbers, strings):
    """Reduces a large result to one row that depends on all of its columns, so that no system can leave one out."""
    totals = [f"sum({name})" for name in numbers.split()] + [f"max({name})" for name in strings.split()]
    return f"SELECT count(*), {', '.join(totals)} FROM ({query}) s"


def h2o(rows):
    """Yields the ten groupings and five joins of H2O's db-benchmark: 100 small groups, no NULLs, and rows in random order."""
    large = rows // 100
    groups = f"""SELECT printf('id%03d', {one_to(1, 100)}) AS id1, printf('id%03d', {one_to(2, 100)}) AS id2,
        printf('id%010d', {one_to(3, large)}) AS id3, {one_to(4, 100)} AS id4, {one_to(5, 100)} AS id5, {one_to(6, large)} AS id6,
        {one_to(7, 5)} AS v1, {one_to(8, 15)} AS v2, {one_to(9, 10**8)} / 1e6 AS v3 FROM range({rows}) AS t(i)"""
    counts = [max(10, rows // 10**6), max(10, rows // 1000), rows]
    tables = [Table("g", groups), h2o_join_table("x", counts, is_left=True)]
    tables += [h2o_join_table(name, counts[:keys], is_left=False) for keys, name in enumerate(["small", "medium", "big"], 1)]

    def by(keys, *measures):
        return f"SELECT {keys}, {named(measures, 'm')} FROM g GROUP BY {keys}"

    def join(kind, table, key, numbers, strings):
        columns = ", ".join(f"{table}.{name} AS r_{name}" for name in numbers + strings)
        query = f"SELECT x.*, {columns} FROM x {kind} {table} USING ({key})"
        return checksum(query, " r_".join(["id1 id2 id3 v1", *numbers]), " r_".join(["id4 id5 id6", *strings]))

    ranks = "SELECT id6, v3, row_number() OVER (PARTITION BY id6 ORDER BY v3 DESC) AS n FROM g WHERE v3 IS NOT NULL"
    queries = {
        "g01": by("id1", "sum(v1)"),
        "g02": by("id1, id2", "sum(v1)"),
        "g03": by("id3", "sum(v1)", "avg(v3)"),
        "g04": by("id4", "avg(v1)", "avg(v2)", "avg(v3)"),
        "g05": by("id6", "sum(v1)", "sum(v2)", "sum(v3)"),
        "g06": by("id4, id5", "median(v3)", "stddev_samp(v3)"),
        "g07": by("id3", "max(v1) - min(v2)"),
        "g08": f"SELECT id6, v3 FROM ({ranks}) r WHERE n <= 2",
        "g09": by("id2, id4", "power(corr(v1, v2), 2)"),
        "g10": checksum(by("id1, id2, id3, id4, id5, id6", "sum(v3)", "count(*)"), "id4 id5 id6 m0 m1", "id1 id2 id3"),
        "j1": join("JOIN", "small", "id1", ["v2"], ["id4"]),
        "j2": join("JOIN", "medium", "id2", ["id1", "v2"], ["id4", "id5"]),
        "j3": join("LEFT JOIN", "medium", "id2", ["id1", "v2"], ["id4", "id5"]),
        "j4": join("JOIN", "medium", "id5", ["id1", "id2", "v2"], ["id4"]),
        "j5": join("JOIN", "big", "id3", ["id1", "id2", "v2"], ["id4", "id5", "id6"]),
    }
    yield f"H2O, {rows} rows", tables, [*queries.items()]


def h2o_join_table(name, counts, is_left):
    """Returns a table with an integer and a string key for each of `counts`. The last key is unique, and both sides share 90% of each key's values."""
    salt = 10 if is_left else 20
    integers = []
    for number, count in enumerate(counts, 1):
        position = "i" if number == len(counts) else f"{one_to(salt + number, count)}::BIGINT - 1"
        # Multiplying by a large prime is a permutation, which scatters the values that only one side has.
        integers.append(f"(1 + ({position} + {0 if is_left else count // 10}) * 2654435761 % {count + count // 10})::INTEGER AS id{number}")
    strings = [f"'id' || id{number + 1} AS id{number + 4}" for number in range(len(counts))]
    value = f"{one_to(salt, 10**8)} / 1e6 AS {'v1' if is_left else 'v2'}"
    shuffled = f"FROM range({counts[-1]}) AS t(i) ORDER BY hash(i * 64 + {salt + 4})"
    return Table(name, f"SELECT {', '.join(integers + strings)}, {value} FROM ({shuffled})")


def ssb(rows):
    """Yields the 13 queries of the Star Schema Benchmark (O'Neil, O'Neil and Chen, revision 3). Scale factor 1 has 6 million rows."""
    links = {"dates": "lo_orderdate = d_datekey", "customer": "lo_custkey = c_custkey", "supplier": "lo_suppkey = s_suppkey", "part": "lo_partkey = p_partkey"}

    def star(columns, tables, conditions):
        joins = [links[table] for table in tables.split(", ") if table in links]
        return f"SELECT {columns} FROM {tables} WHERE {' AND '.join([*joins, *conditions])}"

    def discounts(*conditions):
        return star("sum(lo_extendedprice * lo_discount) AS revenue", "lineorder, dates", conditions)

    def brands(*conditions):
        query = star("sum(lo_revenue) AS revenue, d_year, p_brand1", "lineorder, dates, part, supplier", conditions)
        return f"{query} GROUP BY d_year, p_brand1 ORDER BY d_year, p_brand1"

    def trade(level, place, period):
        keys = f"c_{level}, s_{level}, d_year"
        query = star(f"{keys}, sum(lo_revenue) AS revenue", "customer, lineorder, supplier, dates", [place.format("c"), place.format("s"), period])
        return f"{query} GROUP BY {keys} ORDER BY d_year, revenue DESC"

    def profit(keys, *conditions):
        columns = f"{keys}, sum(lo_revenue - lo_supplycost) AS profit"
        query = star(columns, "dates, customer, supplier, part, lineorder", ["c_region = 'AMERICA'", *conditions])
        return f"{query} GROUP BY {keys} ORDER BY {keys}"

    six_years = "d_year >= 1992 AND d_year <= 1997"
    two_years = "(d_year = 1997 OR d_year = 1998)"
    two_cities = "({0}_city = 'UNITED KI1' OR {0}_city = 'UNITED KI5')"
    two_makers = "(p_mfgr = 'MFGR#1' OR p_mfgr = 'MFGR#2')"
    queries = {
        "q1.1": discounts("d_year = 1993", "lo_discount BETWEEN 1 AND 3", "lo_quantity < 25"),
        "q1.2": discounts("d_yearmonthnum = 199401", "lo_discount BETWEEN 4 AND 6", "lo_quantity BETWEEN 26 AND 35"),
        "q1.3": discounts("d_weeknuminyear = 6", "d_year = 1994", "lo_discount BETWEEN 5 AND 7", "lo_quantity BETWEEN 26 AND 35"),
        "q2.1": brands("p_category = 'MFGR#12'", "s_region = 'AMERICA'"),
        "q2.2": brands("p_brand1 BETWEEN 'MFGR#2221' AND 'MFGR#2228'", "s_region = 'ASIA'"),
        "q2.3": brands("p_brand1 = 'MFGR#2221'", "s_region = 'EUROPE'"),
        "q3.1": trade("nation", "{}_region = 'ASIA'", six_years),
        "q3.2": trade("city", "{}_nation = 'UNITED STATES'", six_years),
        "q3.3": trade("city", two_cities, six_years),
        "q3.4": trade("city", two_cities, "d_yearmonth = 'Dec1997'"),
        "q4.1": profit("d_year, c_nation", "s_region = 'AMERICA'", two_makers),
        "q4.2": profit("d_year, s_nation, p_category", "s_region = 'AMERICA'", two_years, two_makers),
        "q4.3": profit("d_year, s_city, p_brand1", "s_nation = 'UNITED STATES'", two_years, "p_category = 'MFGR#14'"),
    }
    yield f"SSB, {rows} rows", ssb_tables(rows), [*queries.items()]


def ssb_tables(rows):
    scale = rows / 6e6
    customers = max(1500, round(30_000 * scale))
    suppliers = max(500, round(2_000 * scale))
    parts = round(200_000 * (scale if scale < 1 else math.floor(1 + math.log2(scale))))

    def date_key(day):
        return f"(year({day}) * 10000 + month({day}) * 100 + day({day}))::INTEGER"

    def companies(name, salt, count, further=""):
        prefix = name[0]
        return Table(name, f"""SELECT i::INTEGER AS {prefix}_{name[:4]}key, printf('{name.title()}#%09d', i) AS {prefix}_name,
                left(md5(i::VARCHAR), 9 + {one_to(salt, 16)}) AS {prefix}_address, rpad(nation, 9, ' ') || ({one_to(salt + 1, 10)} - 1) AS {prefix}_city,
                nation AS {prefix}_nation, {[*NATIONS]}[n // 5 + 1] AS {prefix}_region, printf('%d-%012d', n + 10, {one_to(salt + 2, 10**9)}) AS {prefix}_phone {further}
            FROM (SELECT i, {one_to(salt + 3, 25)} - 1 AS n, {sum(NATIONS.values(), [])}[n + 1] AS nation FROM range(1, {count + 1}) AS t(i))""")

    dates = f"""SELECT {date_key('d')} AS d_datekey, dayname(d) AS d_dayofweek, monthname(d) AS d_month, year(d)::INTEGER AS d_year,
            d_datekey // 100 AS d_yearmonthnum, strftime(d, '%b%Y') AS d_yearmonth, dayofyear(d)::INTEGER AS d_daynuminyear, d_daynuminyear // 7 + 1 AS d_weeknuminyear
        FROM (SELECT DATE '1992-01-01' + i::INTEGER AS d FROM range(2556) AS t(i))"""
    part = f"""SELECT i::INTEGER AS p_partkey, 'name ' || {one_to(30, 92 * 91)} AS p_name, 'MFGR#' || {one_to(31, 5)} AS p_mfgr, p_mfgr || {one_to(32, 5)} AS p_category,
        p_category || {one_to(33, 40)} AS p_brand1, 'color ' || {one_to(34, 92)} AS p_color, 'type ' || {one_to(35, 150)} AS p_type,
        {one_to(36, 50)} AS p_size, 'container ' || {one_to(37, 40)} AS p_container FROM range(1, {parts + 1}) AS t(i)"""
    # Each eight rows are split at random into two orders, so that an order has one to seven lines. Every third customer has no order.
    lines = f"""SELECT i, {one_to(1, 7, '(i // 8)')} AS split, i // 8 * 2 + (i % 8 >= split)::INTEGER AS o, {one_to(2, parts)} AS p FROM range({rows}) AS t(i)"""
    lineorder = f"""SELECT o // 8 * 32 + o % 8 + 1 AS lo_orderkey, (i % 8 + 1 - o % 2 * split)::INTEGER AS lo_linenumber,
            ({one_to(3, customers * 2 // 3, 'o')} * 3 - 1) // 2 AS lo_custkey, p AS lo_partkey, {one_to(4, suppliers)} AS lo_suppkey,
            {date_key('ordered')} AS lo_orderdate, {one_of(5, ['1-URGENT', '2-HIGH', '3-MEDIUM', '4-NOT SPECI', '5-LOW'], 'o')} AS lo_orderpriority,
            0 AS lo_shippriority, {one_to(6, 50)} AS lo_quantity, lo_quantity * price AS lo_extendedprice, {one_to(7, 40_000_000, 'o')} AS lo_ordtotalprice,
            {one_to(8, 11)} - 1 AS lo_discount, lo_extendedprice * (100 - lo_discount) // 100 AS lo_revenue, price * 6 // 10 AS lo_supplycost,
            {one_to(9, 9)} - 1 AS lo_tax, {date_key('due')} AS lo_commitdate, {one_of(10, ['AIR', 'FOB', 'MAIL', 'RAIL', 'REG AIR', 'SHIP', 'TRUCK'])} AS lo_shipmode
        FROM (SELECT *, 90000 + p // 10 % 20001 + p % 1000 * 100 AS price, DATE '1991-12-31' + {one_to(11, 2406, 'o')} AS ordered,
            ordered + 29 + {one_to(12, 61)} AS due FROM ({lines}))"""
    customer = companies("customer", 20, customers, f", 'segment ' || {one_to(24, 5)} AS c_mktsegment")
    return [Table("lineorder", lineorder), Table("dates", dates), Table("part", part), customer, companies("supplier", 25, suppliers)]


def tsbs(rows):
    """Yields the shapes of the DevOps queries of the Time Series Benchmark Suite, for 1,000 hosts that report every 10 s."""
    fields = [f"usage{index}" for index in range(10)]
    table = f"""SELECT TIMESTAMPTZ '{START}Z' + to_seconds(i // 1000 * 10) AS ts, 'host_' || i % 1000 AS hostname, 'region ' || i % 1000 % 9 AS region,
        {', '.join(f'{noise(salt, 101)} AS {name}' for salt, name in enumerate(fields))} FROM range({rows}) AS t(i)"""
    hosts = lambda count: "hostname IN (" + ", ".join(f"'host_{101 * index}'" for index in range(count)) + ")"
    hours = lambda count: f"ts >= '{START + datetime.timedelta(hours=1)}' AND ts < '{START + datetime.timedelta(hours=1 + count)}'"

    def by(keys, function, count, where):
        measures = named([f"{function}({name})" for name in fields[:count]], "m")
        return summary(f"SELECT {measures} FROM cpu WHERE {where} GROUP BY {keys}", count)

    sizes = itertools.product([1, 5], [(1, 1), (1, 12), (8, 1)])
    queries = [("single-groupby", by("date_trunc('minute', ts)", "max", count, f"{hosts(h)} AND {hours(t)}")) for count, (h, t) in sizes]
    queries += [("cpu-max-all", by("date_trunc('hour', ts)", "max", 10, f"{hosts(count)} AND {hours(8)}")) for count in (1, 8)]
    queries += [("double-groupby", by("date_trunc('hour', ts), hostname", "avg", count, hours(12))) for count in (1, 5, 10)]
    queries += [("high-cpu", f"SELECT * FROM cpu WHERE usage0 > 99 AND {hours(12)}{where}") for where in ("", f" AND {hosts(1)}")]
    queries.append(("lastpoint", "SELECT cpu.* FROM cpu JOIN (SELECT hostname AS h, max(ts) AS t FROM cpu GROUP BY 1) l ON hostname = h AND ts = t"))
    queries.append(("groupby-orderby-limit", f"SELECT date_trunc('minute', ts), max(usage0) FROM cpu WHERE {hours(24)} GROUP BY 1 ORDER BY 1 DESC LIMIT 5"))
    yield f"TSBS, {rows} rows", [Table("cpu", table, "hostname, ts")], queries


def tpch(directory):
    """Yields the tables and queries that `tests/tpch.py --write` has put in `directory`."""
    tables = [Table(file.stem, f"FROM '{file}'") for file in sorted(directory.glob("*.parquet"))]
    yield "TPC-H", tables, [(file.stem, file.read_text().strip().rstrip(";")) for file in sorted(directory.glob("*.sql"))]
