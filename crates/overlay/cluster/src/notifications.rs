//! The settings that say where nodes report their problems, and how e-mail is sent.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::tables::TableCatalog;
use crate::tables::names::NOTIFICATION_PREFIX;
use crate::tables::objects::Object;

/// Starts a destination that consists of e-mail addresses.
pub const MAILTO: &str = "mailto:";

/// The settings of a cluster, or a change of them. In a change, `None` keeps a value and an empty string removes it.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NotificationSettings {
    /// The URL to which problems are posted. It is a secret.
    pub webhook: Option<String>,
    /// The addresses to which problems are mailed, separated by commas.
    pub email: Option<String>,
    /// The URL that the Leader requests while it is healthy. It is a secret.
    pub heartbeat: Option<String>,
    /// The mail server, as `HOST` or `HOST:PORT`.
    pub smtp: Option<String>,
    pub user: Option<String>,
    pub password: Option<String>,
    /// The sender's address. The default is `user`.
    pub from: Option<String>,
}

impl fmt::Debug for NotificationSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NotificationSettings").field("smtp", &self.smtp).finish_non_exhaustive()
    }
}

impl Object for NotificationSettings {
    const PREFIX: &'static str = NOTIFICATION_PREFIX;
}

impl NotificationSettings {
    /// The name of the only object of this kind.
    pub const NAME: &'static str = "settings";

    /// Returns the stored settings, or empty ones.
    pub fn of(catalog: &TableCatalog) -> NotificationSettings {
        catalog.object(Self::NAME).unwrap_or_default()
    }

    /// Returns the destinations of problems.
    pub fn destinations(&self) -> Vec<String> {
        let mail = self.email.iter().map(|addresses| format!("{MAILTO}{addresses}"));
        mail.chain(self.webhook.clone()).collect()
    }

    /// Applies a change. A new server or user drops the stored password, so that it cannot be sent elsewhere.
    pub fn changed(self, change: &NotificationSettings) -> NotificationSettings {
        let smtp = changed_value(self.smtp.clone(), &change.smtp);
        let user = changed_value(self.user.clone(), &change.user);
        let password = if smtp == self.smtp && user == self.user { self.password } else { None };
        NotificationSettings {
            webhook: changed_value(self.webhook, &change.webhook),
            email: changed_value(self.email, &change.email),
            heartbeat: changed_value(self.heartbeat, &change.heartbeat),
            smtp,
            user,
            password: changed_value(password, &change.password),
            from: changed_value(self.from, &change.from),
        }
    }
}

fn changed_value(stored: Option<String>, change: &Option<String>) -> Option<String> {
    match change.as_deref().map(str::trim) {
        None => stored,
        Some("") => None,
        Some(value) => Some(value.to_owned()),
    }
}
