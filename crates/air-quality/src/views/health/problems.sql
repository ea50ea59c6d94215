-- Names and explains the problems. The first that applies to a series wins, because it explains the later ones.
network AS (
  SELECT site_id::text AS site_id,
    last_value(site_name::text ORDER BY last_utc) AS site_name,
    last_value(site_status::text ORDER BY last_utc) AS site_status,
    to_unixtime(min(first_utc)) AS began_s,
    to_unixtime(max(coalesce(last_seen, first_utc))) AS seen_s,
    bool_or(parameters::text ~ {pollutant_pattern}) AS has_pollutant,
    -- The mean time between two readings of a parameter.
    coalesce(min((to_unixtime(last_utc) - to_unixtime(first_utc)) * (regexp_count(parameters::text, ',') + 1)
      / nullif(readings + flagged, 0)), 0) AS interval_s
  FROM {sites} GROUP BY 1
),
-- A table without any reading in the days that are read is an archive, so its sensors are not expected to report.
active AS (
  SELECT * FROM (SELECT *, max(seen_s) OVER () AS table_seen_s FROM network) AS sites
  WHERE table_seen_s > {at_s} - {SERIES_DAYS} * 86400
),
facts AS (
  SELECT *,
    CASE
      WHEN seen_s <= {at_s} THEN seen_s
      -- The site has later readings, so only its hours tell when it last reported. Daily readings have no hours.
      WHEN site_last_s IS NOT NULL THEN site_last_s + 3600
      WHEN has_pollutant AND interval_s <= 3600 THEN greatest(began_s, {at_s} - {SERIES_DAYS} * 86400)
    END AS reported_s,
    greatest({SILENT_HOURS} * 3600, {SILENT_INTERVALS} * coalesce(step * 3600 * sign(step - 1)::bigint, interval_s)) AS silence_s,
    CASE
      WHEN newly_stuck > 0 AND stuck >= disagreeing THEN 'stuck'
      WHEN newly_faulty >= {ONSET_HOURS} OR faulty >= {BAD_DAY_HOURS} OR faulty > 0 AND faulty_week >= {FAULTY_WEEK_HOURS} THEN
        CASE greatest(disagreeing, out_of_range, stuck)
          WHEN disagreeing THEN 'channels disagree' WHEN out_of_range THEN 'out of range' ELSE 'stuck' END
      WHEN greatest(today_a, today_b) >= {CLEAN_AIR} AND least(today_a, today_b) < {DEAD_SHARE} * greatest(today_a, today_b)
        THEN 'channels disagree'
      WHEN lost_day >= 2 * {BAD_DAY_HOURS} OR least(lost_day, lost_two_days - lost_day) > {BAD_DAY_HOURS}
        OR lost_two_days >= {BAD_DAY_HOURS} AND lost_week >= {LOST_WEEK_HOURS} THEN 'incomplete'
      -- An interval that is inferred grows with the losses, and hides most of them. A new but steady interval loses no hours.
      WHEN lost_two_days > 1 AND hourly_readings < {READINGS_SHARE} * expected THEN 'thinned'
      WHEN is_drifting THEN 'channels drift'
      WHEN preference > 1 OR site_status = 'indoor' THEN NULL
      WHEN is_sheltered THEN 'sheltered'
      WHEN is_unlike AND is_flat THEN 'flat'
      WHEN is_unlike AND pm < their_pm AND following < {FOLLOWING} AND NOT has_outdoor_weather THEN 'filtered'
      WHEN is_unlike THEN 'unlike neighbours'
    END AS symptom
  FROM active LEFT JOIN series USING (site_id) LEFT JOIN comparisons USING (site_id)
  WHERE site_status <> 'retired' AND began_s <= {at_s}
),
findings AS (
  SELECT *,
    CASE
      WHEN {at_s} - reported_s > silence_s THEN 'silent site'
      WHEN is_agency THEN NULL
      WHEN reported_s - last_s > silence_s THEN 'silent'
      ELSE symptom
    END AS finding
  FROM facts
),
problems AS (
  SELECT site_id, site_name,
    CASE WHEN finding NOT IN ('silent site', 'sheltered', 'filtered') THEN parameter END AS parameter,
    CASE finding
      WHEN 'silent site' THEN 'silent' WHEN 'thinned' THEN 'incomplete' WHEN 'flat' THEN 'stuck'
      WHEN 'sheltered' THEN 'probably indoors' WHEN 'filtered' THEN 'probably indoors'
      ELSE finding
    END AS problem,
    CASE finding
      WHEN 'silent site' THEN concat('No reading has arrived for ',
        CASE WHEN {at_s} - reported_s < 72 * 3600 THEN concat(({at_s} - reported_s) / 3600, ' hours.')
          ELSE concat('at least ', ({at_s} - reported_s) / 86400, ' days.') END)
      WHEN 'silent' THEN concat('The sensor reports, but has sent no ', parameter, ' for ', (reported_s - last_s) / 3600, ' hours.')
      WHEN 'stuck' THEN concat(parameter, ' was stuck at ', round(faulty_raw, 1), ' ', unit, ' in ', stuck, ' of the last 24 hours.')
      WHEN 'out of range' THEN concat(parameter, ' was out of range or an error value in ', out_of_range,
        ' of the last 24 hours, with a mean of ', round(faulty_raw, 1), ' ', unit, '.')
      WHEN 'channels disagree' THEN concat('For ', parameter, ' in ', unit,
        ', channel A read ', coalesce(round(today_a, 1)::text, 'nothing'),
        ' and channel B ', coalesce(round(today_b, 1)::text, 'nothing'), '; ', faulty, ' of the last 24 hours were removed.')
      WHEN 'incomplete' THEN concat(parameter,
        CASE WHEN 2 * without_humidity > lost_day THEN ' lacked the humidity for its calibration in ' ELSE ' had too few readings in ' END,
        lost_day, ' of the last ', least(observed, 24), ' hours',
        CASE WHEN observed > 24 THEN concat(', and in ', lost_week, ' of the last ', least(observed, 168)) END, '.')
      WHEN 'thinned' THEN concat(parameter, ' has ', round(hourly_readings, 1), ' readings an hour instead of ', expected, '.')
      WHEN 'channels drift' THEN concat('The channels of ', parameter, ' are ', round(200 * abs(drift_a - drift_b) / (drift_a + drift_b))::bigint,
        ' % apart: over a day, A read ', round(drift_a, 1), ' and B ', round(drift_b, 1), ' ', unit, '.')
      WHEN 'sheltered' THEN
        CASE WHEN temperature_range IS NOT NULL
          THEN concat('The temperature varies by ', round(temperature_range, 1), ' °C a day, and by ',
            round(their_temperature_range, 1), ' °C at the neighbours.')
          ELSE concat('The humidity varies by ', round(humidity_range, 1), ' points a day, and by ',
            round(their_humidity_range, 1), ' at the neighbours.') END
      WHEN 'flat' THEN concat('PM2.5 stays at ', round(pm, 1), ' µg/m³, while the neighbours read ', round(their_pm, 1), '.')
      WHEN 'filtered' THEN concat('PM2.5 is ', round(pm, 1), ' µg/m³ where the neighbours read ', round(their_pm, 1),
        ', and does not follow their changes (correlation ', round(following, 2), ').')
      ELSE concat('PM2.5 has differed from ', neighbours, ' neighbours for ', ({at_s} - unlike_since_s) / 86400,
        ' days: over a day, it read ', round(pm, 1), ' µg/m³ and they read ', round(their_pm, 1), '.')
    END AS reason,
    CASE
      WHEN finding = 'silent site' THEN reported_s
      WHEN finding = 'silent' THEN last_s + 3600
      WHEN finding IN ('incomplete', 'thinned') THEN coalesce(incomplete_since_s, first_s)
      WHEN finding = 'channels drift' THEN drift_since_s
      WHEN finding = 'sheltered' THEN sheltered_since_s
      WHEN finding IN ('flat', 'filtered', 'unlike neighbours') THEN unlike_since_s
      ELSE coalesce(faulty_since_s, drift_since_s)
    END AS since_s,
    finding IN ('silent site', 'silent', 'incomplete', 'thinned')
      OR finding IN ('stuck', 'out of range', 'channels disagree') AND faulty > 0 AS removes_values,
    preference
  FROM findings WHERE finding IS NOT NULL
),
-- All sizes of particles come from one instrument, so they have one fault.
instruments AS (
  SELECT *, row_number() OVER (
    PARTITION BY site_id, CASE WHEN parameter LIKE 'PM%' THEN 'PM' ELSE parameter END ORDER BY removes_values DESC, preference
  ) AS severity
  FROM problems
)
SELECT DISTINCT ON (site_id, problem) site_id, site_name, parameter, problem, reason,
  to_timestamp_seconds(since_s) AS since_utc, removes_values
FROM instruments WHERE severity = 1 ORDER BY site_id, problem, preference
