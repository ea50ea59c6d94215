-- Compares calibrated hours with their references, and returns the series whose calibration is worse than none.
--
-- Hours are joined by a key. That of a named reference is TABLE:SITE. Otherwise it is the table and a band of latitude,
-- which is 1.1 km wide, so that a sensor does not meet every monitor of a country.
WITH calibrated AS (
  SELECT site_id::text AS site_id, site_name::text AS site_name, parameter::text AS parameter, make::text AS make,
    unit::text AS unit, utc, value, baseline, latitude, longitude, reference::text AS reference,
    CASE WHEN strpos(reference::text, ':') > 0 THEN reference::text
      ELSE reference::text || ' ' || floor(latitude * 100)::bigint::text END AS place
  FROM {checked} WHERE {is_tested} AND reference IS NOT NULL AND {is_ambient}
),
offered AS (
  SELECT parameter, unit, utc, value, latitude, longitude, step IS NULL AS is_named,
    CASE WHEN step IS NULL THEN table_name || ':' || site_id
      WHEN is_agency THEN table_name || ' ' || (floor(latitude * 100)::bigint + step)::text END AS place
  FROM ({references}) AS hours CROSS JOIN (VALUES (-1), (0), (1), (NULL)) AS steps (step)
),
pairs AS (
  SELECT site_id, site_name, own.parameter, make, own.utc, own.value, baseline, reference,
    CASE
      WHEN coalesce(own.unit = other.unit, true) THEN other.value
      WHEN own.parameter IN ('OZONE', 'NO2', 'SO2', 'CO')
          AND own.unit IN ('PPB', 'PPM', 'UG/M3', 'MG/M3') AND other.unit IN ('PPB', 'PPM', 'UG/M3', 'MG/M3')
        OR own.unit IN ('UG/M3', 'MG/M3') AND other.unit IN ('UG/M3', 'MG/M3')
        OR own.unit IN ('C', 'F') AND other.unit IN ('C', 'F')
        THEN convert_unit(own.parameter, other.value, other.unit, own.unit, {US_CELSIUS})
    END AS truth
  FROM calibrated AS own
    JOIN offered AS other ON own.place = other.place AND own.parameter = other.parameter AND own.utc = other.utc
  WHERE coalesce(distance_km(own.latitude, own.longitude, other.latitude, other.longitude), 0)
    <= CASE WHEN is_named THEN {FAR_KM} ELSE {DISTANCE_KM_MAX} END
),
tests AS (
  SELECT site_id, parameter, reference, max(site_name) AS site_name, max(make) AS make, count(DISTINCT utc) AS hours,
    min(utc) AS first_utc, max(utc) AS last_utc, avg(abs(truth)) AS level,
    median(abs(value - truth)) AS error, median(abs(baseline - truth)) AS baseline_error
  FROM pairs WHERE truth IS NOT NULL GROUP BY 1, 2, 3
)
SELECT site_id, site_name, parameter, make, first_utc, last_utc,
  'In ' || hours::text || ' hours of the last {DAYS} days, ' || parameter || ' typically differed from '
    || CASE WHEN strpos(reference, ':') > 0 THEN reference ELSE 'the monitor nearby' END
    || ' by ' || round(error, 3)::text || ' with its calibration, and by ' || round(baseline_error, 3)::text
    || ' without.' AS reason
FROM tests
WHERE hours >= {HOURS_MIN} AND error > {ERROR_RATIO_MIN} * baseline_error AND error - baseline_error > {EXCESS_MIN} * level
