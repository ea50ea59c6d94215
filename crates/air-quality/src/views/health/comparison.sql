-- Compares each sensor with its neighbours. The result is `comparisons`, with one row per site.
--
-- Blocks of three hours keep the daily cycle, and average out the time that air needs to cross a town.
blocks AS (
  SELECT site_id::text AS member_id, (({at_s} - to_unixtime(utc)) / 3600 - 1) / 3 AS block,
    avg(uncalibrated) FILTER (WHERE parameter = 'PM2.5' AND unit = 'UG/M3') AS pm,
    avg(value) FILTER (WHERE parameter = 'PM2.5' AND unit = 'UG/M3') AS calibrated,
    avg(CASE WHEN unit = 'F' THEN (raw - 32) / 1.8 ELSE raw END) FILTER (WHERE parameter = 'TEMP') AS temperature,
    avg(raw) FILTER (WHERE parameter = 'RHUM' AND raw BETWEEN 0 AND 100) AS humidity
  FROM {checked}
  WHERE utc > {at} - INTERVAL '{COMPARISON_DAYS} days' - INTERVAL '1 hour' AND utc <= {at} - INTERVAL '1 hour'
    AND parameter IN ('PM2.5', 'TEMP', 'RHUM') AND NOT is_agency AND site_status NOT IN ('indoor', 'retired')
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
usable_blocks AS (
  SELECT *,
    pm IS NOT NULL AND pm_neighbours >= {NEIGHBOURS_MIN}
      AND coalesce(greatest(humidity, their_humidity), 0) < {FOG_HUMIDITY} AS has_pm,
    temperature IS NOT NULL AND temperature_neighbours >= {NEIGHBOURS_MIN} AS has_temperature,
    humidity IS NOT NULL AND humidity_neighbours >= {NEIGHBOURS_MIN} AS has_humidity
  FROM paired_blocks
),
-- The median of a day ignores a source that is active for some hours, such as a stove.
paired_days AS (
  SELECT site_id, block / 8 AS day, max(pm_neighbours) AS neighbours,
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
),
-- A range of 0 is a broken thermometer or hygrometer, and no evidence of a room.
evidence AS (
  SELECT *,
    CASE WHEN temperature_blocks >= {BLOCKS_MIN} AND their_temperature_range >= {TEMPERATURE_RANGE} AND temperature_range > 1e-6
      THEN temperature_range / their_temperature_range END AS temperature_swing,
    CASE WHEN humidity_blocks >= {BLOCKS_MIN} AND their_humidity_range >= {HUMIDITY_RANGE} AND humidity_range > 1e-6
      THEN humidity_range / their_humidity_range END AS humidity_swing,
    CASE WHEN their_pm_range >= {CLEAN_AIR} AND pm_blocks >= {BLOCKS_MIN} THEN correlation END AS following,
    CASE
      WHEN pm_blocks < {BLOCKS_MIN} THEN 'unknown'
      WHEN pm_range < 1e-6 AND their_low >= {CLEAN_AIR} THEN 'flat'
      -- Neighbours that differ from each other are in a plume, or faulty. Without smoke, a sensor can be unlike all of them.
      WHEN their_high > {UNLIKE_FACTOR} * greatest(their_low, {CLEAN_AIR})
        AND pm BETWEEN their_low / {UNLIKE_FACTOR} AND their_high * {UNLIKE_FACTOR} THEN 'unknown'
      WHEN their_high > {SMOKE} AND their_high > {ALIKE_FACTOR} * their_low THEN 'unknown'
      WHEN their_calibrated >= {CLEAN_AIR} AND calibrated BETWEEN their_calibrated / {ALIKE_FACTOR} AND their_calibrated * {ALIKE_FACTOR}
        THEN 'alike'
      WHEN pm > {UNLIKE_FACTOR} * greatest(their_pm, 0) + {CLEAN_AIR} AND pm > {ALIKE_FACTOR} * their_high THEN 'high'
      WHEN their_pm < {CLEAN_AIR} THEN 'unknown'
      WHEN pm < their_pm / {UNLIKE_FACTOR} AND pm < their_low / {ALIKE_FACTOR} THEN 'low'
      WHEN pm BETWEEN their_pm / {UNLIKE_FACTOR} AND their_pm * {UNLIKE_FACTOR} THEN 'alike'
      ELSE 'unknown'
    END AS level
  FROM paired_days
),
votes AS (
  SELECT *,
    CASE level WHEN 'unknown' THEN 0 WHEN 'alike' THEN -1 ELSE 1 END AS unlike_vote,
    CASE
      WHEN humidity > {INDOOR_HUMIDITY} OR coalesce(temperature_swing, humidity_swing) >= {SHELTERED_SWING} THEN -1
      WHEN coalesce(temperature_swing, humidity_swing) < {INDOOR_SWING} THEN 1
      WHEN coalesce(temperature_swing, humidity_swing) < {SHELTERED_SWING} AND (level = 'low' OR following < {FOLLOWING}) THEN 1
      ELSE 0
    END AS indoor_vote
  FROM evidence
),
scores AS (
  SELECT *, sum(unlike_vote) OVER newer AS unlike_score, sum(indoor_vote) OVER newer AS indoor_score,
    {at_s} / 3600 * 3600 - (day + 1) * 86400 AS start_s
  FROM votes WINDOW newer AS (PARTITION BY site_id ORDER BY day)
),
comparisons AS (
  SELECT site_id, max(neighbours) AS neighbours,
    max(indoor_score) >= {INDOOR_DAYS} AND count(*) FILTER (WHERE day <= {RECOVERY_DAYS} AND indoor_vote < 0) < {RECOVERY_DAYS}
      AS is_sheltered,
    first_value(start_s ORDER BY indoor_score DESC, day) AS sheltered_since_s,
    avg(temperature_range) FILTER (WHERE indoor_vote = 1 AND temperature_swing IS NOT NULL) AS temperature_range,
    avg(their_temperature_range) FILTER (WHERE indoor_vote = 1 AND temperature_swing IS NOT NULL) AS their_temperature_range,
    avg(humidity_range) FILTER (WHERE indoor_vote = 1) AS humidity_range,
    avg(their_humidity_range) FILTER (WHERE indoor_vote = 1) AS their_humidity_range,
    max(unlike_score) >= {UNLIKE_DAYS} AND count(*) FILTER (WHERE day <= {RECOVERY_DAYS} AND unlike_vote < 0) < {RECOVERY_DAYS}
      AS is_unlike,
    first_value(start_s ORDER BY unlike_score DESC, day) AS unlike_since_s,
    first_value(pm ORDER BY unlike_vote DESC, day) AS pm,
    first_value(their_pm ORDER BY unlike_vote DESC, day) AS their_pm,
    first_value(level ORDER BY unlike_vote DESC, day) = 'flat' AS is_flat,
    avg(following) FILTER (WHERE unlike_vote = 1) AS following,
    coalesce(sum(indoor_vote) FILTER (WHERE unlike_vote = 1), 0) < 0 AS has_outdoor_weather
  FROM scores GROUP BY site_id
)
