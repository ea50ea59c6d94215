-- Summarizes each sensor's own hours. The result is `days`, whose columns `health::Day` describes.
--
-- `hours_ago` is 0 for the newest hour that has ended.
hours AS (
  SELECT site_id, parameter, unit, is_agency, status, raw, readings, flagged, expected, channel_a, channel_b,
    to_unixtime(utc) AS start_s, ({at_s} - to_unixtime(utc)) / 3600 - 1 AS hours_ago,
    status IN ('ok', 'extrapolated', 'unconfirmed', 'no humidity') AS is_sound,
    calibration = 'epa' AND humidity IS NULL AS assumes_humidity,
    CASE
      WHEN {at_s} - to_unixtime(utc) < 3600 OR raw IS NULL THEN NULL
      WHEN status IN ('channels disagree', 'channel missing', 'one channel') THEN 'channels disagree'
      -- One channel that is stuck or out of range has failed, even if the other is too low to count alone.
      WHEN status IN ('stuck', 'out of range') THEN
        CASE WHEN abs(channel_a - channel_b) > greatest({CLEAN_AIR}, abs(channel_a + channel_b) / 2)
          THEN 'channels disagree' ELSE status::text END
    END AS fault
  FROM {checked}
  WHERE utc > {at} - INTERVAL '{SERIES_DAYS} days' AND utc <= {at} AND parameter IN ({pollutants})
),
days AS (
  SELECT site_id::text AS site_id, parameter::text AS parameter, unit::text AS unit, greatest(hours_ago, 0) / 24 AS age,
    bool_or(is_agency) AS is_agency, min(start_s) AS first_s, max(start_s) AS last_s, count(*) AS reported,
    max(expected) AS expected,
    avg(readings + flagged) FILTER (WHERE hours_ago >= 0) AS hourly_readings,
    count(*) FILTER (WHERE hours_ago >= 0 AND status NOT IN ('incomplete', 'no humidity')) AS complete,
    count(*) FILTER (WHERE status = 'no humidity') AS without_humidity,
    count(*) FILTER (WHERE assumes_humidity) AS assumed_humidity,
    count(*) FILTER (WHERE fault = 'stuck') AS stuck,
    count(*) FILTER (WHERE fault = 'out of range') AS out_of_range,
    count(*) FILTER (WHERE fault = 'channels disagree') AS disagreeing,
    count(fault) FILTER (WHERE status = 'one channel') AS one_channel,
    count(*) FILTER (WHERE status = 'unconfirmed' AND hours_ago >= 0) AS unconfirmed,
    min(start_s) FILTER (WHERE status = 'unconfirmed' AND hours_ago >= 0) AS first_unconfirmed_s,
    avg(raw) FILTER (WHERE status = 'unconfirmed') AS unconfirmed_raw,
    count(fault) FILTER (WHERE hours_ago < {ONSET_HOURS}) AS newly_faulty,
    count(*) FILTER (WHERE fault = 'stuck' AND hours_ago < {ONSET_HOURS}) AS newly_stuck,
    min(start_s) FILTER (WHERE fault IS NOT NULL) AS first_fault_s,
    avg(raw) FILTER (WHERE fault IS NOT NULL) AS faulty_raw,
    avg(channel_a) FILTER (WHERE fault = 'channels disagree') AS faulty_a,
    avg(channel_b) FILTER (WHERE fault = 'channels disagree') AS faulty_b,
    avg(channel_a) FILTER (WHERE is_sound AND channel_b IS NOT NULL) AS a,
    avg(channel_b) FILTER (WHERE is_sound AND channel_a IS NOT NULL) AS b,
    max(start_s) FILTER (WHERE channel_a + channel_b IS NOT NULL) AS last_pair_s,
    min(start_s) FILTER (WHERE is_sound AND channel_a + channel_b IS NULL) AS first_lone_s,
    avg(channel_a) FILTER (WHERE is_sound AND channel_b IS NULL AND flagged = 0) AS lone_a,
    avg(channel_b) FILTER (WHERE is_sound AND channel_a IS NULL AND flagged = 0) AS lone_b
  FROM hours GROUP BY hours.site_id, hours.parameter, hours.unit, 4
)
