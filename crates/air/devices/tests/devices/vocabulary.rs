//! Tests the meanings of the names of columns.

use overlay_devices::vocabulary::{position, quantities};

/// Returns `PARAMETER[:UNIT]` for each of the names, which are separated by commas, or `-` if it has no meaning.
fn meanings(names: &str) -> String {
    let names = Vec::from_iter(names.split(','));
    let found = quantities(&names);
    let meaning = |name: &&str| match found.iter().find(|quantity| quantity.name == *name) {
        Some(quantity) => Vec::from_iter([quantity.parameter].into_iter().chain(quantity.unit)).join(":"),
        None => "-".to_owned(),
    };
    Vec::from_iter(names.iter().map(meaning)).join(" ")
}

#[test]
fn a_name_states_only_a_unit_that_its_parameter_can_have() {
    for (names, expected) in [
        ("O3 (ppb),no2_1,temp_in,temp_c,noise_dba", "OZONE:PPB NO2 TEMP TEMP:C NOISE:DBA"),
        ("Rainfall (mm),rain_total,dailyrainin", "PRECIP:MM PRECIP_TOTAL PRECIP_TOTAL:IN"),
        ("rainratein,Rain rate (mm),rain_rate", "PRECIP:IN/H PRECIP:MM/H PRECIP"),
        ("PM2.5 A (µg/m³),pm2.5_cf_1_b,pm1_0,pm25_rh_corrected", "PM2.5:UG/M3 PM2.5 PM1 PM2.5"),
        ("AT (°C),RH (%),WS (m/s),Nitrogen dioxide,NO (µg/m³)", "TEMP:C RHUM:PERCENT WS:M/S NO2 NO:UG/M3"),
        ("terrain,strain_rate,rain_24h,pm25_aqi,pm25_flag,PM10 (AQI),dew_point_temp", "- - - - - - -"),
        ("stddev_pm10,flag_co2,nc_pm1,qc_o3,n_pm25", "- - - - -"),
    ] {
        assert_eq!(meanings(names), expected, "{names}");
    }
}

#[test]
fn names_are_interpreted_together() {
    for (names, expected) in [
        ("pm10,pm25", "PM10 PM2.5"),
        ("pm10,pm25,pm100", "PM1 PM2.5 PM10"),
        ("pm10 standard,pm25 standard,pm100 standard", "PM1 PM2.5 PM10"),
        ("pm10_raw,pm100_raw,pm10_cf1,pm100_cf1", "PM1 PM10 PM1 PM10"),
        ("no,no2,wd,wspm", "- NO2 WD WS"),
        ("no,no2,nox", "NO NO2 NOX"),
        ("nox,p1", "- -"),
        ("p1,p2", "PM10 PM2.5"),
    ] {
        assert_eq!(meanings(names), expected, "{names}");
    }
}

#[test]
fn a_name_with_an_unknown_first_word_comes_last_and_needs_a_review() {
    let found = quantities(&["ref_pm25", "box_temp", "pm25_raw", "air_temp"]);
    let order = Vec::from_iter(found.iter().map(|quantity| (quantity.name, quantity.column.is_some())));
    assert_eq!(order, [("air_temp", true), ("pm25_raw", false), ("ref_pm25", false), ("box_temp", false)]);
}

#[test]
fn a_position_needs_both_coordinates() {
    assert_eq!(position(&["gps_lat", "Latitude (°)", "lat", "long"]), Some(["lat", "long"]));
    assert_eq!(position(&["lat", "belong"]), None);
}
