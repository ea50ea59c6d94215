"""Page views of many sites, for `benches/generated.py`: a wide table with 64-bit ids and long, skewed strings.

The statements are of the kinds in ClickBench. Both they and the data are our own. Each order has enough keys to be unambiguous.
"""

import datetime
import random

from workloads import START, Table, log_uniform, one_to

WORDS = "air smoke map wind fire river tram city news rain school price sale bike mask filter sensor park night road".split()


def clicks(seed, rows):
    """Yields the description, the table and the named queries of one month of views."""
    rng = random.Random(seed)
    log = ViewLog(rng, rows)
    queries = log.totals(rng) | log.distinct_counts() | log.groupings() | log.searches(rng) | log.reports(rng)
    yield ", ".join(f"{name}={value}" for name, value in vars(log).items()), [log.table()], [*queries.items()]


class ViewLog:
    """Views in the order of time. A visit is a few nearby views of one user. The popularity of most things follows Zipf's law."""

    def __init__(self, rng, rows):
        self.rows = rows
        self.salt = rng.randrange(2**20)
        self.users = rows // rng.randint(4, 8)
        self.sites = log_uniform(rng, 2_000, 8_000)
        self.pages = rows * rng.choice([1, 4, 16])
        self.phrases = rows // rng.choice([1, 2, 4])
        self.regions = log_uniform(rng, 1_000, 9_000)
        self.search_percent = rng.randint(8, 20)

    def uniform(self, salt, count, row="i"):
        return one_to(salt, count, f"({row} + {self.salt})")

    def skewed(self, salt, count, row="i"):
        """Returns an expression for an integer from 1 to `count`, whose probability is inversely proportional to it."""
        return f"floor(pow({count + 1}, ({self.uniform(salt, 10**9, row)} - 1) / 1e9))::BIGINT"

    def words(self, salt, number, count):
        return " || ' ' || ".join(f"{WORDS}[{self.uniform(salt + index, len(WORDS), number)}]" for index in range(count))

    def identifier(self, salt, number):
        return f"(hash({number} * 64 + {salt + self.salt}) >> 1)::BIGINT"

    def address(self, page):
        site = self.skewed(30, self.sites, page)
        path = f"replace({self.words(31, page, 3)}, ' ', '/')"
        return f"""'http' || repeat('s', {page} % 2) || '://' || repeat('www.', ({page} % 3 = 0)::INTEGER) || 'site' || {site} || '.example/' || {path}
            || '?id=' || {page} || '&ref=' || left(repeat(md5({page}::VARCHAR), 3), {self.skewed(34, 96, page)})"""

    def table(self):
        visit = f"(i // 512 * 128 + {self.uniform(1, 128)})"
        numbers = f"""SELECT i, {self.uniform(2, self.users, visit)} AS u, {self.skewed(3, self.pages)} AS p, {self.skewed(4, self.pages)} AS r,
            {self.skewed(5, self.phrases)} AS q, {self.uniform(6, 100)} <= {self.search_percent} AS is_search FROM range({self.rows}) AS t(i)"""
        flags = [f"({self.uniform(40 + index, 100)} <= {percent})::SMALLINT AS {name}" for index, (name, percent) in enumerate(
            {"is_reload": 7, "is_link": 10, "is_download": 1, "is_bounce": 30, "is_bot": 3, "has_cookies": 95, "has_scripts": 97}.items())]
        timings = [f"{self.skewed(50 + index, 30_000)}::INTEGER AS {name}_ms" for index, name in enumerate(["dns", "connect", "response", "render"])]
        small = lambda salt, count, name: f"{self.skewed(salt, count, 'u')}::SMALLINT AS {name}"
        return Table("views", f"""SELECT TIMESTAMPTZ '{START}Z' + to_seconds(i * 2592000 // {self.rows}) AS ts, {self.identifier(7, 'i')} AS view_id,
            {self.identifier(8, 'u')} AS user_id, {self.skewed(30, self.sites, 'p')}::INTEGER AS site_id,
            (hash(u * 64 + 9, i // 4000000) % 4294967296 - 2147483648::BIGINT)::INTEGER AS client_ip, {self.skewed(10, self.regions, 'u')}::INTEGER AS region_id,
            {self.address('p')} AS url, {self.identifier(11, 'p')} AS url_hash,
            CASE WHEN r % 5 = 0 THEN '' ELSE {self.address('r')} END AS referrer, {self.identifier(11, 'r')} AS referrer_hash,
            {self.words(12, '(p // 2)', 6)} || ' | part ' || p // 2 AS title,
            CASE WHEN is_search THEN {self.words(18, 'q', 3)} || ' ' || q ELSE '' END AS phrase,
            (CASE WHEN is_search THEN {self.skewed(21, 90)} ELSE 0 END)::SMALLINT AS engine_id,
            (CASE WHEN {self.uniform(22, 100)} = 1 THEN {self.skewed(23, 20)} ELSE 0 END)::SMALLINT AS campaign_id,
            CASE WHEN u % 16 = 0 THEN 'model ' || {self.skewed(24, 160, 'u')} ELSE '' END AS phone_model, {small(25, 40, 'phone_maker')},
            (640 + 64 * {self.uniform(26, 30, 'u')})::SMALLINT AS screen_width, (480 + 40 * {self.uniform(27, 20, 'u')})::SMALLINT AS screen_height,
            (screen_width - {self.skewed(28, 300, 'u')})::SMALLINT AS window_width, (screen_height - {self.skewed(29, 200, 'u')})::SMALLINT AS window_height,
            {small(35, 60, 'browser_id')}, {small(36, 30, 'system_id')}, {small(37, 24, 'zone_id')}, ({self.uniform(38, 10)} - 2)::SMALLINT AS source_id,
            'l' || {self.skewed(39, 50, 'u')} AS language, 'c' || region_id % 180 AS country, {self.uniform(54, 70, 'u')}::SMALLINT AS age,
            {self.skewed(55, 500)}::SMALLINT AS history_length, {self.skewed(56, 10**6)}::INTEGER AS body_bytes,
            {', '.join(flags + timings)} FROM ({numbers})""", "site_id, ts")

    def totals(self, rng):
        user = f"(SELECT user_id FROM views WHERE ts = '{START}Z' ORDER BY view_id LIMIT 1)"
        sums = ", ".join(f"sum(screen_width + {step})" for step in range(rng.randint(30, 90)))
        return {
            "total rows": "SELECT count(*) FROM views",
            "total filtered": "SELECT count(*) FROM views WHERE campaign_id <> 0",
            "total measures": "SELECT sum(campaign_id), count(*), avg(screen_width) FROM views",
            "total of ids": "SELECT avg(user_id::DOUBLE PRECISION) FROM views",
            "total period": "SELECT min(ts), max(ts) FROM views",
            "total of many sums": f"SELECT {sums} FROM views",
            "total of one user": f"SELECT count(*) FROM views WHERE user_id = {user}",
        }

    def distinct_counts(self):
        users = "count(DISTINCT user_id) AS n"
        return {
            "distinct users": f"SELECT {users} FROM views",
            "distinct phrases": "SELECT count(DISTINCT phrase) FROM views",
            "distinct users by region": top(["region_id"], users),
            "distinct users among measures": top(["region_id"], f"sum(campaign_id) AS s, avg(screen_width) AS w, count(*) AS c, {users}"),
            "distinct users by model": top(["phone_maker", "phone_model"], users, "phone_model <> ''"),
            "distinct users by phrase": top(["phrase"], users, "phrase <> ''"),
            "distinct pairs": "SELECT count(*) FROM (SELECT DISTINCT user_id, site_id FROM views) pairs",
        }

    def groupings(self):
        count = "count(*) AS n"
        measures = f"sum(is_reload) AS s, avg(screen_width) AS w, {count}"
        host = r"regexp_replace(referrer, '^https?://(?:www\.)?([^/]+)/.*$', '\1')"
        common = f"HAVING count(*) > {self.rows // 1000} ORDER BY l DESC, 1 LIMIT 25"
        return {
            "group campaigns": top(["campaign_id"], count, "campaign_id <> 0"),
            "group phrases": top(["phrase"], count, "phrase <> ''"),
            "group engines and phrases": top(["engine_id", "phrase"], count, "phrase <> ''"),
            "group users": top(["user_id"], count),
            "group users and phrases": top(["user_id", "phrase"], count),
            "group users and minutes": top(["user_id", "extract(minute FROM ts)::INTEGER", "phrase"], count),
            "group engines and clients": top(["engine_id", "client_ip"], measures, "phrase <> ''"),
            "group searches": top(["view_id", "client_ip"], measures, "phrase <> ''"),
            "group unique keys": top(["view_id", "client_ip"], measures),
            "group addresses": top(["url"], count),
            "group dependent keys": top(["client_ip", "client_ip::BIGINT - 1", "client_ip::BIGINT - 2"], count),
            "group lengths": f"SELECT site_id, avg(length(url)) AS l, {count} FROM views WHERE url <> '' GROUP BY 1 {common}",
            "group hosts": f"SELECT {host} AS k, avg(length(referrer)) AS l, {count}, min(referrer) FROM views WHERE referrer <> '' GROUP BY 1 {common}",
        }

    def searches(self, rng):
        first, second, third = rng.sample(WORDS, 3)
        has_words = f"url LIKE '%/{first}/{second}%'"
        has_title = f"title LIKE '%{second} {third}%' AND url NOT LIKE '%/{first}/%' AND phrase <> ''"
        return {
            "search addresses": f"SELECT count(*) FROM views WHERE {has_words}",
            "search phrases": top(["phrase"], "min(url) AS u, count(*) AS n", f"{has_words} AND phrase <> ''"),
            "search titles": top(["phrase"], "min(url) AS u, min(title) AS t, count(DISTINCT user_id) AS d, count(*) AS n", has_title),
            "search rows": f"SELECT * FROM views WHERE {has_words} ORDER BY ts, view_id LIMIT 10",
            "sort by time": "SELECT phrase FROM views WHERE phrase <> '' ORDER BY ts, phrase LIMIT 10",
            "sort by phrase": "SELECT phrase FROM views WHERE phrase <> '' ORDER BY phrase LIMIT 10",
            "sort a later page": f"SELECT title, view_id FROM views ORDER BY title DESC, view_id LIMIT 10 OFFSET {rng.randint(1, 20) * 1000}",
        }

    def reports(self, rng):
        """Returns the statements of one large site's dashboard."""
        start = START + datetime.timedelta(days=rng.randint(0, 10))
        site = f"site_id = {rng.randint(1, 4)} AND ts >= '{start}Z' AND is_reload = 0"
        count = "count(*) AS n"
        source = "CASE WHEN engine_id = 0 AND campaign_id = 0 THEN referrer ELSE '' END"
        return {
            "report addresses": top(["url"], count, f"{site} AND is_bot = 0 AND url <> ''"),
            "report titles": top(["title"], count, f"{site} AND is_bot = 0"),
            "report links": top(["url"], count, f"{site} AND is_link <> 0 AND is_download = 0") + " OFFSET 1000",
            "report sources": top(["source_id", "engine_id", "campaign_id", source, "url"], count, site) + " OFFSET 1000",
            "report windows": top(["window_width", "window_height"], count, f"{site} AND source_id IN (-1, 6)") + " OFFSET 1000",
            "report minutes": top(["date_trunc('minute', ts)"], count, f"{site} AND ts < '{start + datetime.timedelta(days=2)}Z'"),
        }


def top(keys, measures, condition="true"):
    """Returns a query for the ten groups with the greatest `n`, which must be one of `measures`."""
    positions = ", ".join(str(index + 1) for index in range(len(keys)))
    return f"SELECT {', '.join(keys)}, {measures} FROM views WHERE {condition} GROUP BY {positions} ORDER BY n DESC, {positions} LIMIT 10"
