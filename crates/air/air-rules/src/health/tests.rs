//! Tests both sides of every threshold, through the problems that a site is given.

use super::Fault::{
    ChannelsDisagree, ChannelsDrift, Incomplete, OutOfRange, ProbablyIndoors, Silent, Stuck, UnlikeNeighbours,
};
use super::*;

/// Returns the start of an hour before the present one.
fn ago(hours: i64) -> i64 {
    1_767_225_600 - hours * HOUR_S
}

/// Returns a site that reported a minute ago.
fn site() -> Site {
    Site {
        at_s: ago(0) + 60,
        began_s: ago(1000),
        seen_s: ago(0),
        network_seen_s: ago(0),
        interval_s: 180,
        parameters: "PM2.5,TEMP".to_owned(),
        is_ambient: true,
    }
}

/// Returns a day without a problem.
fn day(age: i64) -> Day {
    Day {
        age,
        parameter: "PM2.5".to_owned(),
        unit: "UG/M3".to_owned(),
        first_s: ago(24 * age + 24),
        last_s: ago(24 * age + 1),
        reported: 24,
        expected: Some(20),
        hourly_readings: Some(20.0),
        complete: 24,
        ..Day::default()
    }
}

/// Returns a day whose checks have failed since its fifth hour.
fn faulty(age: i64, [stuck, out_of_range, disagreeing]: [i64; 3]) -> Day {
    let first_fault_s = Some(ago(24 * age + 20));
    Day { stuck, out_of_range, disagreeing, first_fault_s, faulty_raw: Some(7.0), faulty_a: Some(9.0), ..day(age) }
}

fn channels(age: i64, a: f64, b: f64) -> Day {
    Day { a: Some(a), b: Some(b), ..day(age) }
}

/// Returns days that have lost these numbers of hours, from the newest.
fn losing(hours: &[i64]) -> Vec<Day> {
    (0..).zip(hours).map(|(age, lost)| Day { complete: 24 - lost, ..day(age) }).collect()
}

/// Returns the problems of three weeks whose other days are ordinary.
fn own(days: &[Day]) -> Vec<Problem> {
    let ordinary = (0..21).filter(|age| days.iter().all(|day| day.age != *age)).map(day);
    site().problems(ordinary.chain(days.iter().cloned()).collect(), Vec::new())
}

/// Returns a day without weather, with the quartiles and the median of the neighbours.
fn particles(pm: f64, [their_low, their_pm, their_high]: [f64; 3]) -> ComparedDay {
    let day = ComparedDay { neighbours: 5, pm_blocks: 4, pm_range: 2.0, their_pm_range: 4.0, ..ComparedDay::default() };
    ComparedDay { pm, their_low, their_pm, their_high, correlation: Some(0.9), ..day }
}

fn temperatures(temperature_range: f64, their_temperature_range: f64) -> ComparedDay {
    ComparedDay { temperature_blocks: 4, temperature_range, their_temperature_range, ..particles(10.0, [10.0; 3]) }
}

fn humidities(humidity_range: f64, their_humidity_range: f64) -> ComparedDay {
    ComparedDay { humidity_blocks: 4, humidity_range, their_humidity_range, ..particles(10.0, [10.0; 3]) }
}

/// Gives ages to days that are listed from the newest, and returns them from the oldest.
fn aged(days: &[ComparedDay]) -> Vec<ComparedDay> {
    days.iter().enumerate().rev().map(|(age, day)| ComparedDay { age: age as i64, ..*day }).collect()
}

fn compared(days: &[ComparedDay]) -> Vec<Problem> {
    site().problems(vec![day(0)], aged(days))
}

fn faults(problems: Vec<Problem>) -> Vec<Fault> {
    problems.iter().map(|problem| problem.fault).collect()
}

/// Returns the parameter, the kind, the age in hours, the effect and the reason of the only problem.
fn text(problems: Vec<Problem>) -> String {
    let [Problem { parameter, fault, reason, since_s, removes_values }] = &problems[..] else { panic!("{problems:?}") };
    let hours = (ago(0) - since_s) as f64 / HOUR_S as f64;
    let effect = if *removes_values { "removes" } else { "keeps" };
    format!("{} {fault:?} {hours} h {effect}: {reason}", parameter.as_deref().unwrap_or("site"))
}

#[test]
fn a_silent_site_is_listed_once() {
    let days = vec![day(0), Day { parameter: "NO2".to_owned(), ..day(0) }];
    let [short, hours, long] =
        [3, 71, 72].map(|h| Site { seen_s: ago(h), ..site() }.problems(days.clone(), Vec::new()));
    assert_eq!(short, []);
    assert_eq!(text(hours), "site Silent 71 h removes: No reading has arrived for 71 hours.");
    assert_eq!(text(long), "site Silent 72 h removes: No reading has arrived for at least 3 days.");
}

#[test]
fn a_slow_sensor_may_be_silent_for_four_of_its_intervals() {
    let every_third_hour = Day { expected: Some(1), last_s: ago(3), reported: 8, complete: 8, ..day(0) };
    let daily = Day { expected: None, last_s: ago(24), reported: 1, complete: 1, ..day(0) };
    let frequent = Day { expected: Some(2), complete: 24, ..every_third_hour.clone() };
    for (days, hours) in [(vec![every_third_hour], 12), (vec![daily], 96), (vec![frequent], 4), (Vec::new(), 8)] {
        let site = Site { interval_s: 2 * HOUR_S, ..site() };
        assert_eq!(Site { seen_s: ago(hours - 1), ..site.clone() }.problems(days.clone(), Vec::new()), []);
        assert_eq!(faults(Site { seen_s: ago(hours), ..site }.problems(days, Vec::new())), [Silent]);
    }
}

#[test]
fn an_archive_and_a_future_site_have_no_problems() {
    for (network_seen_s, began_s, is_listed) in
        [(ago(503), ago(900), true), (ago(504), ago(900), false), (ago(0), ago(0), true), (ago(0), ago(-1), false)]
    {
        let site = Site { at_s: ago(0), network_seen_s, began_s, ..site() };
        assert_eq!(site.problems(vec![faulty(0, [9, 0, 0])], Vec::new()).len(), usize::from(is_listed), "{site:?}");
    }
}

#[test]
fn at_an_earlier_time_the_hours_show_a_silence() {
    let later = Site { seen_s: ago(-100), interval_s: HOUR_S, ..site() };
    assert!(text(later.problems(vec![day(1), day(2)], Vec::new())).starts_with("site Silent 24 h"));
    assert!(text(later.problems(Vec::new(), Vec::new())).ends_with("for at least 21 days."));
    assert_eq!(Site { interval_s: HOUR_S + 1, ..later.clone() }.problems(Vec::new(), Vec::new()), []);
    assert_eq!(Site { parameters: "CO2,TEMP".to_owned(), ..later }.problems(Vec::new(), Vec::new()), []);
}

#[test]
fn one_pollutant_can_be_silent() {
    assert_eq!(own(&[Day { last_s: ago(4), ..day(0) }]), []);
    assert_eq!(own(&[Day { last_s: ago(5), is_agency: true, ..day(0) }]), []);
    assert_eq!(
        text(own(&[Day { last_s: ago(5), ..day(0) }])),
        "PM2.5 Silent 4 h removes: The sensor reports, but has sent no PM2.5 for 5 hours."
    );
    let every_sixth_hour = Day { expected: Some(1), last_s: ago(6), reported: 4, complete: 4, ..day(0) };
    assert_eq!(site().problems(vec![every_sixth_hour], Vec::new()), []);
}

#[test]
fn a_monitor_is_listed_for_failed_checks() {
    assert_eq!(faults(own(&[Day { is_agency: true, ..faulty(0, [0, 6, 0]) }])), [OutOfRange]);
}

#[test]
fn failed_checks_are_listed_if_they_last_or_recur() {
    assert_eq!(own(&[Day { newly_faulty: 2, ..faulty(0, [1, 3, 1]) }]), []);
    assert_eq!(faults(own(&[Day { newly_faulty: 3, ..faulty(0, [0, 3, 0]) }])), [OutOfRange]);
    assert_eq!(faults(own(&[faulty(0, [1, 4, 1])])), [OutOfRange]);
    assert_eq!(faults(own(&[faulty(0, [0, 1, 0]), faulty(6, [0, 16, 0])])), [OutOfRange]);
    assert_eq!(own(&[faulty(0, [0, 1, 0]), faulty(6, [0, 15, 0]), faulty(7, [0, 24, 0])]), []);
    assert_eq!(own(&[faulty(1, [0, 24, 0])]), []);
    assert_eq!(faults(own(&[Day { newly_stuck: 1, ..faulty(0, [1, 2, 1]) }])), [Stuck]);
    assert_eq!(own(&[Day { newly_stuck: 1, ..faulty(0, [1, 0, 2]) }]), []);
}

#[test]
fn the_commonest_failure_is_named_since_the_last_sound_day() {
    assert_eq!(
        text(own(&[faulty(0, [4, 3, 3]), faulty(1, [1, 0, 0]), faulty(3, [1, 0, 0])])),
        "PM2.5 Stuck 44 h removes: PM2.5 was stuck at 7 µg/m³ in 4 of the last 24 hours."
    );
    assert_eq!(
        text(own(&[faulty(0, [4, 4, 3])])),
        "PM2.5 OutOfRange 20 h removes: PM2.5 was out of range or an error value in 4 of the last 24 hours, with a mean \
         of 7 µg/m³."
    );
    assert_eq!(
        text(own(&[faulty(0, [4, 4, 4])])),
        "PM2.5 ChannelsDisagree 20 h removes: For PM2.5 in µg/m³, channel A read 9 and channel B nothing; 12 of the last \
         24 hours were removed."
    );
}

#[test]
fn a_dead_channel_is_named_although_its_hours_pass() {
    assert_eq!(own(&[channels(0, 3.9, 0.0)]), []);
    assert_eq!(own(&[channels(0, 4.0, 0.4)]), []);
    assert_eq!(
        text(own(&[channels(0, 0.39, 4.0)])),
        "PM2.5 ChannelsDisagree 24 h keeps: For PM2.5 in µg/m³, channel A read 0.4 and channel B 4; 0 of the last 24 \
         hours were removed."
    );
}

#[test]
fn a_lone_channel_is_listed_only_if_the_other_was_lost_and_is_not_flagged() {
    let today = Day { first_lone_s: Some(ago(24)), lone_a: Some(8.0), ..day(0) };
    let last_pair = Day { last_pair_s: Some(ago(60)), first_lone_s: Some(ago(70)), ..day(2) };
    let [unflagged, flagged] = [36, 37].map(|hours| Day { first_lone_s: Some(ago(hours)), ..day(1) });
    assert_eq!(
        text(own(&[today.clone(), unflagged.clone(), last_pair.clone()])),
        "PM2.5 ChannelsDisagree 59 h keeps: For PM2.5 in µg/m³, channel A read 8 and channel B nothing; A counts alone."
    );
    assert_eq!(own(&[today.clone(), unflagged]), []);
    assert_eq!(own(&[today.clone(), flagged, last_pair.clone()]), []);
    let repaired = Day { last_pair_s: Some(ago(1)), ..today };
    assert_eq!(own(&[repaired, last_pair]), []);
}

#[test]
fn gaps_are_listed_if_they_last_or_recur() {
    for hours in [&[12][..], &[7, 7], &[3, 3, 4, 0, 0, 0, 24]] {
        assert_eq!(faults(own(&losing(hours))), [Incomplete], "{hours:?}");
    }
    for hours in [&[11][..], &[7, 6], &[6, 7], &[3, 3, 3, 0, 0, 0, 24, 24], &[3, 2, 24, 24]] {
        assert_eq!(own(&losing(hours)), [], "{hours:?}");
    }
}

#[test]
fn gaps_have_a_cause_and_a_start() {
    let mut days = losing(&[12, 3, 2]);
    days[0].without_humidity = 6;
    assert_eq!(
        text(own(&days)),
        "PM2.5 Incomplete 48 h removes: PM2.5 had too few readings in 12 of the last 24 hours, and in 17 of the last 168."
    );
    assert_eq!(
        text(site().problems(vec![Day { complete: 12, without_humidity: 7, ..day(0) }], Vec::new())),
        "PM2.5 Incomplete 24 h removes: PM2.5 lacked the humidity for its calibration in 12 of the last 24 hours."
    );
}

#[test]
fn fewer_readings_are_listed_if_they_cost_hours() {
    fn thinned(readings: f64, lost: i64) -> Vec<Problem> {
        let today = Day { hourly_readings: Some(5.0), complete: 24 - lost, ..day(0) };
        let yesterday = Day { hourly_readings: Some(readings), ..day(1) };
        own(&[today, yesterday, Day { expected: Some(60), ..day(8) }, Day { expected: Some(60), ..day(9) }])
    }
    assert_eq!(text(thinned(14.9, 2)), "PM2.5 Incomplete 24 h removes: PM2.5 has 14.9 readings an hour instead of 20.");
    assert_eq!(thinned(15.0, 2), []);
    assert_eq!(thinned(14.9, 1), []);
}

#[test]
fn drift_needs_two_days_with_a_wide_gap() {
    assert_eq!(own(&[channels(0, 17.0, 23.0)]), []);
    assert_eq!(
        text(own(&[channels(0, 1.0, 1.0), channels(1, 17.0, 23.0), channels(2, 10.0, 20.0)])),
        "PM2.5 ChannelsDrift 72 h keeps: The channels of PM2.5 are 30 % apart: over a day, A read 17 and B 23 µg/m³."
    );
    for (a, b, is_listed) in [(22.9, 17.1, false), (4.75, 3.25, true), (4.7, 3.3, false), (4.9, 2.9, false)] {
        assert_eq!(own(&[channels(0, a, b), channels(1, a, b)]).len(), usize::from(is_listed), "{a} {b}");
    }
}

#[test]
fn a_narrow_gap_is_drift_if_it_has_grown_in_two_weeks() {
    fn apart(age: i64, percent: f64) -> Day {
        channels(age, 100.0 + percent / 2.0, 100.0 - percent / 2.0)
    }
    assert_eq!(faults(own(&[apart(0, 18.0), apart(1, 18.0), apart(14, 7.5)])), [ChannelsDrift]);
    assert_eq!(own(&[apart(0, 18.0), apart(1, 18.0), apart(14, 8.5)]), []);
    assert_eq!(own(&[apart(0, 18.0), apart(1, 18.0), apart(13, 7.5)]), []);
    assert_eq!(own(&[apart(0, 17.5), apart(1, 17.5), apart(14, 0.0)]), []);
}

#[test]
fn three_days_show_an_unlike_sensor() {
    let high = particles(30.0, [10.0; 3]);
    assert_eq!(compared(&[high; 2]), []);
    assert_eq!(
        text(compared(&[particles(40.0, [11.0; 3]), high, high])),
        "PM2.5 UnlikeNeighbours 72 h keeps: PM2.5 has differed from 5 neighbours for 3 days: over a day, it read 40 µg/m³ \
         and they read 11."
    );
    assert_eq!(compared(&[ComparedDay { pm_blocks: 3, ..high }; 3]), []);
}

#[test]
fn an_unlike_sensor_is_far_from_the_median_and_the_quartiles() {
    for (unlike, spared, theirs) in [
        (22.1, 22.0, [10.0; 3]),
        (5.9, 5.8, [1.0; 3]),
        (32.6, 32.5, [15.0, 15.0, 25.0]),
        (9.9, 10.0, [18.0; 3]),
        (9.9, 10.0, [13.0, 20.0, 20.0]),
        // Among scattered neighbours, the full factor applies to the quartiles.
        (36.1, 36.0, [9.0, 12.0, 20.0]),
        (4.9, 5.0, [9.0, 12.0, 20.0]),
    ] {
        assert_eq!(faults(compared(&[particles(unlike, theirs); 3])), [UnlikeNeighbours], "{unlike} {theirs:?}");
        assert_eq!(compared(&[particles(spared, theirs); 3]), [], "{spared} {theirs:?}");
    }
}

#[test]
fn clean_air_and_plumes_are_not_judged() {
    for (pm, judged, spared) in [
        (1.0, [4.0; 3], [3.9; 3]),
        (30.0, [10.0, 10.0, 18.0], [10.0, 10.0, 18.1]),
        (200.0, [25.0, 30.0, 35.0], [25.0, 30.0, 35.1]),
        (200.0, [50.0, 60.0, 65.0], [50.0, 60.0, 65.1]),
    ] {
        assert_eq!(faults(compared(&[particles(pm, judged); 3])), [UnlikeNeighbours], "{pm} {judged:?}");
        assert_eq!(compared(&[particles(pm, spared); 3]), [], "{pm} {spared:?}");
    }
}

#[test]
fn ordinary_days_and_a_calibration_end_a_difference() {
    let high = particles(30.0, [10.0; 3]);
    for (newest, has_ended) in [
        (particles(18.0, [10.0; 3]), true),
        (particles(18.1, [10.0; 3]), false),
        (ComparedDay { calibrated: Some(5.1), their_calibrated: Some(4.0), ..high }, true),
        (ComparedDay { calibrated: Some(5.3), their_calibrated: Some(4.0), ..high }, false),
        (ComparedDay { calibrated: Some(3.9), their_calibrated: Some(3.9), ..high }, false),
    ] {
        assert_eq!(compared(&[newest, newest, high, high, high, high, high]).is_empty(), has_ended, "{newest:?}");
    }
}

#[test]
fn a_constant_in_polluted_air_is_stuck() {
    let [polluted, clean] = [4.0, 3.9].map(|theirs| ComparedDay { pm_range: 0.0, ..particles(0.0, [theirs; 3]) });
    let expected = "PM2.5 Stuck 72 h keeps: PM2.5 stays at 0 µg/m³, while the neighbours read 4.";
    assert_eq!(text(compared(&[polluted; 3])), expected);
    assert_eq!(compared(&[clean; 3]), []);
}

#[test]
fn low_and_unrelated_particles_suggest_a_room_unless_the_weather_is_outdoors() {
    let filtered = ComparedDay { correlation: Some(0.691), ..particles(2.0, [10.0; 3]) };
    assert_eq!(
        text(compared(&[filtered; 3])),
        "site ProbablyIndoors 72 h keeps: PM2.5 is 2 µg/m³ where the neighbours read 10, and does not follow their \
         changes (correlation 0.69)."
    );
    for day in [
        ComparedDay { correlation: Some(0.71), ..filtered },
        ComparedDay { their_pm_range: 3.9, ..filtered },
        ComparedDay { pm: 30.0, ..filtered },
        ComparedDay { humidity: Some(90.0), ..filtered },
    ] {
        assert_eq!(faults(compared(&[day; 3])), [UnlikeNeighbours], "{day:?}");
    }
}

#[test]
fn two_steady_days_suggest_a_room() {
    assert_eq!(compared(&[temperatures(1.0, 10.0)]), []);
    assert_eq!(
        text(compared(&[temperatures(1.0, 10.0), temperatures(2.0, 12.0), temperatures(9.0, 9.0)])),
        "site ProbablyIndoors 48 h keeps: The temperature varies by 1.5 °C a day, and by 11 °C at the neighbours."
    );
    assert_eq!(
        text(compared(&[humidities(2.0, 30.0); 2])),
        "site ProbablyIndoors 48 h keeps: The humidity varies by 2 points a day, and by 30 at the neighbours."
    );
}

#[test]
fn shade_fog_and_broken_thermometers_are_not_rooms() {
    let room = temperatures(1.0, 10.0);
    let shade = temperatures(5.4, 10.0);
    for (indoors, outdoors) in [
        (temperatures(2.9, 10.0), temperatures(3.0, 10.0)),
        (temperatures(0.5, 3.0), temperatures(0.5, 2.9)),
        (temperatures(0.1, 10.0), temperatures(0.0, 10.0)),
        (humidities(1.0, 12.0), humidities(1.0, 11.9)),
        (room, ComparedDay { temperature_blocks: 3, ..room }),
        (ComparedDay { humidity: Some(85.0), ..room }, ComparedDay { humidity: Some(85.1), ..room }),
        (ComparedDay { pm: 2.0, ..shade }, ComparedDay { pm: 2.0, ..temperatures(5.5, 10.0) }),
        (ComparedDay { correlation: Some(0.69), ..shade }, ComparedDay { correlation: Some(0.7), ..shade }),
    ] {
        assert_eq!(faults(compared(&[indoors; 2])), [ProbablyIndoors], "{indoors:?}");
        assert_eq!(compared(&[outdoors; 2]), [], "{outdoors:?}");
    }
}

#[test]
fn only_a_sound_outdoor_sensor_is_compared() {
    let room = aged(&[ComparedDay { pm: 30.0, ..temperatures(1.0, 10.0) }; 3]);
    let gas = Day { parameter: "CO".to_owned(), ..day(0) };
    assert_eq!(faults(site().problems(Vec::new(), room.clone())), [ProbablyIndoors]);
    assert_eq!(faults(site().problems(losing(&[12]), room.clone())), [ProbablyIndoors]);
    assert_eq!(faults(site().problems(vec![gas, faulty(0, [9, 0, 0])], room.clone())), [Stuck]);
    assert_eq!(Site { is_ambient: false, ..site() }.problems(vec![day(0)], room), []);
}

#[test]
fn an_instrument_and_a_kind_are_listed_once() {
    fn beside(fine: Day, parameter: &str, other: Day) -> Vec<Problem> {
        site().problems(vec![Day { parameter: parameter.to_owned(), ..other }, fine], Vec::new())
    }
    assert_eq!(faults(beside(faulty(0, [9, 0, 0]), "PM10", faulty(0, [0, 9, 0]))), [Stuck]);
    assert_eq!(faults(beside(channels(0, 4.0, 0.0), "PM10", faulty(0, [0, 9, 0]))), [OutOfRange]);
    assert_eq!(faults(beside(channels(0, 4.0, 0.0), "NO2", faulty(0, [0, 9, 0]))), [ChannelsDisagree, OutOfRange]);
    assert!(text(beside(faulty(0, [0, 9, 0]), "NO2", faulty(0, [0, 9, 0]))).starts_with("PM2.5 OutOfRange"));
}

#[test]
fn a_fault_of_particles_does_not_hide_that_of_a_gas() {
    let gas = Day { parameter: "NO2".to_owned(), ..faulty(0, [9, 0, 0]) };
    assert!(text(own(&[faulty(0, [9, 0, 0]), gas])).ends_with("hours. NO2 has this problem too."));
}

#[test]
fn one_unconfirmed_hour_is_listed_with_its_remedy_and_any_known_cause() {
    let today = Day { unconfirmed: 1, first_unconfirmed_s: Some(ago(1)), unconfirmed_raw: Some(1680.0), ..day(0) };
    assert_eq!(own(&[Day { age: 1, ..today.clone() }]), []);
    assert_eq!(
        text(own(std::slice::from_ref(&today))),
        "PM2.5 Unconfirmed 1 h removes: The neighbours contradict PM2.5 of 1680 µg/m³, so it is unconfirmed in 1 of the \
         last 24 hours. Inspect the sensor; if it is right, add a flag that confirms its readings."
    );
    let room = text(site().problems(vec![today], aged(&[temperatures(1.0, 10.0); 2])));
    assert!(room.starts_with("site ProbablyIndoors 48 h removes") && room.contains("unconfirmed"), "{room}");
}

#[test]
fn a_failed_channel_is_listed_although_the_neighbours_chose_the_other() {
    assert!(text(own(&[Day { one_channel: 9, ..faulty(0, [0, 0, 9]) }])).contains("ChannelsDisagree 20 h keeps"));
}

#[test]
fn a_correction_without_humidity_is_listed_without_a_comparison() {
    assert_eq!(own(&[Day { assumed_humidity: 17, ..day(0) }]), []);
    assert!(text(own(&[Day { assumed_humidity: 18, ..day(0) }])).starts_with("RHUM Silent 24 h keeps"));
}

#[test]
fn a_failed_hygrometer_is_listed_and_hides_no_room() {
    let wet = ComparedDay { humidity: Some(99.9), ..humidities(0.0, 12.0) };
    assert_eq!(compared(&[wet; 2]), []);
    assert!(text(compared(&[particles(10.0, [10.0; 3]), wet])).starts_with("RHUM Silent 24 h keeps"));
    assert_eq!(compared(&[ComparedDay { their_humidity_range: 11.9, ..wet }; 3]), []);
    let expected = "RHUM Stuck 72 h keeps: The humidity stays at 99.9 %, while it varies at the neighbours.";
    assert_eq!(text(compared(&[wet; 3])), expected);
    let room = ComparedDay { temperature_blocks: 4, temperature_range: 1.0, their_temperature_range: 10.0, ..wet };
    assert_eq!(faults(compared(&[room; 3])), [ProbablyIndoors]);
}
