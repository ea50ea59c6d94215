//! Tests presets, views, `--near` and `--wide` on made-up files. `tests/air_quality` uses the publishers' real ones.

use super::import::{import, rows, run, write};
use crate::support::program::TestSandbox;

const OPENAQ: &str = "location_id,sensors_id,location,datetime,lat,lon,parameter,units,value\n";

const UK_AIR: &str = "Hourly measurement data supplied by UK-air\nSite Name,,North,,,,South,\nLatitude,,56,,,,51,,\n\
    Longitude,,-3,,,,-1,,\nDate,Time,Ozone,Status,Nitrogen dioxide,Status,Ozone,Status\n\
    01/06/2024,24:00:00,51.5,P ugm-3 (UV),No data,,60,V ugm-3\n\nEnd\n";

#[test]
#[ignore = "long"]
fn layouts_without_a_sample_are_recognized() {
    let sandbox = TestSandbox::with_data("embedded.json");
    let _up = sandbox.up(&[]);
    for (preset, text, expected) in [
        (
            "uk-air",
            UK_AIR,
            "North,NO2,2024-06-01T23:00:00Z,3600,,UG/M3,,56.0 North,OZONE,2024-06-01T23:00:00Z,3600,51.5,UG/M3,P,56.0 \
             South,OZONE,2024-06-01T23:00:00Z,3600,60.0,UG/M3,V,51.0",
        ),
        (
            "uk-air-daily",
            "Daily Mean data supplied by UK-air\n,North,\nDate,Ozone,Status\n2024-06-01,4,V ugm-3\n\nEnd\n",
            "North,OZONE,2024-06-01T00:00:00Z,86400,4.0,UG/M3,V,",
        ),
        (
            "uk-air-yearly",
            "All Data GMT hour ending\n,,North,,\nDate,time,PM<sub>10</sub> particulate matter (Hourly measured),status,unit\n \n\
             01-06-2024,01:00,12.6,R,ugm-3 (BAM)\n",
            "North,PM10,2024-06-01T00:00:00Z,3600,12.6,UG/M3,R,",
        ),
        (
            "aqs-hourly",
            "State Code,County Code,Site Num,Parameter Code,POC,Parameter Name,Date GMT,Time GMT,Sample Measurement,Units of Measure,\
             Latitude,Longitude\n\
             6,1,7,44201,1,Ozone,2024-06-01,08:00,0.03,Parts per million,0,0\n06,001,0007,44201,2,Ozone,2024-06-01,08:00,0.04,ppm,,\n",
            "840060010007-44201-1,OZONE,2024-06-01T08:00:00Z,3600,0.03,PPM,, \
             840060010007-44201-2,OZONE,2024-06-01T08:00:00Z,3600,0.04,PPM,,",
        ),
        (
            "aqs-api",
            r#"{"Header": [{"rows": 1}], "Data": [{"state_code": "06", "county_code": "001", "site_number": "0007", "poc": 1,
            "parameter_code": "88101", "parameter": "PM2.5 - Local Conditions", "date_gmt": "2024-06-01", "time_gmt": "08:00",
            "sample_measurement": null, "units_of_measure": "ug/m3 LC", "sample_duration": "24 HOUR", "qualifier": "AN"}]}"#,
            "840060010007-88101-1,PM2.5,2024-06-01T08:00:00Z,86400,,UG/M3,AN,",
        ),
        (
            "purpleair",
            "UTCDateTime,mac_address,hardware,current_humidity,PM2_5_ATM_B\n2024/06/01T00:01:23z,a:b,2.0+BME,nan,7.5\n",
            "a:b,RHUM,2024-06-01T00:01:23Z,0,,PERCENT,, a:b-b,PM2.5,2024-06-01T00:01:23Z,0,7.5,UG/M3,,",
        ),
        (
            "cpcb",
            "Timestamp,CO (mg/m³),AT (°C)\n2024-06-01,1,NA\n2024-06-02,2,30\n",
            "file,CO,2024-05-31T18:30:00Z,86400,1.0,MG/M3,, file,CO,2024-06-01T18:30:00Z,86400,2.0,MG/M3,, \
             file,TEMP,2024-05-31T18:30:00Z,86400,,C,, file,TEMP,2024-06-01T18:30:00Z,86400,30.0,C,,",
        ),
    ] {
        write(&sandbox, "file.csv", text);
        let format = if text.starts_with('{') { " --format json" } else { "" };
        run(&sandbox, &format!("import file.csv --table air{format}"), 0, &[&format!("(preset {preset})"), "Assumed:"]);
        let columns = "monitor_id, parameter, utc, duration, value, unit, flag, latitude";
        assert_eq!(
            rows(&sandbox, &format!("SELECT {columns} FROM air WHERE source = '{preset}' ORDER BY 1, 2, 3")),
            expected
        );
    }

    let site = b"000050308|O3|0308|Qu\x82bec|Active|QC|Agency|CA|46.8|-71.2|0|-5.00|CA||||||||||\n";
    std::fs::write(sandbox.path("sites.dat"), site).unwrap();
    write(
        &sandbox,
        "v2.dat",
        "StationID|AQSID|FullAQSID|Parameter|Latitude|Longitude|GMTOffset|MonitorType|SiteName|Status|AgencyName\n\
         CC1|1|124CC1|PM2.5|0|0|-6||||\n",
    );
    import(&sandbox, "sites.dat", 0, [1, 0, 0]);
    import(&sandbox, "v2.dat --table sites", 0, [1, 0, 0]);
    let sites = rows(&sandbox, "SELECT site_id, parameter, site_name, time_zone FROM sites ORDER BY 1");
    assert_eq!(sites, "000050308,OZONE,Québec,America/Toronto CC1,PM2.5,,Etc/GMT+6");
}

#[test]
#[ignore = "long"]
fn presets_can_be_forced_edited_and_turned_off() {
    let sandbox = TestSandbox::with_data("embedded.json");
    let _up = sandbox.up(&[]);
    let text = format!("{OPENAQ}1,2,A,2024-06-01T01:00:00Z,,,o3,ppm,-999\n1,2,A,2024-06-01T02:00:00Z,,,o3,ppm,0.035\n");
    write(&sandbox, "a.csv", &text);
    write(&sandbox, "uk.csv", UK_AIR);
    run(&sandbox, "import a.csv --preset cpcb", 1, &["a.csv:1", "(preset cpcb)", "(preset openaq-archive)"]);
    run(&sandbox, "import a.csv uk.csv", 1, &["uk.csv:1", "(preset uk-air)"]);
    run(&sandbox, "import a.csv --preset none --stamp end", 2, &["--stamp"]);

    write(&sandbox, "renamed.csv", &format!("\n{}", text.replace("value", "value (raw)")));
    run(&sandbox, "import renamed.csv", 1, &["renamed.csv:2", "no column matches value"]);
    for (column, row) in [(",Room", "2024-06-01,1,2,kitchen"), ("", "2024-06-01T00:00Z,1,2")] {
        write(&sandbox, "home.csv", &format!("Timestamp,PM2.5 (µg/m³),PM10 (µg/m³){column}\n{row}\n"));
        assert!(!run(&sandbox, "import home.csv --dry-run", 0, &[]).contains("[preset]"));
    }

    // The last value is cut, but is still a number.
    write(&sandbox, "cut.csv", &text[..text.len() - 2]);
    run(&sandbox, "import cut.csv", 1, &["cut.csv:3", "truncated", "0.03"]);
    import(&sandbox, "cut.csv --rejects rejects.csv", 3, [1, 0, 0]);
    write(&sandbox, "cut.csv", UK_AIR.trim_end_matches("\nEnd\n"));
    run(&sandbox, "import cut.csv", 1, &["cut.csv:6", "truncated"]);

    let spec = run(&sandbox, "import --preset openaq-archive --dry-run", 0, &[]);
    write(&sandbox, "my.toml", &spec.replace("SELECT ", "SELECT 'roof' AS place, "));
    import(
        &sandbox,
        "a.csv --spec my.toml --stamp start --time-zone -02:00 --constant source=openaq-archive",
        0,
        [2, 0, 0],
    );
    assert_eq!(rows(&sandbox, "SELECT hour(utc), value, flag, place FROM a ORDER BY 1"), "1,,-999,roof 2,0.035,,roof");
    assert_eq!(rows(&sandbox, "SELECT day, hours FROM a_daily ORDER BY 1"), "2024-05-31,0 2024-06-01,1");

    // A table with the file's own columns keeps them, and hides the view of its name.
    import(&sandbox, "a.csv --table a_daily --preset none --key sensors_id", 0, [2, 0, 0]);
    import(&sandbox, "a.csv --table a_daily", 0, [0, 0, 2]);
    assert_eq!(rows(&sandbox, "SELECT min(value) FROM a_daily"), "-999.0");
}

#[test]
#[ignore = "long"]
fn views_and_wide_output_on_a_cluster() {
    let sandbox = TestSandbox::with_data("one_host.json");
    let _up = sandbox.up(&[]);
    let mut text = OPENAQ.to_owned();
    // Honolulu's last 8-hour mean of 31 May is from 09:00 to 17:00 UTC on 1 June, in another partition.
    text += "1,1,Honolulu,2024-05-31T12:00:00-10:00,21.3,-157.9,o3,ppm,0.01\n";
    text.extend((1..7).map(|hour| format!("1,1,Honolulu,2024-06-01T0{hour}:00:00-10:00,21.3,-157.9,o3,ppm,0.0719\n")));
    let quarters =
        [("00:00", 10, 350), ("00:15", 21, 20), ("00:30", 20, 5), ("01:00", 17, 90)].map(|(time, pm, wind)| {
            let site = format!("Delhi,2024-06-01T{time}:00+05:30,28.6,77.2");
            format!(
                "2,2,{site},pm25,µg/m³,{pm}\n2,3,{site},pm25,µg/m³,{}\n2,4,{site},wind_direction,deg,{wind}\n",
                pm + 2
            )
        });
    write(&sandbox, "t.csv", &(text + &quarters.concat()));
    import(&sandbox, "t.csv --stamp start --constant source=openaq-archive", 0, [19, 0, 0]);
    assert_eq!(rows(&sandbox, "SELECT DISTINCT site_id, duration FROM t ORDER BY 1"), "1,3600 2,900");
    for file in ["copy.csv", "copy.parquet"] {
        sandbox.run_expecting(&["sql", "SELECT * FROM t", "-o", file], 0, &[]);
        import(&sandbox, &format!("{file} --table t"), 0, [0, 0, 19]);
    }

    let days = |condition| {
        rows(&sandbox, &format!("SELECT hours, complete, round(value, 3), aqi FROM t_daily WHERE {condition}"))
    };
    for condition in ["day = '2024-05-31'", "date_trunc('month', day) < '2024-06-01'", "site_id = '9' OR aqi > 100"] {
        assert_eq!(days(condition), "1,true,0.071,101", "{condition}");
    }
    // The second hour has only one of its four readings, and no agency has validated it.
    assert_eq!(days("day >= '2024-06-01' AND monitor_id = '2'"), "1,false,17.0,66");
    sandbox.run_expecting(&["sql", "SELECT * FROM t_daily WHERE year(day) = 2023"], 0, &["2 pruned"]);
    let hour = "SELECT readings, round(value, 6) FROM t_hourly WHERE utc = '2024-05-31 18:30Z' ORDER BY monitor_id";
    assert_eq!(rows(&sandbox, hour), "3,17.0 3,19.0 3,5.0");
    let sites = "SELECT site_name, time_zone, parameters, readings FROM t_sites ORDER BY site_id";
    assert_eq!(rows(&sandbox, sites), "Honolulu,Pacific/Honolulu,OZONE,7 Delhi,Asia/Kolkata,\"PM2.5,WD\",12");
    for view in ["t_sites", "t_hourly", "t_checked", "t_daily", "t_current"] {
        let header = sandbox.run_expecting(&["sql", &format!("SELECT * FROM {view} LIMIT 0")], 0, &[]);
        let listed = format!(
            "SELECT column_name FROM information_schema.columns WHERE table_name = '{view}' ORDER BY ordinal_position"
        );
        assert_eq!(header.trim().replace(',', " "), rows(&sandbox, &listed));
    }

    let nowcast = |table| {
        format!(
            "SELECT hour(utc), nowcast(value) OVER (PARTITION BY parameter ORDER BY utc) FROM {table} WHERE monitor_id = '2' ORDER BY 1"
        )
    };
    sandbox.run_expecting(&["sql", &nowcast("t")], 2, &["TABLE_hourly"]);
    assert_eq!(rows(&sandbox, &nowcast("t_hourly")), "18, 19,17.0");

    // A tenth of a degree of latitude is 11.12 km.
    let wide =
        |within| run(&sandbox, &format!("query --table t --hour 19 --near 28.7,77.2 --within {within} --wide"), 0, &[]);
    assert_eq!(wide("11.1km"), "date,site,code,latitude,longitude\n");
    let expected = "date,site,code,latitude,longitude,pm2.5,wd\n2024-05-31T19:00:00Z,Delhi,2,28.6,77.2,21.0,5.0\n\
        2024-05-31T19:30:00Z,Delhi,2,28.6,77.2,18.0,90.0\n";
    assert_eq!([wide("11130m"), wide("7mi")], [expected; 2]);
}

#[test]
#[ignore = "long"]
fn imperfect_files_give_correct_readings() {
    let sandbox = TestSandbox::with_data("embedded.json");
    let _up = sandbox.up(&[]);
    // The order of the rows does not change the inferred duration, and another one does not add readings.
    for (name, seconds) in [("a.csv", &[0, 1200, 2400, 600, 1800][..]), ("b.csv", &[0, 1200])] {
        let lines: String = seconds.iter().map(|second| format!("{},1,5\n", 1_719_792_000 + second)).collect();
        write(&sandbox, name, &format!("time_stamp,sensor_index,pm2.5_atm\n{lines}"));
    }
    import(&sandbox, "a.csv b.csv", 0, [5, 0, 0]);
    import(&sandbox, "b.csv --table a", 0, [0, 0, 2]);
    assert_eq!(rows(&sandbox, "SELECT duration, count(*) FROM a GROUP BY 1"), "600,5");
    run(&sandbox, "import a.csv --stamp end", 2, &["--replace"]);

    // A file without coordinates does not move its site.
    write(&sandbox, "c.csv", "time_stamp,sensor_index,pm2.5_atm,latitude,longitude\n1719792000,1,5,52.5,13.4\n");
    import(&sandbox, "c.csv --table a", 0, [0, 1, 0]);
    import(&sandbox, "a.csv", 0, [0, 0, 5]);

    // Stated durations do identify readings, but a day has one row.
    write(
        &sandbox,
        "eea.csv",
        "Value,Validity,note,Start,End,AggType,Samplingpoint,Pollutant,Unit\n\
         10,1,,2024-01-10 00:00,2024-01-10 01:00,hour,p,5,ug.m-3\n\
         -999,-1,,2024-01-10 01:00,2024-01-10 02:00,hour,p,5,ug.m-3\n\
         20,1,,2024-01-10 00:00,2024-01-11 00:00,day,p,5,ug.m-3\n",
    );
    import(&sandbox, "eea.csv", 0, [3, 0, 0]);
    assert_eq!(rows(&sandbox, "SELECT day, value FROM eea_daily"), "2024-01-10,20.0");

    // An invalid reading keeps its value, and no view uses it.
    let flagged = "SELECT * EXCLUDE (valid), valid AND duration = 3600 AS valid FROM eea";
    sandbox.run_expecting(&["sql", flagged, "-o", "flagged.csv"], 0, &[]);
    import(&sandbox, "flagged.csv --table eea", 0, [0, 1, 2]);
    assert_eq!(rows(&sandbox, "SELECT max(value) FROM eea"), "20.0");
    assert_eq!(rows(&sandbox, "SELECT value, readings FROM eea_daily, eea_sites"), "10.0,1");

    assert!(!run(&sandbox, "query PM10 15 25 --table eea", 0, &[]).contains("PM10"));
    assert!(run(&sandbox, "query --table eea --wide", 0, &[]).contains(",10.0\n"));

    let gases = ["PM25", "PM10", "OZONE", "NO2", "SO2", "CO"].map(|gas| format!(",{gas},{gas}_Unit")).concat();
    let sites = ["a,34,-118,-8", "b,34,-118,-7", "c,340,-118,-8"]
        .map(|site| format!("{site},,,01/10/2024,00:00,1{}\n", ",".repeat(11)));
    write(
        &sandbox,
        "zones.csv",
        &format!("AQSID,Latitude,Longitude,GMTOffset,SiteName,Status,ValidDate,ValidTime{gases}\n{}", sites.concat()),
    );
    run(&sandbox, "import zones.csv", 0, &["impossible coordinate"]);
    assert_eq!(
        rows(&sandbox, "SELECT latitude, longitude, time_zone FROM zones_sites ORDER BY site_id"),
        "34.0,-118.0,America/Los_Angeles 34.0,-118.0,Etc/GMT+7 ,-118.0,Etc/GMT+8"
    );
}
