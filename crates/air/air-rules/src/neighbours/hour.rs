//! The input of the comparison with neighbours.

use crate::site_status::SiteStatus;

/// One hour of one parameter at one site.
#[derive(Debug, Clone, Copy)]
pub struct Hour {
    /// The start in Unix seconds. Hours are compared if they start in the same hour of UTC.
    pub start_s: i64,
    /// Degrees north and east.
    pub latitude: f32,
    pub longitude: f32,
    pub role: Role,
    pub level: Level,
    /// Whether the level is that of one channel, beside another that has failed.
    pub has_failed_channel: bool,
}

/// The part that a site takes in the comparison.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Is judged, and is a neighbour of others.
    Sensor,
    /// Is only a neighbour.
    Agency,
    /// Is only judged, so that no published value depends on it.
    Private,
}

/// The mean of an hour before any calibration, in µg/m³.
#[derive(Debug, Clone, Copy)]
pub enum Level {
    /// The hour has passed its own checks.
    One(f32),
    /// Channels A and B disagree.
    Channels([f32; 2]),
}

impl Role {
    /// Returns the role of a site, or `None` if it takes no part.
    pub fn of(status: SiteStatus, is_agency: bool) -> Option<Role> {
        match (status, is_agency) {
            (SiteStatus::Outdoor, true) => Some(Role::Agency),
            (SiteStatus::Outdoor, false) => Some(Role::Sensor),
            (SiteStatus::Private, false) => Some(Role::Private),
            _ => None,
        }
    }
}
