"""Moving sensors, for `benches/generated.py`: queries on keys that the table is not sorted by."""

import random

from workloads import START, Network, Table, log_uniform, named, one_to, summary


def unsorted(seed, rows):
    """Yields the description, the tables and the named queries of one fleet."""
    rng = random.Random(seed)
    fleet = Fleet(rng, rows)
    yield str(fleet), fleet.tables(), [*(fleet.selections(rng) | fleet.groupings(rng)).items()]


class Fleet:
    """Readings of vehicles in the order of time, and four lookup tables.

    A trip is a run of one vehicle's readings. It starts at a random road segment, and visits consecutive segments for a few readings each.
    The gateway that receives a reading is random.
    """

    def __init__(self, rng, rows):
        self.rows = rows
        self.vehicles = log_uniform(rng, 100, 2_000)
        self.has_string_ids = rng.random() < 0.5
        self.depots = self.vehicles // rng.choice([3, 8])
        self.segments = rng.randint(35_000, 45_000)
        self.gateways = log_uniform(rng, 2_000, 200_000)
        self.trip_rows = log_uniform(rng, 50, 500)
        self.segment_rows = rng.choice([1, 3, 6])
        # Sparse ids are too far apart to index an array.
        self.segment_step = rng.choice([1, 1, 1009])
        self.days = rng.choice([30, 90, 180])
        self.null_percent = rng.choice([0, 2, 20])
        self.decimals = rng.choice([1, 2, 3])
        self.integer_type = rng.choice(["INTEGER", "BIGINT"])
        # The importer recognises a series by the rows that share a time, so this can change the table's order.
        self.is_staggered = rng.random() > 0.75

    __str__ = Network.__str__
    period = Network.period

    def key(self, value):
        return f"({value})::{self.integer_type}"

    def tables(self):
        step_s = max(1, self.days * 86400 * self.vehicles // self.rows)
        vehicle = "printf('v%04d', v)" if self.has_string_ids else self.key("v")
        segment = self.key(f"s * {self.segment_step}")
        offset_s = f"v * {step_s} // {self.vehicles}" if self.is_staggered else "0"
        positions = f"""SELECT i, i % {self.vehicles} AS v, i // {self.vehicles} AS n, n // {self.trip_rows} * {self.vehicles} + v AS trip,
            ({one_to(1, self.segments, 'trip')} + n % {self.trip_rows} // {self.segment_rows}) % {self.segments} AS s FROM range({self.rows}) AS t(i)"""
        readings = f"""SELECT TIMESTAMPTZ '{START}Z' + to_seconds(n * {step_s} + {offset_s}) AS ts, {vehicle} AS vehicle_id,
            {self.key('trip')} AS trip_id, {segment} AS segment_id, {self.key(one_to(2, self.gateways))} AS gateway_id,
            (4800000 + s // 200 * 200 + {one_to(3, 200)}) / 1e5 AS lat, (1100000 + s % 200 * 200 + {one_to(4, 200)}) / 1e5 AS lon,
            {one_to(5, 900)} / 10 AS speed, round(s % 9 - 12 * ln({one_to(6, 10**9)} / 1e9), {self.decimals}) AS pm,
            CASE WHEN {one_to(7, 100)} > {self.null_percent} THEN {one_to(8, 2000)} / 10 END AS no2 FROM ({positions})"""
        return [
            Table("drives", readings, "vehicle_id, ts"),
            Table("vehicles", f"""SELECT {vehicle} AS id, {self.key(f'v * 7919 % {self.depots}')} AS depot_id,
                'model ' || {one_to(9, 6, 'v')} AS model FROM range({self.vehicles}) AS t(v)"""),
            Table("depots", f"SELECT {self.key('i')} AS id, 'depot ' || i AS depot, 'city ' || i % 7 AS city FROM range({self.depots}) AS t(i)"),
            Table("segments", f"""SELECT {segment} AS id, 'street ' || s // 20 AS street, 'district ' || {one_to(10, 40, '(s // 20)')} AS district,
                'class ' || {one_to(11, 5, 's')} AS road_class, 20 + 10 * {one_to(12, 6, 's')} AS speed_limit,
                {one_to(13, 200, 's')} = 1 AS has_school FROM range({self.segments}) AS t(s)"""),
            Table("gateways", f"SELECT {self.key('i + 1')} AS id, 'owner ' || {one_to(14, 300)} AS owner FROM range({self.gateways}) AS t(i)"),
        ]

    def selections(self, rng):
        """Returns the queries that need a small share of the rows, by name."""
        segments = [str(index * self.segment_step) for index in rng.sample(range(self.segments), rng.randint(5, 30))]
        gateway = rng.randint(1, self.gateways - 50)
        roads = "drives r JOIN segments s ON r.segment_id = s.id"
        depot = f"drives r JOIN vehicles v ON r.vehicle_id = v.id JOIN depots d ON v.depot_id = d.id WHERE depot = 'depot {rng.randrange(self.depots)}'"
        return {
            "one_segment": groups(rng, ["extract(hour FROM ts)"], f"drives WHERE segment_id = {segments[0]}"),
            "segment_list": groups(rng, ["segment_id"], f"drives WHERE segment_id IN ({', '.join(segments)})"),
            "one_trip": f"SELECT lat, lon, pm FROM drives WHERE trip_id = {rng.randrange(self.rows // self.trip_rows)} ORDER BY ts",
            "one_gateway": f"SELECT vehicle_id, segment_id, pm FROM drives WHERE gateway_id = {gateway}",
            "gateway_range": groups(rng, [], f"drives WHERE gateway_id BETWEEN {gateway} AND {gateway + 50}"),
            "bounding_box": groups(rng, [], f"drives WHERE lat BETWEEN 48.1 AND 48.1{rng.randint(1, 5)} AND lon BETWEEN 11.2 AND 11.2{rng.randint(1, 5)}"),
            "street_lookup": groups(rng, ["s.id"], f"{roads} WHERE street = 'street {rng.randrange(self.segments // 20)}'"),
            "district_lookup": groups(rng, ["road_class"], f"{roads} WHERE district = 'district {rng.randint(1, 40)}'"),
            "school_subquery": groups(rng, ["extract(hour FROM ts)"], "drives WHERE segment_id IN (SELECT id FROM segments WHERE has_school)"),
            "owner_lookup": groups(rng, ["g.id"], f"drives r JOIN gateways g ON r.gateway_id = g.id WHERE owner = 'owner {rng.randint(1, 300)}'"),
            "two_joins": summary(groups(rng, ["v.id", "date_trunc('day', ts)"], depot), 2),
            "two_joins_week": groups(rng, ["model"], f"{depot} AND {self.period(rng, 7)}"),
        }

    def groupings(self, rng):
        """Returns the queries that read all rows, by name."""
        cells = rng.choice([100, 200, 500])
        daily = "SELECT segment_id, date_trunc('day', ts) AS t, avg(pm) AS mean FROM drives GROUP BY 1, 2"
        trips = "SELECT trip_id, max(pm) AS peak, count(*) AS n FROM drives GROUP BY 1"
        return {
            "with_days": f"""WITH d AS ({daily}) SELECT count(*), avg(abs(b.mean - a.mean))
                FROM d a JOIN d b ON a.segment_id = b.segment_id AND b.t = a.t + INTERVAL '1 day'""",
            "with_trips": f"WITH d AS ({trips}) SELECT sum(a.n), max(b.peak - a.peak) FROM d a JOIN d b ON b.trip_id = a.trip_id + {self.vehicles}",
            "computed_grid": summary(groups(rng, [f"floor(lat * {cells})", f"floor(lon * {cells})"], "drives"), 2),
            "computed_bands": groups(rng, [f"floor(speed / {rng.choice([5, 10])})", f"gateway_id % {rng.randint(5, 50)}"], "drives"),
            "distinct_days": summary("SELECT segment_id, count(DISTINCT CAST(ts AS DATE)) AS m0 FROM drives GROUP BY 1", 1),
            "distinct_vehicles": summary("SELECT segment_id, count(DISTINCT vehicle_id) AS m0 FROM drives GROUP BY 1", 1),
            "worst_segments": "SELECT segment_id, max(pm) AS peak, avg(no2) FROM drives GROUP BY 1 ORDER BY peak DESC, segment_id LIMIT 20",
            "speeding": groups(rng, ["district"], "drives r JOIN segments s ON r.segment_id = s.id WHERE speed > speed_limit"),
        }


def groups(rng, keys, source):
    """Returns a query of two random measures by `keys`."""
    measures = named(rng.sample(["count(*)", "avg(pm)", "max(pm)", "avg(no2)", "avg(speed)"], 2), "m")
    if not keys:
        return f"SELECT {measures} FROM {source}"
    return f"SELECT {named(keys, 'k')}, {measures} FROM {source} GROUP BY {', '.join(keys)}"
