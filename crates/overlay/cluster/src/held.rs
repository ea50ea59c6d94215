//! Marks the destinations that a restored cluster must not use until it takes over from the original.
//!
//! A restore stores the mark before the objects, and only for those that the cluster never had. The cluster's own objects, and
//! those that get another destination, are therefore not held.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::alerts::Alert;
use crate::devices::Subscription;
use crate::notifications::NotificationSettings;
use crate::tables::TableCatalog;
use crate::tables::names::HELD_PREFIX;
use crate::tables::objects::Object;

/// Explains why a message is not sent.
pub const HELD_BACK: &str =
    "held back in this restored copy; if it replaces the original, run `overlay restore --take-over`";

/// The held destinations.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    /// The digest of each destination with the name of its object.
    pub digests: BTreeSet<String>,
}

impl Object for Held {
    const PREFIX: &'static str = HELD_PREFIX;
}

impl Held {
    /// The name of the only object of this kind.
    pub const NAME: &'static str = "destinations";

    /// Returns the stored mark, or an empty one.
    pub fn of(catalog: &TableCatalog) -> Held {
        catalog.object(Self::NAME).unwrap_or_default()
    }

    /// Holds a destination of the object `name`.
    pub fn insert(&mut self, name: &str, destination: &str) {
        self.digests.insert(digest(name, destination));
    }

    /// Returns whether a destination of the object `name` is held.
    pub fn contains(&self, name: &str, destination: &str) -> bool {
        self.digests.contains(&digest(name, destination))
    }

    /// Returns whether an object of `catalog` still has a held destination.
    pub fn holds_any(&self, catalog: &TableCatalog) -> bool {
        let settings = NotificationSettings::of(catalog);
        let mut destinations = settings.destinations().into_iter().chain(settings.heartbeat.clone());
        let is_held = |Alert { rule, .. }: &Alert| rule.webhook.iter().any(|url| self.contains(&rule.name, url));
        destinations.any(|destination| self.contains(NotificationSettings::NAME, &destination))
            || catalog.objects().iter().any(is_held)
            || catalog.objects().iter().any(|it: &Subscription| self.contains(&it.name, &it.url))
    }

    pub fn is_empty(&self) -> bool {
        self.digests.is_empty()
    }
}

fn digest(name: &str, destination: &str) -> String {
    format!("{:016x}", xxh3_64(format!("{name} {destination}").as_bytes()))
}
