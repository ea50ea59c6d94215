//! The options of a report.

use overlay_air_rules::limits::Limit;
use overlay_air_rules::month::Month;
use overlay_core::api::request::Circle;

/// The subject of a report.
#[derive(Debug, Default)]
pub struct Request {
    pub table: String,
    pub parameter: String,
    /// The names or IDs of the only sites that count; by default all.
    pub sites: Vec<String>,
    /// The circle in which a site must also be.
    pub near: Option<Circle>,
    /// By default the last month that is over and has readings, or else the present one.
    pub month: Option<Month>,
    /// By default those of WHO and the US.
    pub limits: Vec<Limit>,
    /// Whether indoor, private and retired sites count too.
    pub has_all_sites: bool,
    /// Whether sites are numbered instead of named, and the reasons of flags are withheld.
    pub is_anonymous: bool,
}
