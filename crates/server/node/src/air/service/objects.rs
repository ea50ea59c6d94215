//! Validates and applies the requests that change alerts and public pages.

use std::ops::RangeInclusive;
use std::sync::Arc;

use overlay_air_quality::{health, monitoring};
use overlay_cluster::alerts::{Alert, AlertRule, InstanceKind, Template};
use overlay_cluster::notifications::NotificationSettings;
use overlay_cluster::publications::{Publication, StreetMap};
use overlay_cluster::tables::ChangeId;
use overlay_cluster::tables::history::format_time;
use overlay_cluster::tokens::AccessRole;
use overlay_config::tile_origin;
use overlay_core::TableSchema;
use overlay_core::api::failure::Failure;
use overlay_transport::cluster_key::ClusterKey;
use overlay_transport::connector::SharedConnector;
use overlay_transport::objects::{NewAlert, Pause, TestDelivery};
use overlay_transport::principal::Principal;

use super::alerts::Alerts;
use super::devices::DeviceManager;
use crate::notify::channels::{check_destination, web_origin};
use crate::services::objects::checks::{TEXT_BYTES_MAX, check_length, check_name, check_reach, invalid, require};
use crate::write::entry::objects::{update_everywhere, update_object};
use crate::write::transaction::update_list;
use crate::write::writer::TableWriter;

const ALERTS_MAX: usize = 50;
/// The maximum length of an alert's title, which starts every message.
const TITLE_BYTES_MAX: usize = 200;
/// The maximum length of an alert's statement.
const SQL_BYTES_MAX: usize = 8 << 10;
/// The maximum length of the sites of an alert as JSON. Both statements of its template repeat them.
const SITES_BYTES_MAX: usize = 4000;
/// The maximum length of all public names of a page, with the IDs of their sites.
const SITE_NAMES_BYTES_MAX: usize = 16_000;
const INTERVAL_S: RangeInclusive<u32> = 1..=86_400;
pub(super) const INTERVAL_S_DEFAULT: u32 = 60;
pub(super) const STALE_AFTER_S_DEFAULT: u32 = 3600;
const ONE_CONDITION: &str = "an alert needs exactly one of sql, silent_s, aqi, stuck_s and health";

/// Manages the alerts, public pages, networks and devices, on the Leader.
pub struct AirManager {
    pub writer: Arc<TableWriter>,
    pub alerts: Arc<Alerts>,
    pub devices: DeviceManager,
    pub connector: SharedConnector,
    pub key: ClusterKey,
}

impl AirManager {
    /// Adds or replaces an alert, or removes it if `new` is `None`.
    pub async fn change_alert(
        &self,
        name: &str,
        mut new: Option<NewAlert>,
        change: ChangeId,
        caller: &Principal,
    ) -> Result<(), Failure> {
        require_for_change(caller, name)?;
        if let Some(webhook) = new.as_ref().and_then(|new| new.webhook.as_ref()) {
            require(caller, AccessRole::Caretaker, &format!("set the webhook of {name}"))?;
            check_reach(caller, webhook).await?;
        }
        let keeps_webhook = new.as_ref().is_some_and(|new| new.keeps_webhook);
        if let Some(new) = &mut new
            && !new.sites.is_empty()
        {
            new.sites = self.site_ids(new).await?;
        }
        let rule = new.map(|new| self.rule(name, new, caller)).transpose()?;
        if let Some(rule) = &rule
            && let Some((InstanceKind::Error, message)) = self.alerts.evaluate(rule).await.problem
        {
            return Err(invalid(message));
        }
        let unix_ms = self.writer.node.membership.unix_ms();
        let update = update_object(&self.writer, name, change, caller, |existing: Option<Alert>, catalog| {
            if let Some(alert) = &existing {
                require_for_webhook(caller, alert)?;
            }
            match (existing, rule.clone()) {
                (None, None) => Err(no_alert(name)),
                (Some(_), None) => Ok(None),
                (None, Some(_)) if keeps_webhook => Err(invalid(format!("the alert {name} was removed; add it again"))),
                (None, Some(_)) if catalog.objects::<Alert>().len() >= ALERTS_MAX => {
                    Err(invalid(format!("there are {ALERTS_MAX} alerts, which is the limit; remove one first")))
                }
                (None, Some(rule)) => Ok(Some(Alert::new(rule))),
                (Some(mut alert), Some(mut rule)) => {
                    if keeps_webhook {
                        rule.webhook.clone_from(&alert.rule.webhook);
                        rule.is_public_only = alert.rule.is_public_only;
                    }
                    alert.redefine(rule, unix_ms);
                    Ok(Some(alert))
                }
            }
        });
        update.await
    }

    /// Pauses the notifications of an alert, or resumes them if `pause` is `None`.
    pub async fn pause_alert(
        &self,
        name: &str,
        pause: Option<Pause>,
        change: ChangeId,
        caller: &Principal,
    ) -> Result<(), Failure> {
        require_for_change(caller, name)?;
        let unix_ms = self.writer.node.membership.unix_ms();
        let paused_until = pause.map(|pause| match pause {
            Pause::Until(until) => until,
            Pause::ForS(seconds) => unix_ms + 1000 * u64::from(seconds),
        });
        if let Some(until) = paused_until.filter(|&until| until <= unix_ms) {
            return Err(invalid(format!("the pause would end at {}; choose a future time", format_time(until))));
        }
        let update = update_object(&self.writer, name, change, caller, |existing: Option<Alert>, _| {
            let mut alert = existing.ok_or_else(|| no_alert(name))?;
            require_for_webhook(caller, &alert)?;
            alert.rule.paused_until = paused_until;
            Ok(Some(alert))
        });
        update.await
    }

    /// Returns the IDs of the sites to which a new alert is limited.
    async fn site_ids(&self, new: &NewAlert) -> Result<Vec<String>, Failure> {
        if new.sql.is_some() {
            return Err(invalid("only a template can be limited to sites; select them in the statement"));
        }
        let ids = self.alerts.find_sites(self.with_views(new.table.as_deref())?, &new.sites).await?;
        check_length("the list of sites", &serde_json::json!(ids).to_string(), SITES_BYTES_MAX)?;
        Ok(ids)
    }

    /// Posts a test message to the webhook of an alert.
    pub async fn test_alert(&self, name: &str, caller: &Principal) -> Result<TestDelivery, Failure> {
        check_name(name)?;
        require(caller, AccessRole::Caretaker, &format!("test the alert {name}"))?;
        let alert: Option<Alert> = self.writer.current_catalog().object(name);
        self.alerts.test(alert.ok_or_else(|| no_alert(name))?).await
    }

    /// Expands a template, applies the defaults, and checks the limits.
    fn rule(&self, name: &str, new: NewAlert, caller: &Principal) -> Result<AlertRule, Failure> {
        if new.index.is_some() && new.aqi.is_none() {
            return Err(invalid("only the template aqi has an index; omit it"));
        }
        let table = new.table.as_deref();
        let template = match (&new.sql, new.silent_s, new.aqi, new.stuck_s, new.health) {
            (Some(_), None, None, None, false) => None,
            (None, Some(seconds), None, None, false) => Some(Template::Silent { seconds }),
            (None, None, Some(lowest), None, false) => Some(self.aqi_template(&new, lowest)?),
            (None, None, None, Some(seconds), false) => Some(Template::Stuck { seconds }),
            (None, None, None, None, true) => Some(Template::Health),
            _ => return Err(invalid(ONE_CONDITION)),
        };
        let stale_after_s = new.stale_after_s.unwrap_or(STALE_AFTER_S_DEFAULT);
        let (sql, check) = match template {
            Some(template) => {
                monitoring::alert_statements(self.with_views(table)?, template, stale_after_s, &new.sites)?
            }
            None => (new.sql.unwrap_or_default(), None),
        };
        check_length("the title", new.title.as_deref().unwrap_or_default(), TITLE_BYTES_MAX)?;
        check_length("the statement", &sql, SQL_BYTES_MAX)?;
        let interval_s =
            new.interval_s.unwrap_or(if new.health { health::ALERT_INTERVAL_S } else { INTERVAL_S_DEFAULT });
        if !INTERVAL_S.contains(&interval_s) {
            return Err(invalid(format!("the interval is {interval_s} s; choose one from 1 s to 1 day")));
        }
        if let Some(webhook) = &new.webhook {
            check_length("the webhook", webhook, TEXT_BYTES_MAX)?;
            let settings = NotificationSettings::of(&self.writer.current_catalog());
            check_destination(webhook, &settings).map_err(invalid)?;
        }
        if let Some(table) = table
            && self.schema(table)?.time_column().is_none()
        {
            return Err(invalid(format!("table {table:?} has no time column, so it cannot be stale; omit it")));
        }
        Ok(AlertRule {
            name: name.to_owned(),
            title: new.title,
            sql,
            interval_s,
            check,
            table: new.table,
            stale_after_s,
            is_template: template.is_some(),
            template,
            is_public_only: new.webhook.is_some() && caller.caretaker_name().is_some(),
            webhook: new.webhook,
            team: caller.billed_team(None),
            sites: new.sites,
            paused_until: None,
        })
    }

    /// Binds a threshold to its index, so that it keeps its meaning when the jurisdiction changes.
    fn aqi_template(&self, new: &NewAlert, lowest: u32) -> Result<Template, Failure> {
        if let Some(index) = new.index {
            return Ok(Template::Aqi { index, lowest });
        }
        let table = self.with_views(new.table.as_deref())?;
        let index = self.writer.current_catalog().network_of(table).rules.jurisdiction().index();
        // Such a threshold was probably meant for the US AQI, and would never be reached.
        if let Some(shown_max) = index.scale().shown_max
            && lowest > shown_max + 1
        {
            return Err(invalid(format!(
                "{table} has the {}, which ends at {shown_max}+; choose at most {}, or name the index of {lowest}",
                index.scale().label,
                shown_max + 1
            )));
        }
        Ok(Template::Aqi { index, lowest })
    }

    /// Publishes a table, or stops that if `new` is `None`.
    pub async fn publish(
        &self,
        table: &str,
        mut new: Option<Publication>,
        change: ChangeId,
        caller: &Principal,
    ) -> Result<(), Failure> {
        check_name(table)?;
        require(caller, AccessRole::Caretaker, &format!("change the public page of {table}"))?;
        if let Some(new) = &mut new {
            self.with_views(Some(table))?;
            check_length("the title", &new.title, TEXT_BYTES_MAX)?;
            check_length("the text", new.text.as_deref().unwrap_or_default(), TEXT_BYTES_MAX)?;
            let names = String::from_iter(new.site_names.iter().flat_map(|(id, name)| [id.as_str(), name]));
            check_length("the list of public names", &names, SITE_NAMES_BYTES_MAX)?;
            if let Some(map) = &new.map {
                check_street_map(map)?;
            }
            check_length("the list of origins", &new.embedders.join(" "), TEXT_BYTES_MAX)?;
            new.embedders = new.embedders.iter().map(|origin| embedder(origin)).collect::<Result<_, _>>()?;
            new.salt = self.writer.node.new_query_id()?.to_string();
            new.has_list = true;
        }
        let update =
            update_everywhere(&self.writer, table, change, caller, |existing: Option<Publication>, catalog| {
                if new.is_some() {
                    catalog.check_not_added(table)?;
                }
                let index = Publication::index_for(table, catalog);
                match (existing, new.clone().map(|page| Publication { index, ..page })) {
                    (None, None) => Err(invalid(format!("table {table} is not published; see `overlay publish`"))),
                    // Links to a site stay valid.
                    (Some(Publication { salt, has_list, .. }), Some(new)) => {
                        Ok(Some(Publication { salt, has_list, ..new }))
                    }
                    (_, new) => Ok(new),
                }
            });
        update.await?;
        if self.writer.current_catalog().object(table).is_some_and(|page: Publication| page.has_list) {
            update_list(&self.writer, table, |list| list.is_started = true).await?;
        }
        Ok(())
    }

    /// Returns `table` if it has the air-quality views.
    pub(super) fn with_views<'a>(&self, table: Option<&'a str>) -> Result<&'a str, Failure> {
        let table = table.ok_or_else(|| invalid("a template needs a table"))?;
        monitoring::check_views(table, &self.schema(table)?)?;
        Ok(table)
    }

    fn schema(&self, table: &str) -> Result<TableSchema, Failure> {
        let schema = self.alerts.schema(table);
        schema.ok_or_else(|| invalid(format!("table \"{table:.64}\" does not exist; see `overlay table list`")))
    }
}

/// Checks the name of an alert, and that `caller` may change alerts.
fn require_for_change(caller: &Principal, name: &str) -> Result<(), Failure> {
    check_name(name)?;
    let role = if caller.may_tend() { AccessRole::Caretaker } else { AccessRole::Write };
    require(caller, role, &format!("change the alert {name}"))
}

/// Checks that `caller` may change an alert, if it has a webhook.
fn require_for_webhook(caller: &Principal, alert: &Alert) -> Result<(), Failure> {
    if alert.rule.webhook.is_none() {
        return Ok(());
    }
    require(caller, AccessRole::Caretaker, &format!("change the alert {}, which has a webhook", alert.rule.name))
}

fn no_alert(name: &str) -> Failure {
    invalid(format!("no alert is named {name}; see `overlay alert list`"))
}

fn check_street_map(map: &StreetMap) -> Result<(), Failure> {
    check_length("the URL of the street map", &map.tile_url, TEXT_BYTES_MAX)?;
    check_length("the attribution", &map.attribution, TEXT_BYTES_MAX)?;
    if tile_origin(&map.tile_url).is_none() {
        return Err(invalid(format!(
            "invalid street map {:?}: expected a URL with a fixed host, such as https://example.org/{{z}}/{{x}}/{{y}}.png",
            map.tile_url
        )));
    }
    Ok(())
}

/// Converts an origin into a source of the directive `frame-ancestors`.
fn embedder(origin: &str) -> Result<String, Failure> {
    let is_plain = |origin: &String| origin.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-:/".contains(&byte));
    let source = if origin == "*" { Some(origin.to_owned()) } else { web_origin(origin).filter(is_plain) };
    source.ok_or_else(|| invalid(format!("invalid origin {origin:?}: expected * or one like https://example.org")))
}
