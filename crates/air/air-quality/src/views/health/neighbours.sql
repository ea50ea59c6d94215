-- Finds the nearest working outdoor sensors. The result is `groups`, which pairs each site with them and with itself.
--
-- Comparing all pairs would be quadratic. Sites are put into square cells of four sizes instead, and each cell offers a
-- limited number of them to the sites in and around it. Small cells serve dense networks, and large ones sparse networks.
places AS (
  SELECT site_id::text AS site_id, last_value(latitude ORDER BY utc) AS latitude, last_value(longitude ORDER BY utc) AS longitude,
    bool_and({is_public}) AS is_public
  FROM {checked}
  WHERE utc > {at} - INTERVAL '24 hours' AND utc <= {at} AND parameter IN ('PM2.5', 'TEMP')
    AND uncalibrated IS NOT NULL AND latitude IS NOT NULL AND longitude IS NOT NULL
    AND NOT is_agency AND {is_ambient}
  GROUP BY 1
),
-- A degree of latitude has 111 km. A degree of longitude has half of that at 60°, so cells are twice as wide in degrees.
cells AS (
  SELECT site_id, latitude, longitude, is_public, divisor,
    floor(latitude * 111 * divisor / {NEIGHBOUR_KM})::bigint AS north,
    floor(longitude * 55 * divisor / {NEIGHBOUR_KM})::bigint AS east
  FROM places CROSS JOIN (VALUES (1), (4), (16), (64)) AS sizes (divisor)
),
-- Reports quote the problems, so those of a public site must not depend on a private one.
offers AS (
  SELECT site_id, latitude, longitude, divisor, north + north_step AS north, east + east_step AS east
  FROM (SELECT *, row_number() OVER (PARTITION BY divisor, north, east ORDER BY site_id) AS turn FROM cells WHERE is_public) AS members
    CROSS JOIN (VALUES (-1), (0), (1)) AS north_steps (north_step)
    CROSS JOIN (VALUES (-1), (0), (1)) AS east_steps (east_step)
  WHERE turn <= {NEIGHBOURS_MAX}
),
candidates AS (
  SELECT own.site_id, other.site_id AS member_id,
    min(distance_km(own.latitude, own.longitude, other.latitude, other.longitude)) AS km
  FROM cells AS own JOIN offers AS other ON own.divisor = other.divisor AND own.north = other.north AND own.east = other.east
  WHERE own.site_id <> other.site_id GROUP BY 1, 2
),
groups AS (
  SELECT site_id, member_id, false AS is_own
  FROM (
    SELECT *, row_number() OVER (PARTITION BY site_id ORDER BY km, member_id) AS nearness
    FROM candidates WHERE km <= {NEIGHBOUR_KM}
  ) AS ranked
  WHERE nearness <= {NEIGHBOURS_MAX}
  UNION ALL SELECT site_id, site_id AS member_id, true AS is_own FROM places
)
