use super::Verdict::{ChannelA, ChannelB, TooHigh, TooLow};
use super::*;
use crate::site_status::SiteStatus;

/// Returns successive hours of a sensor that is `km` east of the date line, at 60° north.
fn sensor(km: f32, values: &[f32]) -> Vec<Hour> {
    let longitude = (km / 55.6).rem_euclid(360.0) - 180.0;
    let first = Hour {
        start_s: 0,
        latitude: 60.0,
        longitude,
        role: Role::Sensor,
        level: Level::One(0.0),
        has_failed_channel: false,
    };
    (0..).zip(values).map(|(hour, value)| Hour { start_s: hour * HOUR_S, level: Level::One(*value), ..first }).collect()
}

/// Returns a sensor followed by constant neighbours, from the nearest.
fn town(own: &[f32], neighbours: &[f32]) -> Vec<Vec<Hour>> {
    let others = (1_u8..).zip(neighbours).map(|(km, value)| sensor(km.into(), &vec![*value; own.len()]));
    [sensor(0.0, own)].into_iter().chain(others).collect()
}

/// Returns the verdicts on the first site, by the number of their hour.
fn verdicts(sites: &[Vec<Hour>]) -> Vec<(i64, Verdict)> {
    judge("PM2.5", sites)[0].iter().map(|(start_s, verdict)| (start_s / HOUR_S, *verdict)).collect()
}

#[test]
fn all_neighbours_but_one_must_contradict() {
    for (own, neighbours, expected) in [
        (65.1, &[1.0, 10.0, 1680.0][..], Some(TooHigh)),
        (65.0, &[1.0, 10.0, 1680.0], None),
        (25.0, &[-5.0; 3], None),
        (1.9, &[0.5, 16.0, 90.0], Some(TooLow)),
        (2.0, &[0.5, 16.0, 90.0], None),
        (0.5, &[10.1; 3], Some(TooLow)),
        (0.5, &[10.0; 3], None),
        (1680.0, &[10.0; 2], None),
        (300.0, &[300.0, 5.0, 5.0, 5.0, 5.0, 5.0, 5.0, 300.0], None),
        (300.0, &[300.0, 5.0, 5.0, 5.0, 5.0, 5.0, 5.0, 5.0, 300.0], Some(TooHigh)),
    ] {
        let expected = Vec::from_iter(expected.map(|verdict| (5, verdict)));
        assert_eq!(verdicts(&town(&[own; 6], neighbours)), expected, "{own} {neighbours:?}");
    }
}

#[test]
fn two_failed_sensors_neither_confirm_each_other_nor_accuse_others() {
    let all = judge("PM2.5", &town(&[1680.0; 6], &[1680.0, 9.0, 9.0, 9.0]));
    assert_eq!(Vec::from_iter(all.iter().map(Vec::len)), [1, 1, 0, 0, 0]);
}

#[test]
fn a_low_channel_beside_a_failed_one_is_withheld_at_once() {
    for (own, expected) in [(3.4, vec![(1, TooLow)]), (300.0, vec![]), (1900.0, vec![])] {
        let mut sites = town(&[400.0, own], &[400.0; 3]);
        sites[0][1].has_failed_channel = true;
        assert_eq!(verdicts(&sites), expected, "{own}");
    }
}

#[test]
fn one_ordinary_hour_ends_a_run() {
    let own = [&[300.0; 5][..], &[50.0], &[300.0; 7], &[0.0]].concat();
    assert_eq!(verdicts(&town(&own, &[1.0, 20.0, 20.0])), [(11, TooHigh), (12, TooHigh)]);
}

#[test]
fn a_run_bridges_gaps_within_twelve_hours() {
    for silent_site in [0, 1] {
        for (last, expected) in [(12, 1), (13, 0)] {
            let mut sites = town(&vec![300.0; last + 1], &[9.0; 3]);
            sites[silent_site].drain(5..last);
            assert_eq!(verdicts(&sites).len(), expected, "{silent_site} {last}");
        }
    }
}

#[test]
fn a_verdict_waits_three_hours_for_late_neighbours_unless_the_value_changes() {
    for (earlier, later, expected) in [(1680.0, 1680.0, 4), (1680.0, 20.0, 1), (0.5, 0.5, 4), (0.5, 300.0, 1)] {
        let mut sites = town(&[earlier; 6], &[20.0; 3]);
        sites[0] = sensor(0.0, &[[earlier; 6], [later; 6]].concat());
        assert_eq!(verdicts(&sites).len(), expected, "{earlier} {later}");
    }
}

#[test]
fn a_blocked_sensor_is_withheld_in_the_first_hour_of_smoke() {
    let mut sites = vec![sensor(1.0, &[6.0, 6.0, 6.0, 6.0, 6.0, 6.0, 150.0]); 4];
    sites[0] = sensor(0.0, &[0.6; 7]);
    assert_eq!(verdicts(&sites), [(6, TooLow)]);
}

#[test]
fn neighbours_are_within_15_km() {
    for (km, expected) in [(14.9, 1), (-14.9, 1), (15.1, 0), (f32::NAN, 0)] {
        let mut sites = town(&[300.0; 6], &[9.0; 2]);
        sites.push(sensor(km, &[9.0; 6]));
        assert_eq!(verdicts(&sites).len(), expected, "{km}");
    }
}

#[test]
fn monitors_are_trusted_and_private_sites_are_not_asked() {
    use Role::{Agency, Private, Sensor};
    for (site, role, expected) in [(0, Agency, 0), (0, Private, 1), (1, Agency, 1), (1, Private, 0), (3, Agency, 0)] {
        let mut sites = town(&[300.0; 6], &[9.0, 9.0, 200.0]);
        sites[site].iter_mut().for_each(|hour| hour.role = role);
        assert_eq!(verdicts(&sites).len(), expected, "{site} {role:?}");
    }
    assert_eq!(SiteStatus::ALL.map(|status| Role::of(status, false)), [Some(Sensor), None, None, Some(Private)]);
    assert_eq!(SiteStatus::ALL.map(|status| Role::of(status, true)), [Some(Agency), None, None, None]);
}

#[test]
fn a_channel_is_chosen_only_if_it_is_clearly_right() {
    for (channels, median, expected) in [
        ([25.0, 0.0], 15.0, Some(ChannelA)),
        ([25.1, 0.0], 15.0, None),
        ([35.1, 12.0], 15.0, Some(ChannelB)),
        ([35.0, 12.0], 15.0, None),
        ([300.0, 1.1], 2.0, Some(ChannelB)),
        ([300.0, 1.0], 2.0, None),
    ] {
        let mut sites = town(&[0.0], &[0.0, median, 900.0]);
        sites[0][0].level = Level::Channels(channels);
        assert_eq!(verdicts(&sites).pop().map(|(_, verdict)| verdict), expected, "{channels:?}");
    }
}

#[test]
fn gases_are_compared_by_mass_and_with_their_own_margin() {
    assert!(PARAMETERS.iter().all(|parameter| Scale::of(parameter, "MG/M3").is_some()));
    assert!(Scale::of("PM2.5", "PPB").is_none() && Scale::of("CO2", "PPM").is_none());
    let scale = Scale::of("NO2", "PPB").unwrap();
    for (ppb, expected) in [(79.0, 0), (80.0, 1)] {
        assert_eq!(judge("NO2", &town(&[scale.apply(ppb); 6], &[0.0; 3]))[0].len(), expected, "{ppb}");
    }
}

/// Returns two days of 150 scattered sensors, of which some move and some fail.
fn region() -> Vec<Vec<Hour>> {
    let mut sites = Vec::new();
    for site in 0..150_u16 {
        let mut hours = sensor(f32::from(site * site % 61), &[0.0; 48]);
        for (age, hour) in (0_u16..).zip(&mut hours) {
            hour.latitude += f32::from(site + (site % 7 * age) / 200).sin() / 3.0;
            let gain = [40.0, 0.01].get(usize::from((site + age / 11) % 17)).unwrap_or(&1.0);
            hour.level = Level::One(gain * f32::from(9 + (site + age) % 13));
        }
        hours.retain(|hour| (hour.start_s / HOUR_S + i64::from(site)) % 9 != 0);
        sites.push(hours);
    }
    sites
}

#[test]
fn the_search_equals_a_comparison_of_all_pairs() {
    let sites = Vec::from_iter(region().iter().map(|hours| vec![Hour { start_s: 0, ..hours[0] }]));
    let witnesses = Witnesses::new(&sites);
    for (site, own) in (0..).zip(sites.iter().flatten()) {
        let mut others = Vec::new();
        for other in sites.iter().flatten() {
            let Level::One(value) = other.level else { continue };
            let east = (other.longitude - own.longitude) * own.latitude.to_radians().cos();
            others.push((111.195 * east.hypot(other.latitude - own.latitude), value));
        }
        others.sort_by(|a, b| a.0.total_cmp(&b.0));
        let mut expected = Vec::from_iter(others[1..9].iter().filter(|(km, _)| *km < 15.0).map(|(_, value)| *value));
        expected.sort_by(f32::total_cmp);
        assert_eq!(Vec::from_iter(witnesses.nearest(site, own).iter().map(|it| it.value)), expected, "{site}");
    }
}

#[test]
fn verdicts_depend_neither_on_the_range_nor_on_the_order_of_sites() {
    let sites = region();
    let all = judge("PM2.5", &sites);
    assert!(all.iter().flatten().count() > 100);
    for start_s in [17, 21, 30, 43].map(|hour| hour * HOUR_S) {
        let mut part = Vec::from_iter(sites.iter().rev().cloned());
        for hours in &mut part {
            hours.retain(|hour| (start_s - LOOK_BACK_S..=start_s).contains(&hour.start_s));
        }
        for (of_all, of_part) in all.iter().rev().zip(judge("PM2.5", &part)) {
            assert_eq!(of_all.iter().find(|it| it.0 == start_s), of_part.iter().find(|it| it.0 == start_s));
        }
    }
}
