-- Summarizes each sensor's own hours. The result is `series`, with one row per site, pollutant and unit.
--
-- `age` is 0 for the newest hour that has ended, and `day` is 0 for the newest 24 such hours.
hours AS (
  SELECT site_id, parameter, unit, is_agency, status, raw, readings, flagged, expected, channel_a, channel_b,
    to_unixtime(utc) AS start_s, ({at_s} - to_unixtime(utc)) / 3600 - 1 AS age,
    status IN ('ok', 'extrapolated', 'no humidity') AS is_sound,
    CASE
      WHEN {at_s} - to_unixtime(utc) < 3600 OR raw IS NULL THEN NULL
      WHEN status IN ('channels disagree', 'channel missing') THEN 'channels disagree'
      -- One channel that is stuck or out of range beside a working one has failed.
      WHEN status IN ('stuck', 'out of range') THEN
        CASE WHEN abs(channel_a - channel_b) > greatest({CLEAN_AIR}, abs(channel_a + channel_b) / 2)
          THEN 'channels disagree' ELSE status::text END
    END AS fault
  FROM {checked}
  WHERE utc > {at} - INTERVAL '{SERIES_DAYS} days' AND utc <= {at} AND parameter IN ({pollutants})
),
days AS (
  SELECT site_id, parameter, unit, greatest(age, 0) / 24 AS day, bool_or(is_agency) AS is_agency,
    min(start_s) FILTER (WHERE raw IS NOT NULL OR flagged > 0) AS first_s,
    max(start_s) FILTER (WHERE raw IS NOT NULL OR flagged > 0) AS last_s,
    count(*) FILTER (WHERE raw IS NOT NULL OR flagged > 0) AS reported,
    max(expected) AS expected,
    avg(readings + flagged) FILTER (WHERE age >= 0 AND readings + flagged > 0) AS hourly_readings,
    count(*) FILTER (WHERE age >= 0 AND readings + flagged > 0 AND status NOT IN ('incomplete', 'no humidity')) AS complete,
    count(*) FILTER (WHERE status = 'no humidity') AS without_humidity,
    count(fault) AS faulty,
    count(fault) FILTER (WHERE age < {ONSET_HOURS}) AS newly_faulty,
    count(*) FILTER (WHERE fault = 'stuck' AND age < {ONSET_HOURS}) AS newly_stuck,
    count(*) FILTER (WHERE fault = 'stuck') AS stuck,
    count(*) FILTER (WHERE fault = 'out of range') AS out_of_range,
    count(*) FILTER (WHERE fault = 'channels disagree') AS disagreeing,
    min(start_s) FILTER (WHERE fault IS NOT NULL) AS first_fault_s,
    avg(raw) FILTER (WHERE fault IS NOT NULL) AS faulty_raw,
    avg(channel_a) FILTER (WHERE fault = 'channels disagree') AS faulty_a,
    avg(channel_b) FILTER (WHERE fault = 'channels disagree') AS faulty_b,
    avg(channel_a) FILTER (WHERE is_sound AND channel_b IS NOT NULL) AS a,
    avg(channel_b) FILTER (WHERE is_sound AND channel_a IS NOT NULL) AS b
  FROM hours GROUP BY 1, 2, 3, 4
),
gaps AS (
  SELECT *, CASE WHEN a + b >= 2 * {CLEAN_AIR} THEN 2 * (a - b) / (a + b) END AS gap FROM days
),
histories AS (
  SELECT *,
    avg(CASE WHEN day >= {DRIFT_BASELINE_DAY} THEN gap END) OVER whole AS former_gap,
    min(CASE WHEN day > 0 AND faulty = 0 THEN day ELSE {SERIES_DAYS} END) OVER whole AS sound_day
  FROM gaps WINDOW whole AS (PARTITION BY site_id, parameter, unit)
),
drift_votes AS (
  SELECT *,
    CASE
      WHEN gap IS NULL THEN 0
      WHEN abs(gap) >= {DRIFT_GAP} OR abs(gap) >= {GROWN_GAP} AND abs(gap - former_gap) >= {GAP_GROWTH} THEN
        CASE WHEN abs(a - b) >= {DRIFT_DIFFERENCE} THEN 1 ELSE 0 END
      ELSE -1
    END AS vote
  FROM histories
),
drift_scores AS (
  SELECT *, sum(vote) OVER (PARTITION BY site_id, parameter, unit ORDER BY day) AS score FROM drift_votes
),
totals AS (
  SELECT site_id::text AS site_id, parameter::text AS parameter, replace(unit::text, 'UG/M3', 'µg/m³') AS unit,
    bool_or(is_agency) AS is_agency, min(first_s) AS first_s, max(last_s) AS last_s,
    ({at_s} - min(first_s)) / 3600 AS observed,
    percentile_disc(0.9) WITHIN GROUP (ORDER BY expected) AS expected,
    max(hourly_readings) FILTER (WHERE day < 2) AS hourly_readings,
    -- The hours from one reading to the next, on the best day.
    CASE WHEN max(expected) > 1 THEN 1
      ELSE greatest(1, coalesce(min((last_s - first_s) / 3600 / nullif(reported - 1, 0)), 24)) END AS step,
    sum(CASE WHEN day < 1 THEN complete ELSE 0 END) AS complete_day,
    sum(CASE WHEN day < 2 THEN complete ELSE 0 END) AS complete_two_days,
    sum(CASE WHEN day < 7 THEN complete ELSE 0 END) AS complete_week,
    max(last_s) FILTER (WHERE day > 0 AND complete > 24 - {BAD_DAY_HOURS} / 2) + 3600 AS incomplete_since_s,
    sum(CASE WHEN day < 7 THEN faulty ELSE 0 END) AS faulty_week,
    min(first_fault_s) FILTER (WHERE day < sound_day) AS faulty_since_s,
    max(without_humidity) FILTER (WHERE day = 0) AS without_humidity,
    max(faulty) FILTER (WHERE day = 0) AS faulty, max(newly_faulty) AS newly_faulty, max(newly_stuck) AS newly_stuck,
    max(stuck) FILTER (WHERE day = 0) AS stuck,
    max(out_of_range) FILTER (WHERE day = 0) AS out_of_range,
    max(disagreeing) FILTER (WHERE day = 0) AS disagreeing,
    max(faulty_raw) FILTER (WHERE day = 0) AS faulty_raw,
    max(CASE WHEN faulty > 0 THEN faulty_a ELSE a END) FILTER (WHERE day = 0) AS today_a,
    max(CASE WHEN faulty > 0 THEN faulty_b ELSE b END) FILTER (WHERE day = 0) AS today_b,
    max(score) >= {DRIFT_DAYS} AND count(*) FILTER (WHERE day <= {RECOVERY_DAYS} AND vote < 0) < {RECOVERY_DAYS} AS is_drifting,
    first_value(first_s ORDER BY score DESC, day) AS drift_since_s,
    first_value(a ORDER BY vote DESC, day) AS drift_a,
    first_value(b ORDER BY vote DESC, day) AS drift_b
  FROM drift_scores WHERE reported > 0 GROUP BY 1, 2, 3
),
series AS (
  SELECT *,
    greatest(0, least(observed, 24) - step * complete_day) AS lost_day,
    greatest(0, least(observed, 48) - step * complete_two_days) AS lost_two_days,
    greatest(0, least(observed, 168) - step * complete_week) AS lost_week,
    max(last_s) OVER (PARTITION BY site_id) AS site_last_s,
    row_number() OVER (PARTITION BY site_id ORDER BY parameter <> 'PM2.5', parameter, unit) AS preference
  FROM totals
)
