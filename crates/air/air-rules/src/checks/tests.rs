use overlay_core::declaration::Number;

use super::*;

fn limits(parameter: &str) -> Limits {
    Limits::new(parameter, "UG/M3", &Checks::default(), None, false)
}

fn monitor(parameter: &str) -> Limits {
    Limits::new(parameter, "UG/M3", &Checks::default(), None, true)
}

fn validated(readings: Vec<Reading<'static>>) -> Vec<Reading<'static>> {
    readings.into_iter().map(|reading| Reading { is_validated: true, ..reading }).collect()
}

fn reading(utc: i64, value: f64) -> Reading<'static> {
    Reading::new(utc, value)
}

/// Returns readings of `value` for a range of hours.
fn constant(hours: Range<i64>, interval_s: usize, value: f64) -> Vec<Reading<'static>> {
    (hours.start * HOUR_S..hours.end * HOUR_S).step_by(interval_s).map(|utc| reading(utc, value)).collect()
}

fn check(limits: &Limits, readings: &[Reading<'_>]) -> Vec<Period> {
    check_from(limits, readings, i64::MIN)
}

fn check_from(limits: &Limits, readings: &[Reading<'_>], from: i64) -> Vec<Period> {
    let mut windows = Vec::new();
    let mut first = 0;
    for hour in readings.chunk_by(|a, b| a.utc / HOUR_S == b.utc / HOUR_S) {
        let start = hour[0].utc / HOUR_S * HOUR_S;
        let window = Window { start, end: start + HOUR_S, utc: start, local: start, row: 0 };
        windows.push((window, first..first + hour.len()));
        first += hour.len();
    }
    limits.check_hours(readings, &limits.hours(readings, windows), from)
}

fn last_status(limits: &Limits, readings: &[Reading<'_>]) -> Status {
    check(limits, readings).last().unwrap().status
}

#[test]
fn exactly_three_quarters_pass_despite_jitter_and_duplicates() {
    for (count, status) in [(45, Status::Ok), (44, Status::Incomplete)] {
        let times = (0..120 + count).map(|minute| 60 * minute + [2, 1, 0][minute as usize % 3]);
        let readings: Vec<_> = times.flat_map(|utc| [reading(utc, 5.0); 2]).collect();
        let hour = check(&limits("NO2"), &readings)[2];
        assert_eq!((hour.status, hour.expected), (status, Some(60)));
    }
}

#[test]
fn times_in_whole_minutes_keep_their_interval() {
    for (interval_s, expected) in [(72, 50), (80, 45), (90, 40), (100, 36), (144, 25), (200, 18)] {
        let times = (0..9 * expected / 2).filter(|index| index % expected != 11).map(|index| index * interval_s);
        let readings = Vec::from_iter(times.map(|utc| reading(utc / 60 * 60, 5.0)));
        let hours = check(&limits("NO2"), &readings);
        assert_eq!((hours[3].status, hours[4].status), (Status::Ok, Status::Incomplete), "{interval_s} s");
        assert!(hours[3].expected.unwrap().abs_diff(expected as usize) <= 1, "{interval_s} s: {:?}", hours[3]);
    }
}

#[test]
fn a_reading_on_change_counts_until_the_next() {
    let held = |minute: i64, value| Reading { hold_s: 3600, ..reading(60 * minute, value) };
    for (readings, status, mean) in [
        (vec![held(50, 4.0)], Status::Ok, Some(4.0)),
        (vec![held(50, 4.0), held(105, 40.0), held(106, 40.0)], Status::Ok, Some(13.0)),
        (vec![held(30, 4.0), held(105, 40.0)], Status::Ok, Some(16.0)),
        (vec![held(30, 4.0), held(106, 40.0)], Status::Incomplete, None),
        (vec![held(60, 4.0), held(90, -1.0)], Status::Incomplete, None),
        (vec![held(30, 4.0), held(390, 8.0)], Status::Incomplete, None),
        (vec![held(30, 4.0), held(391, 8.0)], Status::Ok, Some(8.0)),
    ] {
        let hour = check(&limits("PM2.5"), &readings).pop().unwrap();
        assert_eq!((hour.status, hour.mean, hour.expected), (status, mean, Some(1)), "{readings:?}");
    }
}

#[test]
fn a_counter_ignores_flagged_totals_and_outages() {
    let totals = [(0, 10.0), (1, 12.0), (2, 900.0), (3, 15.0), (4, 1.0), (12, 30.0)];
    let mut readings = totals.map(|(hour, total)| Reading { duration_s: 3600, ..reading(hour * HOUR_S, total) });
    readings[2].is_flagged = true;
    let hours = check(&limits("PRECIP_TOTAL"), &readings);
    assert_eq!(Vec::from_iter(hours.iter().map(|hour| hour.raw)), [None, Some(2.0), None, None, Some(1.0), None]);
    assert_eq!([hours[0].status, hours[1].status, hours[2].status], [Status::Incomplete, Status::Ok, Status::Flagged]);
    readings[5].utc -= HOUR_S;
    assert_eq!(check(&limits("PRECIP_TOTAL"), &readings)[5].mean, Some(29.0));
    let with_gap = [constant(0..3, 300, 100.0), vec![reading(5 * HOUR_S, 110.0), reading(5 * HOUR_S + 300, 120.0)]];
    let hour = check(&limits("PRECIP_TOTAL"), &with_gap.concat())[3];
    assert_eq!((hour.status, hour.mean), (Status::Ok, Some(20.0)));
}

#[test]
fn calms_are_present_but_have_no_direction() {
    let speeds =
        [reading(50, 0.0), reading(100, 0.0), reading(101, 0.1), Reading { is_flagged: true, ..reading(200, 0.0) }];
    let mut directions = [39, 40, 60, 61, 100, 101, 200].map(|utc| reading(utc, 0.0));
    mark_calm_directions(&mut directions, &speeds);
    assert_eq!(directions.map(|direction| direction.is_calm), [false, true, true, false, true, false, false]);
    let mut readings = constant(0..2, 600, 0.0);
    readings[0].value = 170.0;
    readings[1..].iter_mut().for_each(|reading| reading.is_calm = true);
    let hours = Vec::from_iter(check(&limits("WD"), &readings).iter().map(|hour| (hour.status, hour.mean)));
    assert_eq!(hours, [(Status::Ok, Some(170.0)), (Status::Calm, None)]);
    let agency = Limits::new("WD", "", &Checks::default(), None, true);
    let published = [Reading { duration_s: 3600, is_calm: true, ..reading(0, 44.0) }];
    let hour = check(&agency, &published)[0];
    assert_eq!((hour.status, hour.mean, hour.is_calm), (Status::Ok, Some(44.0), true));
    assert_eq!([last_status(&limits("WD"), &published), last_status(&agency, &readings)], [Status::Calm; 2]);
}

#[test]
fn a_second_channel_is_missed_for_a_day() {
    let mut readings = constant(0..30, 3600, f64::NAN);
    readings[2].value = 5.0;
    let mut hours = check(&limits("PM2.5"), &readings);
    remove_absent_channel(&mut hours, &readings);
    assert_eq!(Vec::from_iter(hours.iter().map(|hour| hour.window.start / HOUR_S)), Vec::from_iter(2..=26));
}

#[test]
fn limits_follow_their_readings_to_another_unit() {
    let [micrograms, milligrams, celsius] = ["UG/M3", "MG/M3", "C"].map(|name| KnownUnit::find(name).unwrap());
    let converted = limits("PM10").converted("PM10", micrograms, milligrams).unwrap();
    assert_eq!([2.0, 2.1, 0.9999].map(|value| converted.accepts(&reading(0, value))), [true, false, false]);
    assert!(limits("PM10").converted("PM10", micrograms, celsius).is_none());
}

#[test]
fn summaries_that_interleave_are_checked_like_their_readings() {
    let limits = limits("PM2.5");
    let kept = (0..300).filter(|step| step % 30 >= step / 30 && step % 41 != 0);
    let single = Vec::from_iter(kept.map(|step| reading(120 * step + step * step % 17, (step % 4) as f64)));
    for ways in [1, 2] {
        let mut parts = Vec::new();
        for hour in single.chunk_by(|a, b| a.utc / HOUR_S == b.utc / HOUR_S) {
            for first in 0..ways {
                let part = hour[first..].iter().step_by(ways);
                let mut seconds = Vec::new();
                overlay_core::second_set::encode(hour[first].utc, &times(part.clone()), &mut seconds);
                let value = part.clone().map(|it| it.value).sum::<f64>() / part.len() as f64;
                parts.push((Reading { value, count: part.len() as u32, varies: true, ..hour[first] }, seconds));
            }
        }
        let summaries = Vec::from_iter(parts.iter().map(|(part, seconds)| Reading { seconds, ..*part }));
        assert_eq!(last_status(&limits, &summaries), Status::Incomplete);
        for (a, b) in check(&limits, &summaries).iter().zip(check(&limits, &single)) {
            assert_eq!((a.status, a.readings, a.expected), (b.status, b.readings, b.expected));
            assert!((a.mean.unwrap() - b.mean.unwrap()).abs() < EPSILON);
        }
    }
}

#[test]
fn decisive_ranges_separate_accepted_values_from_rejected_ones() {
    let limits = limits("PM2.5");
    let ranges = limits.decisive_ranges();
    let ends = ranges.iter().flat_map(|range| [*range.start(), *range.end()]).chain([0.0, 999.9, 1999.9, 2000.0]);
    let mut by_class = std::collections::BTreeMap::new();
    for value in ends.flat_map(|end| [end.next_down(), end, end.next_up()]) {
        let class = Vec::from_iter(ranges.iter().map(|range| range.contains(&value)));
        let is_accepted = limits.accepts(&reading(0, value));
        assert_eq!(*by_class.entry(class).or_insert(is_accepted), is_accepted, "{value}");
    }
}

#[test]
fn a_burst_counts_as_one_reading() {
    for (bursts, status) in [(17, Status::Ok), (16, Status::Incomplete)] {
        let times = (0..bursts).flat_map(|burst| [0, 1, 2].map(|second| 600 * burst + second));
        let readings: Vec<_> = times.map(|utc| reading(utc, 5.0)).collect();
        let hour = check(&limits("NO2"), &readings)[2];
        assert_eq!((hour.status, hour.expected), (status, Some(6)));
    }
    assert_eq!(check(&limits("NO2"), &constant(0..1, 1, 5.0))[0].expected, Some(3600));
}

#[test]
fn a_new_interval_applies_after_three_even_hours() {
    let readings = [constant(0..20, 120, 5.0), constant(20..25, 600, 5.0)].concat();
    let expected: Vec<_> = check(&limits("NO2"), &readings)[19..].iter().map(|hour| hour.expected).collect();
    assert_eq!(expected, [30, 30, 30, 30, 6, 6].map(Some));
}

#[test]
fn a_lone_reading_passes_unless_the_interval_is_known() {
    let readings = [reading(0, 5.0), reading(GAP_MAX_S + 1, 50.0)];
    assert!(check(&limits("PM2.5"), &readings).iter().all(|hour| (hour.status, hour.expected) == (Status::Ok, None)));
    let declared = Limits::new("PM2.5", "UG/M3", &Checks::default(), Some(120), false);
    assert_eq!(last_status(&declared, &readings), Status::Incomplete);
    assert_eq!(last_status(&limits("PM2.5"), &[Reading { duration_s: 600, ..readings[0] }]), Status::Incomplete);
}

#[test]
fn ranges_belong_to_the_kind_of_sensor() {
    let checks =
        Checks { range: Some([Number(-5.0), Number(5000.0)]), error_values: vec![Number(85.0)], ..Checks::default() };
    let declared = Limits::new("PM2.5", "UG/M3", &checks, None, false);
    let cases: [(Limits, &[f64], &[f64]); 7] = [
        (limits("PM2.5"), &[0.0, 999.8, 2000.0], &[-1.0, 999.9, f64::from(999.9_f32), 1999.9, 2000.1]),
        (limits("NO2"), &[-900.0, -53.0, 999.9, 9000.0], &[f64::NAN, -901.0, 9001.0]),
        (limits("RHUM"), &[0.0, 100.0], &[-1.0, 255.0]),
        (declared, &[-5.0, 5000.0], &[85.0, 999.9, 5001.0]),
        (monitor("PM2.5"), &[-24.9, 985.0, 5863.0], &[-99.0, 999.9, 9999.0, 10_000.0]),
        (monitor("PM10"), &[-68.0, 15_000.0], &[-99.0, 9999.0, 10_000.0, 99_999.0]),
        (monitor("SO2"), &[-9.0, 2000.0], &[-99.0, 2e16]),
    ];
    for (limits, accepted, rejected) in cases {
        assert!(accepted.iter().all(|value| limits.accepts(&reading(0, *value))), "{limits:?}");
        assert!(!rejected.iter().any(|value| limits.accepts(&reading(0, *value))), "{limits:?}");
    }
}

#[test]
fn every_quantity_has_a_possible_range() {
    for (parameter, unit, accepted, rejected) in [
        ("TEMP", "C", [-89.2, 56.7], [-3276.0, 85.0]),
        ("TEMP", "F", [-128.6, 134.0], [-5860.0, 185.0]),
        ("TEMP", "", [-128.6, 329.9], [-999.0, 999.0]),
        ("BARPR", "PA", [33_700.0, 108_400.0], [1013.0, 999_999.0]),
        ("WS", "KNOTS", [0.0, 220.0], [-1.0, 999.0]),
        ("RWD", "", [0.0, 360.0], [-1.0, 990.0]),
        ("SRAD", "WATTS/M2", [-5.0, 1400.0], [-99.0, 9999.0]),
        ("PRECIP", "IN", [0.0, 71.8], [-0.1, 99.0]),
        ("PRECIP", "MM/H", [0.0, 305.0], [-0.1, 9999.0]),
        ("PRECIP_TOTAL", "MM", [0.0, 1e5], [-1.0, 2e16]),
        ("NOISE", "DBA", [20.0, 130.0], [-1.0, 65_535.0]),
        ("CO2", "PPM", [400.0, 5000.0], [0.0, 65_535.0]),
        ("CO2", "MG/M3", [720.0, 9000.0], [-999.0, 2e16]),
        ("NH3", "UG/M3", [-5.0, 2000.0], [-999.0, 65_535.0]),
        ("BC", "NG/M3", [-500.0, 1e5], [-1e7, 2e16]),
        ("GUST", "M/S", [0.0, 113.0], [-999.0, 999.0]),
        ("DEWPOINT", "C", [-60.0, 35.0], [-999.0, 9999.0]),
    ] {
        let limits = Limits::new(parameter, unit, &Checks::default(), None, false);
        let found = [accepted, rejected].map(|values| values.map(|value| limits.accepts(&reading(0, value))));
        assert_eq!(found, [[true; 2], [false; 2]], "{parameter} in {unit}");
    }
}

#[test]
fn a_monitor_is_checked_unless_its_readings_are_validated() {
    let quarters = Limits::new("PM2.5", "UG/M3", &Checks::default(), Some(900), true);
    for (limits, readings, status) in [
        (monitor("PM2.5"), constant(0..24, 3600, 985.0), Status::Stuck),
        (monitor("PM2.5"), constant(0..24, 3600, -15.0), Status::Stuck),
        (monitor("PM2.5"), constant(0..5, 3600, 985.0), Status::Ok),
        (monitor("PM2.5"), constant(0..62, 3600, 2.0), Status::Ok),
        // An hourly value is repeated in each quarter, and real smoke can have three equal hours.
        (monitor("PM2.5"), constant(0..3, 900, 123.0), Status::Ok),
        (monitor("PM2.5"), constant(0..1, 3600, 10_000.0), Status::OutOfRange),
        (quarters, constant(0..1, 1800, 9.0), Status::Incomplete),
    ] {
        assert_eq!(last_status(&limits, &readings), status, "{:?}", readings[0]);
        assert_eq!(last_status(&limits, &validated(readings)), Status::Ok, "{status:?}");
    }
    assert_eq!(last_status(&monitor("PM2.5"), &validated(constant(0..1, 3600, f64::NAN))), Status::Incomplete);
    assert_eq!(last_status(&monitor("WD"), &validated(constant(0..1, 3600, 990.0))), Status::OutOfRange);
}

#[test]
fn a_channel_outlives_a_failed_one_unless_it_may_be_dead() {
    let limits = limits("PM2.5");
    for (own, other, expected) in [
        (120.0, 3330.0, true),
        (1.1, -1.0, true),
        (1.0, 3330.0, false),
        (3000.0, 3330.0, false),
        (120.0, 1700.0, false),
        (120.0, f64::NAN, false),
    ] {
        let [a, b] = [own, other].map(|value| check(&limits, &[reading(0, value)])[0]);
        assert_eq!(limits.outlives(&a, &b), expected, "{own} {other}");
    }
}

#[test]
fn the_step_that_removed_too_many_readings_names_the_status() {
    let status = |flagged: usize, invalid: usize, missing: usize| {
        let mut readings = constant(0..2, 300, 5.0);
        readings[12..][..flagged].iter_mut().for_each(|reading| reading.is_flagged = true);
        readings[12 + flagged..][..invalid].iter_mut().for_each(|reading| reading.value = -1.0);
        last_status(&limits("PM2.5"), &readings[..24 - missing])
    };
    assert_eq!(status(1, 1, 1), Status::Ok);
    assert_eq!(status(4, 1, 0), Status::Flagged);
    assert_eq!(status(1, 3, 0), Status::OutOfRange);
    assert_eq!(status(1, 1, 4), Status::Incomplete);
}

#[test]
fn only_pollutants_that_cannot_be_real_are_stuck() {
    for (parameter, interval_s, value, first_stuck) in [
        ("PM2.5", 120, 100.0, Some(23)),
        ("PM2.5", 120, 101.0, Some(2)),
        ("PM10", 900, 101.0, Some(2)),
        ("PM2.5", 3600, 350.0, Some(23)),
        ("PM2.5", 120, 1.0, None),
        ("CO", 120, 200.0, None),
        ("OZONE", 120, 20.0, None),
        ("OZONE", 120, 21.0, Some(23)),
        ("NO2", 120, 2001.0, Some(2)),
    ] {
        let hours = check(&limits(parameter), &constant(0..30, interval_s, value));
        assert_eq!(hours.iter().position(|hour| hour.status == Status::Stuck), first_stuck, "{interval_s} {value}");
    }
    let mut readings = constant(0..30, 120, 7.0);
    readings[6 * 30].value = 8.0;
    assert_eq!(last_status(&limits("PM2.5"), &readings), Status::Ok);
}

#[test]
fn a_monitor_is_soon_stuck_at_an_extreme_value() {
    for (value, first_stuck) in [(985.0, Some(5)), (-9.0, Some(5)), (500.0, Some(23)), (-5.0, None)] {
        let hours = check(&monitor("PM2.5"), &constant(0..30, 3600, value));
        assert_eq!(hours.iter().position(|hour| hour.status == Status::Stuck), first_stuck, "{value}");
    }
}

#[test]
fn hours_that_are_not_shown_still_count() {
    let mut readings = constant(0..30, 120, 7.0);
    readings[5 * 30].value = 8.0;
    let hours = check_from(&limits("PM2.5"), &readings, 28 * HOUR_S);
    assert_eq!(Vec::from_iter(hours.iter().map(|hour| hour.status)), [Status::Ok, Status::Stuck]);
}

#[test]
fn channels_are_compared_as_in_asnat() {
    let limits = limits("PM2.5");
    for (a, b, status) in [
        (0.0, 5.0, Status::Ok),
        (27.0, 13.0, Status::Ok),
        (100.0, 207.0, Status::Ok),
        (0.0, 5.1, Status::ChannelsDisagree),
        (27.0, 12.9, Status::ChannelsDisagree),
        (100.0, 208.0, Status::ChannelsDisagree),
        (-1.0, 1.0, Status::OutOfRange),
        (f64::NAN, 20.0, Status::ChannelMissing),
    ] {
        let periods = [a, b].map(|value| check(&limits, &[reading(0, value)])[0]);
        assert_eq!(limits.check_channels(&periods[0], &periods[1]), status, "{a} {b}");
    }
}

#[test]
fn a_series_is_frequent_if_its_last_six_hours_were() {
    for (minutes, expected) in
        [(&[0, 30, 60][..], true), (&[0, 60, 120], false), (&[0, 1, 2, 360], true), (&[0, 1, 2, 361], false)]
    {
        let readings = Vec::from_iter(minutes.iter().map(|minute| reading(60 * minute, 5.0)));
        assert_eq!(limits("NO2").is_frequent(&readings), expected, "{minutes:?}");
    }
}

#[test]
fn an_interval_is_remembered_for_18_hours() {
    for (hour, expected) in [(20, Some(6)), (21, None)] {
        let mut readings = constant(2..3, 600, 5.0);
        readings.push(reading(hour * HOUR_S, 5.0));
        assert_eq!(check(&limits("NO2"), &readings)[1].expected, expected);
    }
}

#[test]
fn an_hour_names_the_cause_of_its_lack_of_readings() {
    // Three of four readings are required. Those of 99 are flagged.
    let limits = Limits::new("PM2.5", "UG/M3", &Checks::default(), Some(900), false);
    for (values, status, raw, mean) in [
        (&[-2.0][..], "out of range", -2.0, None),
        (&[4.0, -2.0], "incomplete", 1.0, Some(4.0)),
        (&[4.0, 7.0, 99.0], "flagged", 5.5, Some(5.5)),
        (&[4.0, 7.0, -2.0, 99.0], "out of range", 3.0, Some(5.5)),
    ] {
        let mut readings = Vec::new();
        for (quarter, &value) in (0..).zip(values) {
            readings.push(Reading { is_flagged: value == 99.0, ..reading(900 * quarter, value) });
        }
        let hour = check(&limits, &readings)[0];
        assert_eq!((hour.status.name(), hour.raw, hour.mean), (status, Some(raw), mean), "{values:?}");
    }
}

#[test]
fn another_value_or_a_gap_of_over_a_day_ends_a_run_of_equal_readings() {
    for (hour, value, status) in [(24, 500.0, Status::Stuck), (25, 500.0, Status::Ok), (2, 501.0, Status::Ok)] {
        let mut readings = [constant(0..1, 600, 500.0), constant(hour - 1..hour + 1, 600, value)].concat();
        assert_eq!(last_status(&limits("PM2.5"), &readings), status, "{hour}");
        readings[1].value = 499.0;
        assert_eq!(last_status(&limits("PM2.5"), &readings), Status::Ok, "{hour}");
    }
}

#[test]
fn thresholds_apply_in_micrograms() {
    let limits = Limits::new("PM2.5", "MG/M3", &Checks::default(), None, false);
    assert_eq!(last_status(&limits, &constant(0..3, 600, 0.5)), Status::Stuck);
    let [a, b] = [0.001, 0.007].map(|value| check(&limits, &constant(0..1, 600, value))[0]);
    assert_eq!(limits.check_channels(&a, &b), Status::ChannelsDisagree);
}
