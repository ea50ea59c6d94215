//! The status of a site, and what it permits.

/// The placement of a site. Among contradictory statements, the greatest prevails.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum SiteStatus {
    #[default]
    Outdoor,
    Indoor,
    Retired,
    /// Outdoors, but never shown to the public.
    Private,
}

impl SiteStatus {
    /// All statuses in ascending order.
    pub const ALL: [SiteStatus; 4] = [Self::Outdoor, Self::Indoor, Self::Retired, Self::Private];

    /// Interprets a stored word, ignoring case, or returns `None` if it is blank. An unknown word is private, so that a
    /// misspelling publishes nothing.
    pub fn from_stored(text: &str) -> Option<SiteStatus> {
        let word = text.trim_matches(' ');
        if word.is_empty() {
            return None;
        }
        Some(Self::ALL.into_iter().find(|status| status.name().eq_ignore_ascii_case(word)).unwrap_or(Self::Private))
    }

    /// Returns the word in the column `site_status`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Outdoor => "outdoor",
            Self::Indoor => "indoor",
            Self::Retired => "retired",
            Self::Private => "private",
        }
    }

    /// Returns whether a route without credentials may show the site, if that is on the public list.
    pub fn is_public(self) -> bool {
        self == Self::Outdoor
    }

    /// Returns whether the site measures the ambient air, so that a high index alerts.
    pub fn is_ambient(self) -> bool {
        matches!(self, Self::Outdoor | Self::Private)
    }

    /// Returns whether readings are expected, so that silence and faults alert.
    pub fn is_in_service(self) -> bool {
        self != Self::Retired
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_words_are_private() {
        assert_eq!(SiteStatus::from_stored(" "), None);
        assert_eq!(SiteStatus::from_stored(" Indoor "), Some(SiteStatus::Indoor));
        assert_eq!(SiteStatus::from_stored("outdoors"), Some(SiteStatus::Private));
    }

    #[test]
    fn private_sites_alert_but_are_not_public() {
        assert_eq!(SiteStatus::ALL.map(SiteStatus::name), ["outdoor", "indoor", "retired", "private"]);
        assert_eq!(SiteStatus::ALL.map(SiteStatus::is_public), [true, false, false, false]);
        assert_eq!(SiteStatus::ALL.map(SiteStatus::is_ambient), [true, false, false, true]);
        assert_eq!(SiteStatus::ALL.map(SiteStatus::is_in_service), [true, true, false, true]);
    }
}
