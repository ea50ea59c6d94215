-- Compares each sensor with its neighbours. The result is `compared_days`, whose columns `health::ComparedDay` describes.
--
-- Blocks of three hours keep the daily cycle, and average out the time that air needs to cross a town.
blocks AS (
  SELECT site_id::text AS member_id, (({at_s} - to_unixtime(utc)) / 3600 - 1) / 3 AS block,
    avg(uncalibrated) FILTER (WHERE parameter = 'PM2.5' AND unit = 'UG/M3') AS pm,
    avg(value) FILTER (WHERE parameter = 'PM2.5' AND unit = 'UG/M3') AS calibrated,
    avg(CASE WHEN unit = 'F' THEN convert_unit(parameter, uncalibrated, 'F', 'C') ELSE uncalibrated END)
      FILTER (WHERE parameter = 'TEMP') AS temperature,
    avg(raw) FILTER (WHERE parameter = 'RHUM' AND raw BETWEEN 0 AND 100) AS humidity
  FROM {checked}
  WHERE utc > {at} - INTERVAL '{COMPARISON_DAYS} days' - INTERVAL '1 hour' AND utc <= {at} - INTERVAL '1 hour'
    AND parameter IN ('PM2.5', 'TEMP', 'RHUM') AND NOT is_agency AND {is_ambient}
  GROUP BY 1, 2
),
paired_blocks AS (
  SELECT site_id, block,
    max(pm) FILTER (WHERE is_own) AS pm,
    max(calibrated) FILTER (WHERE is_own) AS calibrated,
    max(temperature) FILTER (WHERE is_own) AS temperature,
    max(humidity) FILTER (WHERE is_own) AS humidity,
    count(pm) FILTER (WHERE NOT is_own) AS pm_neighbours,
    count(temperature) FILTER (WHERE NOT is_own) AS temperature_neighbours,
    count(humidity) FILTER (WHERE NOT is_own) AS humidity_neighbours,
    median(CASE WHEN NOT is_own THEN pm END) AS their_pm,
    percentile_cont(0.25) WITHIN GROUP (ORDER BY CASE WHEN NOT is_own THEN pm END) AS their_low,
    percentile_cont(0.75) WITHIN GROUP (ORDER BY CASE WHEN NOT is_own THEN pm END) AS their_high,
    median(CASE WHEN NOT is_own THEN calibrated END) AS their_calibrated,
    median(CASE WHEN NOT is_own THEN temperature END) AS their_temperature,
    median(CASE WHEN NOT is_own THEN humidity END) AS their_humidity
  FROM groups JOIN blocks USING (member_id) GROUP BY site_id, block
),
-- Hygrometers stick at 99.9 %, so fog is judged by those of the neighbours if they have any.
usable_blocks AS (
  SELECT *,
    pm IS NOT NULL AND pm_neighbours >= {NEIGHBOURS_MIN}
      AND coalesce(their_humidity, humidity, 0) < {FOG_HUMIDITY} AS has_pm,
    temperature IS NOT NULL AND temperature_neighbours >= {NEIGHBOURS_MIN} AS has_temperature,
    humidity IS NOT NULL AND humidity_neighbours >= {NEIGHBOURS_MIN} AS has_humidity
  FROM paired_blocks
),
-- The median of a day ignores a source that is active for some hours, such as a stove.
compared_days AS (
  SELECT site_id, block / 8 AS age, max(pm_neighbours) AS neighbours,
    count(*) FILTER (WHERE has_pm) AS pm_blocks,
    median(CASE WHEN has_pm THEN pm END) AS pm,
    median(CASE WHEN has_pm THEN their_pm END) AS their_pm,
    median(CASE WHEN has_pm THEN their_low END) AS their_low,
    median(CASE WHEN has_pm THEN their_high END) AS their_high,
    median(CASE WHEN has_pm THEN calibrated END) AS calibrated,
    median(CASE WHEN has_pm THEN their_calibrated END) AS their_calibrated,
    max(pm) - min(pm) AS pm_range,
    max(their_pm) FILTER (WHERE has_pm) - min(their_pm) FILTER (WHERE has_pm) AS their_pm_range,
    corr(pm, CASE WHEN has_pm THEN their_pm END) AS correlation,
    count(*) FILTER (WHERE has_temperature) AS temperature_blocks,
    max(temperature) - min(temperature) AS temperature_range,
    max(their_temperature) FILTER (WHERE has_temperature) - min(their_temperature) FILTER (WHERE has_temperature)
      AS their_temperature_range,
    count(*) FILTER (WHERE has_humidity) AS humidity_blocks,
    max(humidity) - min(humidity) AS humidity_range,
    max(their_humidity) FILTER (WHERE has_humidity) - min(their_humidity) FILTER (WHERE has_humidity) AS their_humidity_range,
    avg(humidity) AS humidity
  FROM usable_blocks GROUP BY 1, 2
)
