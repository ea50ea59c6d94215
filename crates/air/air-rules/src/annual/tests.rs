use std::ops::Range;

use overlay_core::Date;
use overlay_core::jurisdiction::Jurisdiction::{Canada, Eu, Eu2030, India, Uk, Us, Who};

use super::*;
use crate::{DAY_S, HOUR_S};

const MEAN: &str = "annual mean";
const P98: &str = "98th percentile of daily means";
const FOURTH: &str = "4th highest of daily max 8-hour means";

/// A monitor whose days and hours count from the start of the assessed year.
struct Case {
    limits: Limits,
    monitor: Monitor<'static>,
    year: u16,
    is_over: bool,
}

fn case(jurisdiction: Jurisdiction, parameter: &'static str, unit: &'static str) -> Case {
    let own = "parameter,statistic,basis,level,unit\nTEMP,mean,daily max 1-hour mean,86,F";
    let monitor = Monitor { id: "1", parameter, unit, record: Record::default() };
    Case { limits: Limits::new(jurisdiction, own).unwrap(), monitor, year: 2023, is_over: true }
}

impl Case {
    fn start(&self) -> i64 {
        Date::new(self.year, 1, 1).unwrap().unix_seconds()
    }

    fn add(mut self, basis: Basis, days: impl Iterator<Item = i64>, value: DailyValue) -> Case {
        for day in days {
            self.monitor.record.add_day(basis, self.start() / DAY_S + day, value);
        }
        self
    }

    /// Adds complete published days of the parameter's usual statistic.
    fn days(self, days: impl Iterator<Item = i64>, value: f64) -> Case {
        let basis = match self.monitor.parameter {
            "OZONE" | "CO" => Basis::DailyMax8Hour,
            "NO2" | "SO2" | "TEMP" => Basis::DailyMax1Hour,
            _ => Basis::DailyMean,
        };
        self.add(basis, days, DailyValue { is_complete: true, is_published: true, value })
    }

    fn hours(mut self, hours: impl Iterator<Item = i64>, value: f64) -> Case {
        for hour in hours {
            let local = self.start() + hour * HOUR_S;
            self.monitor.record.add_hour(local - HOUR_S, local, value);
        }
        self
    }

    fn get(&self, statistic: &str) -> Assessment<'_> {
        let mut all = self.monitor.assess(&self.limits, self.year.into(), self.is_over);
        all.retain(|assessment| assessment.statistic == statistic);
        assert_eq!(all.len(), 1, "{statistic}");
        all.remove(0)
    }

    fn show(&self, statistic: &str) -> String {
        let Assessment { value, unit, verdict, .. } = self.get(statistic);
        assert_eq!(verdict.is_decided(), ["met", "exceeded"].contains(&verdict.name()));
        format!("{} {unit}: {}", value.map_or("no".to_owned(), |value| (value as f32).to_string()), verdict.name())
    }

    fn of_three_years(&self, statistic: &str) -> String {
        self.show(&format!("{statistic}, 3-year mean"))
    }
}

#[test]
fn a_year_is_incomplete_with_one_day_less_than_its_rules_need() {
    for (jurisdiction, year, parameter, statistic, days) in [
        (Eu, 2023, "PM10", MEAN, 36..365),
        (Uk, 2032, "PM10", MEAN, 36..366),
        (Eu, 2030, "PM10", MEAN, 54..365),
        (Eu2030, 2023, "PM10", MEAN, 54..365),
        (Eu, 2023, "OZONE", "daily max 8-hour means above 120", 124..273),
        (Us, 2023, "PM2.5", P98, 22..365),
        (Us, 2023, "PM2.5", MEAN, 91..365),
        (Us, 2023, "OZONE", FOURTH, 158..365),
        (Canada, 2023, "OZONE", FOURTH, 135..365),
        (Canada, 2023, "PM2.5", P98, 36..365),
        (Who, 2023, "PM10", MEAN, 36..365),
        (India, 2023, "PM10", MEAN, 27..365),
    ] {
        for (days, is_complete) in [(days.start + 1..days.end, false), (days, true)] {
            let case = Case { year, ..case(jurisdiction, parameter, "UG/M3") }.days(days, 1.0);
            assert_eq!(case.get(statistic).is_complete, is_complete, "{jurisdiction} {statistic}");
        }
    }
    for (count, expected) in [(103, "1 UG/M3: incomplete"), (104, "1 UG/M3: met")] {
        assert_eq!(case(India, "PM10", "UG/M3").days((0..count).map(|n| n * 7 / 2), 1.0).show(MEAN), expected);
    }
}

#[test]
fn india_needs_the_hours_of_104_days_and_of_4_days_in_each_month() {
    for missing in [0, 1] {
        let spread = case(India, "OZONE", "UG/M3").hours((missing..104 * 24).map(|n| n * 7 / 2), 1.0);
        let late = case(India, "OZONE", "UG/M3").hours(27 * 24 + missing..8760, 1.0);
        for case in [spread, late] {
            assert_eq!(case.get("98th percentile of hourly means").is_complete, missing == 0);
        }
    }
}

#[test]
fn a_mean_is_converted_and_rounded_before_it_is_compared() {
    assert_eq!(case(Eu, "NO2", "PPB").hours(0..8760, 21.17).show(MEAN), "40 UG/M3: met");
    assert_eq!(case(Eu, "NO2", "PPB").hours(0..8760, 21.18).show(MEAN), "41 UG/M3: exceeded");
    assert_eq!(case(Eu, "CO", "UG/M3").hours(0..9, 250.0).show(MEAN), "0.25 MG/M3: no limit");
    assert_eq!(case(Eu, "TEMP", "C").days(0..365, 30.0).show("mean of daily max 1-hour means"), "86 F: met");
    let short = case(Eu, "PM10", "UG/M3").hours(0..7883, 44.0).days(0..328, 9.0);
    assert_eq!((short.show(MEAN).as_str(), short.get(MEAN).completeness), ("44 UG/M3: incomplete", 89.9));
    assert_eq!(short.days(328..329, 9.0).show(MEAN), "9 UG/M3: met");
}

#[test]
fn an_unfinished_year_can_exceed_a_limit_but_not_meet_it() {
    let no2 = Case { is_over: false, ..case(Eu, "NO2", "UG/M3") }.hours(0..8000, 200.4).hours(8000..8018, 200.5);
    assert_eq!(no2.show("hourly means above 200"), "18 hours: year not over");
    assert_eq!(no2.hours(8018..8019, 201.0).show("hourly means above 200"), "19 hours: exceeded");
    let smoke = case(Who, "PM2.5", "UG/M3").days(0..3, 90.0);
    assert_eq!(smoke.show("99th percentile of daily means"), "90 UG/M3: incomplete");
    assert_eq!(smoke.days(3..4, 16.0).show("99th percentile of daily means"), "90 UG/M3: exceeded");
    let co = case(Uk, "CO", "MG/M3").days(0..1, 11.0);
    assert_eq!(co.show("highest of daily max 8-hour means"), "11 MG/M3: exceeded");
}

#[test]
fn a_mean_is_exceeded_if_zero_in_its_gaps_would_not_lower_it_enough() {
    for (value, verdict) in [(80.9, Verdict::Incomplete), (81.0, Verdict::Exceeded)] {
        assert_eq!(case(Eu, "NO2", "UG/M3").hours(0..4380, value).get(MEAN).verdict, verdict);
    }
    // Canada shows no value of an incomplete year, so the bound explains the verdict.
    let canada = case(Canada, "NO2", "PPB").hours(0..4380, 40.0);
    assert_eq!((canada.show(MEAN).as_str(), canada.get(MEAN).at_least), ("no PPB: exceeded", Some(20.0)));
    // A missing temperature may be below zero.
    assert_eq!(case(Eu, "TEMP", "F").days(0..300, 200.0).show("mean of daily max 1-hour means"), "200 F: incomplete");
}

#[test]
fn an_incomplete_day_is_high_if_its_hours_suffice_but_not_in_a_complete_year() {
    let count = "daily means above 50";
    for (value, end, shown, at_least) in [
        (101.0, 36, "35 days: exceeded", Some(36.0)),
        (100.9, 36, "35 days: incomplete", None),
        (101.0, 365, "35 days: met", None),
    ] {
        let half_day = DailyValue { is_complete: false, is_published: false, value };
        let year = case(Eu, "PM10", "UG/M3").hours(0..12, value).add(Basis::DailyMean, 0..1, half_day);
        let year = year.days(1..36, 60.0).days(36..end, 9.0);
        assert_eq!((year.show(count).as_str(), year.get(count).at_least), (shown, at_least));
    }
}

#[test]
fn a_count_is_met_if_it_allows_all_missing_days() {
    // April and May have 26 days each, so the year is incomplete.
    let summer = || (0..365).filter(|day| !(116..125).contains(day));
    for (high_days, is_over, shown) in
        [(1, true, "1 days: met"), (2, true, "2 days: incomplete"), (1, false, "1 days: year not over")]
    {
        let ozone = Case { is_over, ..case(Uk, "OZONE", "UG/M3") }.days(summer(), 50.0).days(0..high_days, 110.0);
        assert_eq!(ozone.show("daily max 8-hour means above 100"), shown);
    }
    let three_years = "daily max 8-hour means above 120";
    for (high_days, shown) in [(68, "34 days: exceeded"), (50, "25 days: met")] {
        let ozone = case(Eu, "OZONE", "UG/M3").days((-730..0).chain(summer()), 50.0).days(-high_days..0, 130.0);
        assert_eq!(ozone.of_three_years(three_years), shown);
    }
}

#[test]
fn an_incomplete_year_has_a_verdict_exactly_if_clean_and_dirty_gaps_give_the_same() {
    fn with(year: Case, days: Range<i64>, value: f64) -> Case {
        let day = DailyValue { is_complete: true, is_published: false, value };
        let year = year.hours(24 * days.start..24 * days.end, value);
        Basis::DAILY.into_iter().fold(year, |year, basis| year.add(basis, days.clone(), day))
    }
    let mut decided = 0;
    for jurisdiction in [Eu, Eu2030, Uk, Who, India] {
        for (parameter, days, value) in
            [("PM10", 20, 900.0), ("PM2.5", 250, 30.0), ("NO2", 200, 77.0), ("OZONE", 200, 115.0), ("CO", 3, 11e3)]
        {
            let measured = || with(case(jurisdiction, parameter, "UG/M3"), 0..days, value);
            let filled = [0.0, 1e6].map(|fill| with(measured(), days..365, fill));
            let [clean, dirty] = filled.each_ref().map(|year| year.monitor.assess(&year.limits, 2023, true));
            let year = measured();
            for (index, found) in year.monitor.assess(&year.limits, 2023, true).iter().enumerate() {
                if found.limit.is_none_or(|limit| limit.years > 1) {
                    continue;
                }
                let is_certain = clean[index].verdict == dirty[index].verdict;
                let expected = if is_certain { clean[index].verdict } else { Verdict::Incomplete };
                assert_eq!(found.verdict, expected, "{jurisdiction} {parameter} {}", found.statistic);
                decided += usize::from(is_certain);
            }
        }
    }
    assert!(decided > 10, "{decided}");
}

#[test]
fn the_eu_rounds_days_before_it_counts_them() {
    for (jurisdiction, expected) in [(Eu, "35 days: met"), (Uk, "37 days: exceeded")] {
        let pm10 = case(jurisdiction, "PM10", "UG/M3").days(0..35, 50.5).days(35..37, 50.4).days(37..365, 50.0);
        assert_eq!(pm10.show("daily means above 50"), expected);
        assert_eq!(pm10.get("daily means above 50").unrounded, Some(37.0));
    }
}

#[test]
fn us_co_is_exceeded_only_by_two_periods_that_share_no_hour() {
    let second = "2nd highest of daily max 8-hour means";
    let night = case(Us, "CO", "PPM").hours(0..20, 0.0).hours(20..35, 10.0).hours(35..48, 0.0);
    assert_eq!(night.show(second), "8.8 PPM: incomplete");
    for (end, expected) in [(11, "no PPM: incomplete"), (12, "9.5 PPM: exceeded")] {
        assert_eq!(case(Us, "CO", "PPM").hours(0..end, 9.5).show(second), expected);
    }
    assert_eq!(case(Us, "CO", "PPM").days(0..365, 9.4).show(second), "9.4 PPM: met");
}

#[test]
fn the_98th_percentile_moves_down_after_every_50_days() {
    let fifty = case(Us, "PM2.5", "UG/M3").days(0..49, 1.0).days(49..50, 9.59);
    assert_eq!(fifty.show(P98), "10 UG/M3: judged over several years");
    assert_eq!(fifty.get(P98).unrounded, Some(9.5));
    assert_eq!(fifty.days(50..51, 2.0).get(P98).value, Some(2.0));
}

#[test]
fn a_us_sampler_is_judged_by_its_schedule_in_each_quarter() {
    let late = case(Us, "PM2.5", "UG/M3").days((90..365).step_by(6), 4.0);
    assert_eq!(late.get("weighted annual mean").value, None);
    let full = late.days((0..90).step_by(3), 12.0);
    let mean = full.get("weighted annual mean");
    assert_eq!((mean.value, mean.samples, mean.completeness, mean.is_complete), (Some(6.0), 76, 100.0, true));
    assert!(!case(Eu, "PM2.5", "UG/M3").days((0..365).step_by(3), 1.0).get(MEAN).is_complete);
    let pm10 = case(Us, "PM10", "UG/M3").days((-729..365).step_by(3), 154.9).days(90..91, 155.0);
    assert_eq!(pm10.of_three_years("estimated number of daily means above 150"), "1 days: met");
    assert_eq!(pm10.days(0..1, 155.0).of_three_years("estimated number of daily means above 150"), "2 days: exceeded");
}

#[test]
fn a_high_mean_of_44_days_counts_in_the_us() {
    for (count, expected) in [(43, "no UG/M3: incomplete"), (44, "20 UG/M3: exceeded")] {
        let sparse = case(Us, "PM2.5", "UG/M3").days(-730..0, 10.0).days((0..count).map(|n| n * 8), 40.0);
        assert_eq!(sparse.of_three_years("weighted annual mean"), expected);
    }
}

#[test]
fn a_high_incomplete_day_counts_in_the_us() {
    let short = DailyValue { is_complete: false, is_published: true, value: 71.0 };
    for (jurisdiction, value, samples) in [(Us, 71.0, 1), (Us, 70.9, 0), (Canada, 71.0, 0)] {
        let ozone = case(jurisdiction, "OZONE", "PPB").add(Basis::DailyMax8Hour, 0..1, DailyValue { value, ..short });
        assert_eq!((ozone.get(FOURTH).samples, ozone.get(FOURTH).verdict), (samples, Verdict::SeveralYears));
    }
    for (days, expected) in [(0..1, 5.0), (1..2, 71.0)] {
        let no2 = case(Us, "NO2", "PPB").days(0..1, 5.0).add(Basis::DailyMax1Hour, days, short);
        assert_eq!(no2.get("98th percentile of daily max 1-hour means").value, Some(expected));
    }
}

#[test]
fn us_ozone_needs_three_years_and_is_truncated() {
    fn ozone(earliest: Range<i64>, value: f64) -> Case {
        case(Us, "OZONE", "PPB").days(-365..260, 71.0).days(earliest, value)
    }
    assert_eq!(ozone(-1000..-730, 99.0).of_three_years(FOURTH), "no PPM: too few years");
    assert_eq!(ozone(-730..-700, 70.0).of_three_years(FOURTH), "no PPM: incomplete");
    assert_eq!(ozone(-730..-700, 71.0).of_three_years(FOURTH), "0.071 PPM: exceeded");
    assert_eq!(ozone(-730..-490, 70.0).of_three_years(FOURTH), "0.07 PPM: incomplete");
    let complete = ozone(-730..-489, 70.0);
    assert_eq!(complete.of_three_years(FOURTH), "0.07 PPM: met");
    let mean = complete.get(&format!("{FOURTH}, 3-year mean"));
    assert_eq!((mean.years, mean.samples, mean.completeness, mean.limit.map(Limit::value)), (3, 866, 90.1, Some(0.07)));
}

#[test]
fn a_lower_bound_is_not_called_a_mean() {
    for (days, value, shown, at_least) in [
        (0..8, 120.0, "no UG/M3: exceeded", Some(40.0)),
        (0..8, 90.0, "no UG/M3: too few years", None),
        (-730..8, 120.0, "120 UG/M3: exceeded", None),
    ] {
        let smoke = case(Us, "PM2.5", "UG/M3").days(days, value);
        assert_eq!(smoke.of_three_years(P98), shown);
        assert_eq!(smoke.get(&format!("{P98}, 3-year mean")).at_least, at_least);
    }
}

#[test]
fn complete_years_can_exceed_a_mean_of_years_without_the_others() {
    for (days, value, is_over, shown, at_least) in [
        (-730..0, 13.5, true, "no UG/M3: too few years", None),
        (-730..0, 13.6, true, "no UG/M3: exceeded", Some(9.1)),
        (-730..182, 20.0, true, "no UG/M3: exceeded", Some(16.7)),
        (-365..91, 20.0, false, "no UG/M3: year not over", None),
        (-365..182, 20.0, false, "no UG/M3: exceeded", Some(10.0)),
        (-365..350, 20.0, true, "no UG/M3: exceeded", Some(13.3)),
        (-730..91, 20.0, false, "no UG/M3: exceeded", Some(15.0)),
    ] {
        let years = Case { year: 2024, is_over, ..case(Us, "PM2.5", "UG/M3") }.days(days, value);
        assert_eq!(years.of_three_years("weighted annual mean"), shown);
        assert_eq!(years.get("weighted annual mean, 3-year mean").at_least, at_least);
    }
    // The years are 8.84, 8.84 and 8.94 before Canada rounds them.
    let canada = case(Canada, "PM2.5", "UG/M3").days(-730..0, 8.8).days(0..365, 8.9);
    let canada = canada.days((-730..-584).chain(-365..-219), 8.9).days(0..146, 9.0);
    assert_eq!(canada.of_three_years(MEAN), "8.8 UG/M3: met");
}

#[test]
fn benzene_and_ammonia_have_limits() {
    for (jurisdiction, parameter, statistic, met, exceeded) in [
        (Eu, "BENZENE", MEAN, 5.4, 5.5),
        (Eu2030, "BENZENE", MEAN, 3.44, 3.45),
        (Uk, "BENZENE", MEAN, 5.4, 5.5),
        (India, "BENZENE", MEAN, 5.0, 5.1),
        (India, "NH3", MEAN, 100.0, 100.1),
        (India, "NH3", P98, 400.0, 400.1),
    ] {
        for (value, verdict) in [(met, Verdict::Met), (exceeded, Verdict::Exceeded)] {
            let year = case(jurisdiction, parameter, "UG/M3").days(0..365, value);
            assert_eq!(year.get(statistic).verdict, verdict, "{jurisdiction} {parameter} {value}");
        }
    }
}

#[test]
fn canada_keeps_an_incomplete_year_only_by_its_exceptions() {
    for (parameter, unit, statistic, days, value, expected) in [
        ("PM2.5", "UG/M3", P98, 274, 27.4, None),
        ("PM2.5", "UG/M3", P98, 274, 27.54, Some(27.5)),
        ("PM2.5", "UG/M3", P98, 273, 99.0, None),
        ("OZONE", "PPB", FOURTH, 4, 62.5, Some(62.5)),
        ("SO2", "PPB", "99th percentile of daily max 1-hour means", 1, 71.0, Some(71.0)),
        ("NO2", "PPB", "98th percentile of daily max 1-hour means", 274, 99.0, None),
    ] {
        assert_eq!(case(Canada, parameter, unit).days(0..days, value).get(statistic).value, expected, "{parameter}");
    }
    let two_years = case(Canada, "PM2.5", "UG/M3").days(-400..0, 20.0).days(0..365, 34.9);
    assert_eq!(two_years.of_three_years(P98), "27 UG/M3: met");
    assert_eq!(two_years.days(0..1, 40.0).get(MEAN).value, Some(34.9));
}

#[test]
fn european_ozone_needs_one_valid_summer() {
    let ozone = case(Eu, "OZONE", "UG/M3").days(0..365, 120.0).days(0..26, 121.0);
    assert_eq!(ozone.of_three_years("daily max 8-hour means above 120"), "26 days: exceeded");
    assert_eq!(ozone.days(-730..0, 9.0).of_three_years("daily max 8-hour means above 120"), "9 days: met");
    let stopped = case(Eu, "OZONE", "UG/M3").days(-730..1, 9.0);
    assert_eq!(stopped.of_three_years("daily max 8-hour means above 120"), "0 days: incomplete");
}

#[test]
fn aot40_adds_the_daytime_excess_and_is_scaled_for_gaps() {
    let (day, night): (Vec<i64>, Vec<i64>) = (0..203 * 24).partition(|hour| (8..20).contains(&(hour % 24)));
    let ozone = case(Eu, "OZONE", "UG/M3").hours(day.into_iter(), 90.0).hours(night.into_iter(), 500.0);
    let aot40 = ozone.get("AOT40");
    assert_eq!((aot40.value, aot40.completeness, aot40.is_complete), (Some(11040.0), 90.2, true));
    assert_eq!(ozone.show("AOT40, 5-year mean"), "no UG/M3 H: too few years");
}

#[test]
fn the_peak_season_may_be_a_southern_summer() {
    let ozone = case(Who, "OZONE", "UG/M3").days(0..90, 80.0).days(90..273, 10.0).days(273..365, 60.0);
    assert_eq!(ozone.show("peak season mean"), "70 UG/M3: exceeded");
}

#[test]
fn india_allows_no_two_high_days_in_a_row() {
    let apart = case(India, "PM10", "UG/M3").days(0..365, 100.0).days((0..5).step_by(2), 101.0);
    assert_eq!(apart.show("consecutive daily means above 100"), "0 days: met");
    assert_eq!(apart.days(5..6, 101.0).show("consecutive daily means above 100"), "1 days: exceeded");
}

#[test]
fn a_statistic_that_cannot_be_computed_has_a_reason() {
    let unknown = case(Eu, "NO2", "MV").hours(0..9, 3.0);
    assert_eq!(unknown.show(MEAN), "3 MV: unknown unit");
    assert_eq!(unknown.show("hourly means above 200"), "no hours: unknown unit");
    assert_eq!(case(Eu, "NO2", "PPB").days(0..365, 3.0).show(MEAN), "no UG/M3: only daily data");
    assert_eq!(case(Eu, "NO2", "PPB").show("hourly means above 200"), "no hours: incomplete");
    for (jurisdiction, expected) in [(Us, "no UG/M3: not a reference method"), (India, "3 UG/M3: met")] {
        let mut other = case(jurisdiction, "PM2.5", "UG/M3").days(0..365, 3.0);
        other.monitor.id = "840371190041-88502-3";
        assert_eq!((other.show(P98).as_str(), other.get(MEAN).value), (expected, Some(3.0)));
    }
}

#[test]
fn weather_is_assessed_only_if_it_has_a_limit() {
    let limits = case(Us, "", "").limits;
    let series = [("TEMP", "C"), ("NOX", ""), ("H2S", "PPB"), ("RHUM", "PERCENT")];
    assert_eq!(series.map(|(parameter, unit)| is_assessed(&limits, parameter, unit)), [true, true, true, false]);
}

#[test]
fn a_day_of_rejected_high_particles_leaves_a_limit_open() {
    for (parameter, unit, value, hours, level, verdict) in [
        ("PM10", "UG/M3", 5.0, 0..24, 35.1, Verdict::HighReadingsRejected),
        ("PM10", "MG/M3", 0.005, 0..24, 0.036, Verdict::HighReadingsRejected),
        ("PM10", "UG/M3", 5.0, -1..23, 35.1, Verdict::Met),
        ("PM10", "UG/M3", 5.0, 0..24, 35.0, Verdict::Met),
        ("PM10", "UG/M3", 50.0, 0..24, 99.0, Verdict::Exceeded),
        ("NO2", "UG/M3", 5.0, 0..24, 99.0, Verdict::Met),
        ("PM1", "UG/M3", 5.0, 0..24, 35.1, Verdict::HighReadingsRejected),
        ("PM1", "UG/M3", 5.0, 0..24, 35.0, Verdict::NoLimit),
    ] {
        let mut year = case(Eu, parameter, unit).hours(24..8760, value);
        let start = year.start();
        for hour in hours {
            year.monitor.record.reject_hour(start + hour * HOUR_S, level);
        }
        assert_eq!(year.get(MEAN).verdict, verdict, "{parameter} {level}");
    }
}
