-- TABLE_daily in DuckDB, written from 40 CFR 50 and the documentation.
--
-- It reads the table {readings}, whose column offset_s is the site's standard offset from UTC. Values are
-- rounded to 9 digits before truncation, so that they are exact. {hours_min} is the threshold.
WITH located AS MATERIALIZED (
    SELECT site_id, monitor_id, parameter, unit, variant, duration, statistic, flag, value,
        parameter IN ('WD', 'RWD') AND value IS NOT NULL
            AND (site_id, utc) IN (SELECT (site_id, utc) FROM {readings} WHERE parameter IN ('WS', 'RWS') AND value = 0) AS is_calm,
        make_timestamp(epoch_us(utc) + offset_s * 1000000::BIGINT) AS local_time,
        -- The factor from the unit to that of the regulation.
        CASE WHEN parameter IN ('PM2.5', 'PM10') AND unit = 'UG/M3' OR parameter = 'CO' AND unit = 'PPM' THEN 1
            WHEN parameter IN ('OZONE', 'NO2', 'SO2') THEN CASE unit WHEN 'PPB' THEN 1 WHEN 'PPM' THEN 1000 END END AS factor
    FROM {readings}
), hours AS MATERIALIZED (
    SELECT site_id, monitor_id, parameter, unit, variant, factor, date_trunc('hour', local_time) AS hour,
        CASE WHEN parameter IN ('WD', 'RWD') AND count(value) > 1 THEN direction(value) WHEN parameter = 'PRECIP' THEN sum(value) ELSE avg(value) END AS value,
        count(value) = 0 AND bool_or(is_calm) AS is_calm
    FROM (SELECT * REPLACE (if(is_calm, NULL, value) AS value) FROM located) WHERE duration < 86400 GROUP BY 1, 2, 3, 4, 5, 6, 7
), windows AS (
    -- An ozone window is named after its first hour, and a CO window after its last.
    SELECT site_id, monitor_id, parameter, unit, variant, factor, hour + to_hours(if(parameter = 'CO', step, -step)) AS label,
        count(value) AS n, sum(if(parameter = 'CO', value, cut(value, factor))) AS total
    FROM hours, range(8) AS steps(step) WHERE parameter IN ('OZONE', 'CO') GROUP BY ALL
), maxima AS (
    SELECT site_id, monitor_id, parameter, unit, variant, label::DATE AS day, count(*) AS windows,
        max(total / if(n * 3 >= {hours_min}, n, 8)) AS max_8
    FROM windows
    WHERE if(parameter = 'CO', n * 3 >= {hours_min}, hour(label) >= 7 AND (n * 3 >= {hours_min} OR round(total * factor) >= 71 * 8))
    GROUP BY ALL
), means AS (
    SELECT site_id, monitor_id, parameter, unit, variant, factor, hour::DATE AS day, count(value) AS hours, max(value) AS max_1,
        sum(value) AS total, count(*) FILTER (WHERE is_calm) AS calms,
        CASE WHEN parameter IN ('WD', 'RWD') AND count(value) > 1 THEN direction(value) ELSE avg(value) END AS mean
    FROM hours GROUP BY 1, 2, 3, 4, 5, 6, 7
), days AS (
    SELECT m.site_id, m.monitor_id, m.parameter, m.variant, m.day, hours, factor,
        if(m.parameter = 'OZONE', coalesce(windows * 24 >= 17 * {hours_min} OR round(max_8 * factor, 9) >= 71, false), hours > 0 AND hours + calms >= {hours_min}) AS complete,
        CASE m.parameter WHEN 'PM2.5' THEN cut(mean, factor * 10) WHEN 'PM10' THEN cut(mean, factor) WHEN 'OZONE' THEN cut(max_8, factor)
            WHEN 'NO2' THEN cut(max_1, factor * 10) WHEN 'SO2' THEN cut(max_1, factor * 10)
            WHEN 'CO' THEN if(factor = 1, round(round(max_8 * 10, 9)) / 10, max_8) WHEN 'PRECIP' THEN total ELSE mean END AS value
    FROM means m LEFT JOIN maxima x ON m.site_id = x.site_id AND m.monitor_id = x.monitor_id AND m.parameter = x.parameter
        AND m.unit = x.unit AND m.variant IS NOT DISTINCT FROM x.variant AND m.day = x.day
    UNION ALL
    SELECT site_id, monitor_id, parameter, variant, local_time::DATE, NULL,
        CASE WHEN duration = 86400 AND (statistic = 'mean') = (parameter LIKE 'PM%') THEN factor END,
        value IS NOT NULL AND flag IS DISTINCT FROM 'incomplete', value
    FROM located WHERE duration >= 86400
)
SELECT site_id, monitor_id, d.parameter, variant, day, hours, complete, value,
    floor((index_high - index_low) * (steps - low) / (high - low) + index_low + 0.5)::INT AS aqi,
    1 + (aqi > 50)::INT + (aqi > 100)::INT + (aqi > 150)::INT + (aqi > 200)::INT + (aqi > 300)::INT AS category
FROM (SELECT *, trunc(round(value * factor * if(parameter IN ('PM2.5', 'CO'), 10, 1), 9)) AS steps FROM days) d
LEFT JOIN bands b ON b.parameter = d.parameter AND day >= since AND day < until AND steps >= low AND steps <= top
