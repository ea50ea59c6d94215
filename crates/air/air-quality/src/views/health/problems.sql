-- Passes each site with its days to the rules, and returns the problems that they find.
sites AS (
  SELECT site_id::text AS site_id, site_name, is_ambient, is_in_service, parameters::text AS parameters, interval_s,
    {at_s} AS at_s, to_unixtime(first_utc) AS began_s, to_unixtime(coalesce(last_seen, first_utc)) AS seen_s,
    max(to_unixtime(coalesce(last_seen, first_utc))) OVER () AS network_seen_s
  FROM {site_states}(skip_lost => true) WHERE first_utc IS NOT NULL
),
findings AS (
  SELECT sites.site_id, site_name, {site_problems} OVER (PARTITION BY sites.site_id) AS finding
  FROM days FULL JOIN compared_days ON days.site_id = compared_days.site_id AND days.age = compared_days.age
    RIGHT JOIN sites ON sites.site_id = coalesce(days.site_id, compared_days.site_id)
  WHERE is_in_service
)
SELECT site_id, site_name, get_field(finding, 'parameter') AS parameter, get_field(finding, 'fault') AS problem,
  get_field(finding, 'reason') AS reason, to_timestamp_seconds(get_field(finding, 'since_s')) AS since_utc,
  get_field(finding, 'removes_values') AS removes_values
FROM findings WHERE finding IS NOT NULL ORDER BY site_id, problem
