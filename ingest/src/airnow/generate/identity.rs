//! Generates a site's identity: its coordinates, name, agency and IDs.

use fastrand::Rng;

use super::pollutant::{RANK_MAX, interpolate};

/// Agency names. Earlier entries are assigned to more sites.
const AGENCIES: [&str; 16] = [
    "California Air Resources Board",
    "Texas Commission on Environmental Quality",
    "Ohio EPA-DAPC",
    "Oregon Department of Environmental Quality",
    "National Park Service",
    "Illinois EPA",
    "North Coast Unified Air Quality Management District",
    "Utah Department of Environmental Quality",
    "Lane Regional Air Protection Agency",
    "Florida Department of Environmental Protection",
    "Colorado Department of Public Health and Environment",
    "Michigan Department of Environment, Great Lakes, and Energy",
    "Georgia Department of Natural Resources, EPD ",
    "Washington, Department of Ecology ",
    "AIRSIS",
    "Nevada DEP",
];

const TOWNS: [&str; 24] = [
    "Crescent City",
    "Klamath Glen",
    "Jacobs",
    "Riverside",
    "Lakeview",
    "Medford",
    "Bend",
    "Salmon",
    "Boise",
    "Elko",
    "Provo",
    "Tucson",
    "Pueblo",
    "Amarillo",
    "Waco",
    "Tulsa",
    "Peoria",
    "Dayton",
    "Macon",
    "Tampa",
    "Asheville",
    "Scranton",
    "Ithaca",
    "Bangor",
];

const STREETS: [&str; 16] = [
    "",
    " - Elm St.",
    " 2",
    " Airport",
    " - Main St. & 3rd",
    " School",
    " East",
    " Water Tower",
    " I-5",
    " Harbor",
    " County Fair",
    " Ranger Station",
    " - Pine Ave",
    " West",
    " Fire Station",
    " Hilltop",
];

/// The quantiles of the coordinate tables below. A tenth of the sites are on each coast, and few are in the middle.
const COORDINATE_RANKS: [i32; 7] = [0, 100_000, 250_000, 500_000, 750_000, 900_000, RANK_MAX];
const LATITUDES: [i32; 7] = [28_745_600, 32_250_000, 34_510_955, 38_102_507, 40_554_760, 42_731_400, 45_400_799];
const LONGITUDES: [i32; 7] =
    [-124_203_470, -121_294_068, -115_504_200, -95_015_600, -84_200_770, -79_859_167, -75_341_100];

/// Returns the region of a longitude, from 0 to 5.
pub fn region_of(longitude: i32) -> usize {
    LONGITUDES[1..6].partition_point(|&edge| edge <= longitude)
}

/// Returns a random latitude and longitude in millionths of a degree.
pub fn random_coordinates(random: &mut Rng) -> (i32, i32) {
    let mut sample = |quantiles| interpolate(&COORDINATE_RANKS, quantiles, random.i32(0..=RANK_MAX));
    (sample(&LATITUDES), sample(&LONGITUDES))
}

/// Returns a site's name. Names are not unique: mobile monitors are called `N/A`, and every 90th site has the name of
/// the previous one. One name in 160 contains a comma.
pub fn site_name(number: u32, mobile: bool) -> String {
    if mobile {
        return "N/A".to_owned();
    }
    let number = if number % 90 == 89 { number - 1 } else { number } as usize;
    let town = TOWNS[number % TOWNS.len()];
    let street = STREETS[number / TOWNS.len() % STREETS.len()];
    match (number % 160, number / (TOWNS.len() * STREETS.len())) {
        (3, 0) => format!("{town}, North{street}"),
        (3, suffix) => format!("{town}, North{street} {suffix}"),
        (_, 0) => format!("{town}{street}"),
        (_, suffix) => format!("{town}{street} {suffix}"),
    }
}

/// Chooses a site's agency. Taking the minimum of three draws favors the earlier entries of [`AGENCIES`].
pub fn choose_agency(number: u32, mobile: bool, random: &mut Rng) -> &'static str {
    if mobile {
        return "AIRSIS";
    }
    // Ensure that a name with a comma and a trailing space occurs even in small datasets.
    match number % 160 {
        4 => AGENCIES[12],
        _ => {
            let draws = [(); 3].map(|()| random.usize(0..AGENCIES.len()));
            AGENCIES[draws[0].min(draws[1]).min(draws[2])]
        }
    }
}

/// Returns the short and the full ID. Both contain the site's number, so both are unique.
///
/// The full ID starts with a country code: 840 for the United States or, for one site in 70, 124 for Canada. For one
/// site in 11, the short ID includes the country code too.
pub fn site_ids(number: u32, mobile: bool, random: &mut Rng) -> (String, String) {
    if mobile {
        let aqs_id = format!("MMAIR{number:04}");
        return (aqs_id, format!("840MMA{number:06}"));
    }
    let country = if number % 70 == 69 { "124" } else { "840" };
    let local = format!("{:02}{number:07}", random.u32(1..57));
    let full = format!("{country}{local}");
    (if number % 11 == 10 { full.clone() } else { local }, full)
}

/// Formats millionths of a degree without trailing zeros, like the real files, which have four to six decimals.
pub fn format_degrees(microdegrees: i32) -> String {
    let sign = if microdegrees < 0 { "-" } else { "" };
    let number = microdegrees.unsigned_abs();
    let text = format!("{sign}{}.{:06}", number / 1_000_000, number % 1_000_000);
    let trimmed = text.trim_end_matches('0');
    if trimmed.ends_with('.') { format!("{trimmed}0") } else { trimmed.to_owned() }
}
