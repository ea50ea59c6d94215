//! Adds, lists and removes devices on the Leader, for the command line and the console.
//!
//! A device is its token. Adding one creates the token last and removing one revokes it first, so a request that fails
//! midway lets nothing write, and can be repeated.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use overlay_air_quality::operations::site::{STATUSES, parse_position};
use overlay_air_quality::reserved_names::owner;
use overlay_cluster::devices::{DeviceGrant, HOME_ASSISTANT, LINE_PROTOCOL, StoredMapping, Subscription};
use overlay_cluster::tables::objects::Object;
use overlay_cluster::tokens::{AccessRole, AccessToken};
use overlay_config::is_name;
use overlay_core::api::failure::Failure;
use overlay_core::api::request::{QueryKind, QuerySpec};
use overlay_core::api::table_scope::TableScope;
use overlay_core::{Team, site_edits};
use overlay_devices::{Mapping, SITE_TAG};
use overlay_host::os;
use overlay_transport::credential::{Credential, DEVICE_TOKEN_DIGITS, TOKEN_PREFIX, token_hash};
use overlay_transport::devices::{DeviceReply, DeviceRequest, DeviceStatus, NewDevice};
use overlay_transport::principal::Principal;
use overlay_transport::services::{ClientService, TableEdit, TableService};
use url::Url;

use super::device_settings::{endpoints, public_name_note, settings};
use super::{TEXT_BYTES_MAX, check_length, invalid, require};
use crate::members::token_requests;
use crate::write::check_table_name;
use crate::write::entry::devices::DeviceWriter;
use crate::write::entry::objects::update_object;
use crate::write::permissions::check_token;
use crate::write::writer::TableWriter;

/// The maximum number of subscriptions. Each has a connection and a task on the Leader.
const SUBSCRIPTIONS_MAX: usize = 50;
const KINDS_WITHOUT_MAPPING: [(&str, &str); 2] =
    [(LINE_PROTOCOL, "InfluxDB line protocol"), (HOME_ASSISTANT, "Home Assistant")];

/// Applies the requests about devices.
pub(crate) struct DeviceManager {
    pub writer: Arc<TableWriter>,
    pub messages: Arc<DeviceWriter>,
    pub tables: Arc<dyn TableService>,
    pub queries: Arc<dyn ClientService>,
    /// The configured address of this node's listener for devices.
    pub listener: Option<SocketAddr>,
    /// Held during a change, because each depends on the state that the previous one has left.
    pub turn: tokio::sync::Mutex<()>,
}

impl DeviceManager {
    /// Applies a request of an administrator.
    pub async fn manage(&self, request: DeviceRequest, caller: &Principal) -> Result<DeviceReply, Failure> {
        // The console polls the list, which would fill the log with audit lines.
        if request == DeviceRequest::List && caller.role() == AccessRole::Admin {
            return Ok(self.list().await);
        }
        let action = match &request {
            DeviceRequest::List => "list devices".to_owned(),
            DeviceRequest::Add { name, .. } => format!("add the device {}", checked_name(name)?),
            DeviceRequest::Remove { name } => format!("remove the device {}", checked_name(name)?),
            DeviceRequest::Declare { table, .. } => format!("declare {table} for a device"),
        };
        require(caller, AccessRole::Admin, &action)?;
        let _turn = self.turn.lock().await;
        self.writer.node.ensure_writable("devices are managed").await?;
        check_token(&self.writer.node, caller)?;
        match request {
            DeviceRequest::List => {}
            DeviceRequest::Add { name, device, random_digits } => {
                return self.add(&name, &device, &random_digits, caller).await;
            }
            DeviceRequest::Remove { name } => self.remove(&name, caller).await?,
            DeviceRequest::Declare { table, kind } => {
                let catalog = self.writer.node.membership.catalog().current();
                if let Some(declaration) = self.messages.next_declaration(&catalog, &table, &kind) {
                    let edit = TableEdit::Declare(Some(Box::new(declaration)));
                    self.tables.edit(&table, edit, self.writer.new_change_id()?, caller).await?;
                }
            }
        }
        Ok(DeviceReply::default())
    }

    async fn list(&self) -> DeviceReply {
        let report = self.queries.write_report(false).await;
        let last_writes = BTreeMap::from_iter(report.tokens.iter().map(|token| (&token.name, token.last_write)));
        let subscriptions: Vec<Subscription> = self.writer.node.membership.catalog().current().objects();
        let mut devices = Vec::new();
        for token in self.valid_tokens() {
            let Some(grant) = token.device else { continue };
            // An earlier device may have had the same name.
            let since_ms = token.created_s * 1000;
            let refusal = report.refusals.iter().find(|refusal| refusal.token.as_ref() == Some(&token.name));
            devices.push(DeviceStatus {
                kind: grant.kind().to_owned(),
                table: grant.table,
                site: grant.site,
                subscription: subscriptions.iter().find(|other| other.token_name == token.name).map(describe),
                last_write: last_writes.get(&token.name).copied().flatten().filter(|write| write.time_ms >= since_ms),
                last_refusal: refusal.filter(|refusal| refusal.time_ms >= since_ms).cloned(),
                name: token.name,
            });
        }
        devices.sort_by(|a, b| a.name.cmp(&b.name));
        DeviceReply { devices, kinds: kinds(), unreachable: report.unreachable, ..DeviceReply::default() }
    }

    async fn add(&self, name: &str, new: &NewDevice, digits: &str, caller: &Principal) -> Result<DeviceReply, Failure> {
        let node = &self.writer.node;
        let own_mapping = new.mapping.as_deref().map(parse_mapping).transpose()?;
        let kind = own_mapping.as_ref().map_or_else(|| new.kind.clone(), |mapping| object_name(&mapping.name));
        if own_mapping.is_none() && kinds().iter().all(|(known, _)| *known != kind) {
            let names = Vec::from_iter(kinds().into_iter().map(|(name, _)| name)).join(", ");
            return Err(invalid(format!("unknown kind \"{kind:.64}\"; use a mapping file, or one of {names}")));
        }
        let mapping = own_mapping.as_ref().or(Mapping::shipped(&kind));
        let subscription = subscription(name, new, mapping)?;
        let has_wildcard = subscription.as_ref().is_some_and(|subscription| subscription.topic.contains(['+', '#']));
        let grant = grant(name, new, kind, has_wildcard)?;
        self.check_table(&grant)?;
        let secret = format!("{TOKEN_PREFIX}{digits:.DEVICE_TOKEN_DIGITS$}");
        Credential::token(&secret).ok_or_else(|| invalid("the request has no random digits for the token"))?;
        let token = AccessToken {
            is_revoked: false,
            hash: token_hash(&secret),
            name: name.to_owned(),
            team: self.team(new.team.as_deref())?,
            role: AccessRole::Append,
            created_s: os::unix_time().as_secs(),
            expires_s: None,
            tables: TableScope::new(vec![grant.table.clone()]).map_err(invalid)?,
            device: Some(grant.clone()),
        };
        let stored = new.mapping.clone().map(|toml| StoredMapping { toml });
        let is_rival = |other: &AccessToken| other.hash != token.hash && object_name(&other.name) == object_name(name);
        if let Some(rival) = self.valid_tokens().into_iter().find(is_rival) {
            let current: Option<StoredMapping> = node.membership.catalog().current().object(grant.kind());
            if stored.is_none() || stored == current || rival.device != token.device {
                return Err(invalid(format!("a device or token named {} exists; use another name", rival.name)));
            }
            self.store(grant.kind(), stored, caller).await?;
            let notes = vec![format!("replaced only the mapping {}; {name} keeps its token and site", grant.kind())];
            return Ok(DeviceReply { notes, ..DeviceReply::default() });
        }
        let subscriptions: Vec<Subscription> = node.membership.catalog().current().objects();
        let other_count = subscriptions.iter().filter(|other| other.token_name != name).count();
        if subscription.is_some() && other_count >= SUBSCRIPTIONS_MAX {
            return Err(invalid(format!("{SUBSCRIPTIONS_MAX} subscriptions are the limit; remove one")));
        }

        if let Some(site) = &grant.site {
            self.add_site(&grant.table, site, new, caller).await?;
        }
        if stored.is_some() {
            self.store(grant.kind(), stored, caller).await?;
        }
        self.store(&object_name(name), subscription.clone(), caller).await?;
        token_requests::create(node, token).await?;

        let mut notes = vec![site_note(name, &grant, new, mapping)];
        if grant.site.is_some() && mapping.is_some_and(|mapping| mapping.is_gateway) {
            notes.push(format!("warning: all its devices become the one site {name}; for several, use --gateway"));
        }
        let settings = match &subscription {
            Some(subscription) => format!("Overlay subscribes to {}.", describe(subscription)),
            None => {
                let at = endpoints(node, self.listener, &mut notes);
                let text = settings(&grant, mapping, &at, &secret, name);
                notes.extend(public_name_note(node.membership.config(), &text, &at[0]));
                text
            }
        };
        Ok(DeviceReply { settings, notes, ..DeviceReply::default() })
    }

    /// Fails if the views of the table would not take their sites from the tag that the grant confines.
    fn check_table(&self, grant: &DeviceGrant) -> Result<(), Failure> {
        let table = &grant.table;
        check_table_name(table).map_err(invalid)?;
        if owner(table).is_some() {
            return Err(invalid(format!("the suffix of {table} is reserved for views; choose another table")));
        }
        let catalog = self.writer.node.membership.catalog().current();
        let Some(version) = catalog.current_version(table) else { return Ok(()) };
        let schema = &version.schema;
        let has_other_site = schema.declaration.as_ref().is_some_and(|it| it.site.column() != Some(SITE_TAG));
        if has_other_site || !schema.has_unique_key || schema.granularity.is_none() {
            return Err(invalid(format!(
                "devices need a table whose key has a time and whose site is {SITE_TAG}, and {table} is not one; choose \
                 another table"
            )));
        }
        Ok(())
    }

    fn team(&self, requested: Option<&str>) -> Result<Team, Failure> {
        let teams = &self.writer.node.membership.config().teams;
        let team = teams.keys().find(|team| requested.is_none_or(|name| team.as_str() == name));
        team.cloned().ok_or_else(|| invalid(format!("team {:.64} does not exist", requested.unwrap_or_default())))
    }

    /// Adds an edit as `overlay site --add` does, but also if the table of readings does not exist yet.
    async fn add_site(&self, table: &str, site: &str, new: &NewDevice, caller: &Principal) -> Result<(), Failure> {
        // The statement escapes nothing, because all its values are checked names and numbers.
        let [north, east] = match new.position.as_deref().map(parse_position) {
            None => ["NULL"; 2].map(str::to_owned),
            Some(Ok(position)) => position.map(|degrees| format!("'{degrees}'")),
            Some(Err(reason)) => return Err(invalid(format!("invalid position: {reason}"))),
        };
        let status = match new.status.as_deref() {
            None => "NULL".to_owned(),
            Some(status) if STATUSES.contains(&status) => format!("'{status}'"),
            Some(_) => return Err(invalid(format!("the status must be one of {}", STATUSES.join(", ")))),
        };
        let edits = site_edits::table_name(table);
        if self.writer.node.membership.catalog().current().current_version(&edits).is_none() {
            self.tables
                .edit(&edits, TableEdit::Create(site_edits::table()), self.writer.new_change_id()?, caller)
                .await?;
        }
        let sql = format!(
            "INSERT INTO {edits} (site_id, from_utc, latitude, longitude, site_status, edited_utc)
            SELECT '{site}', max(from_utc), {north}::float8, {east}::float8, {status}::text, now()
            FROM {edits} WHERE site_id = '{site}' AND from_utc <= now()"
        );
        let spec = caller.permit_write(caller.restrict_query(QuerySpec::new(QueryKind::Sql(sql))))?;
        self.queries.execute(spec, "devices").await.map(drop)
    }

    /// Revokes a device's token, and removes the objects that only it uses. Its site and its readings stay.
    async fn remove(&self, name: &str, caller: &Principal) -> Result<(), Failure> {
        let node = &self.writer.node;
        let mut named = token_requests::list(node).await?;
        named.retain(|token| token.name == name);
        let is_other = |token: &AccessToken| token.device.is_none() && !token.is_revoked;
        let subscription: Option<Subscription> = node.membership.catalog().current().object(&object_name(name));
        let is_subscribed = subscription.is_some_and(|subscription| subscription.token_name == name);
        if named.iter().any(|token| token.device.is_some()) && !named.iter().any(is_other) {
            token_requests::revoke(node, name).await?;
        } else if !is_subscribed {
            return Err(invalid(format!("no device is named {name}; see `overlay device list`")));
        }
        if is_subscribed {
            self.store::<Subscription>(&object_name(name), None, caller).await?;
        }
        let remaining = self.valid_tokens();
        for grant in named.into_iter().filter_map(|token| token.device) {
            let is_stored = node.membership.catalog().current().object::<StoredMapping>(grant.kind()).is_some();
            if is_stored && remaining.iter().flat_map(|token| &token.device).all(|other| other.mapping != grant.mapping)
            {
                self.store::<StoredMapping>(grant.kind(), None, caller).await?;
            }
        }
        Ok(())
    }

    async fn store<T>(&self, name: &str, object: Option<T>, caller: &Principal) -> Result<(), Failure>
    where
        T: Object + Clone + PartialEq + Send + Sync,
    {
        update_object::<T>(&self.writer, name, self.writer.new_change_id()?, caller, |_, _| Ok(object.clone())).await
    }

    fn valid_tokens(&self) -> Vec<AccessToken> {
        let mut tokens = self.writer.node.membership.tokens().table().read().to_vec();
        let now_s = os::unix_time().as_secs();
        tokens.retain(|token| token.invalid_state(now_s).is_none());
        tokens
    }
}

/// Returns the name and the title of each built-in kind.
fn kinds() -> Vec<(String, String)> {
    let shipped = Mapping::all_shipped().iter().map(|mapping| (mapping.name.clone(), mapping.title.clone()));
    shipped.chain(KINDS_WITHOUT_MAPPING.map(|(name, title)| (name.to_owned(), title.to_owned()))).collect()
}

/// Omits an invalid name from the error, because it may be a secret that was passed by mistake.
fn checked_name(name: &str) -> Result<&str, Failure> {
    if is_name(name) { Ok(name) } else { Err(invalid("invalid name: use 1 to 32 characters from A-Z a-z 0-9 _ -")) }
}

/// Converts the name of a device or a mapping to that of its object in the catalog.
fn object_name(name: &str) -> String {
    name.to_ascii_lowercase().replace('-', "_")
}

fn parse_mapping(toml: &str) -> Result<Mapping, Failure> {
    let mapping = Mapping::parse(toml).map_err(|error| invalid(format!("invalid mapping: {error}")))?;
    let name = object_name(checked_name(&mapping.name)?);
    if kinds().iter().any(|(kind, _)| object_name(kind) == name) {
        return Err(invalid(format!("the mapping {} is built in; change the name in your file", mapping.name)));
    }
    Ok(mapping)
}

fn subscription(name: &str, new: &NewDevice, mapping: Option<&Mapping>) -> Result<Option<Subscription>, Failure> {
    let Some(url) = &new.broker else {
        return if new.topic.is_some() { Err(invalid("a topic needs a broker")) } else { Ok(None) };
    };
    let mapping = mapping.ok_or_else(|| invalid("a subscription needs a kind with a mapping"))?;
    check_length("the broker's URL", url, TEXT_BYTES_MAX)?;
    let is_broker = |url: Url| matches!(url.scheme(), "mqtt" | "mqtts") && url.has_host() && url.path().len() <= 1;
    if !Url::parse(url).is_ok_and(is_broker) || url.contains(['?', '#']) {
        return Err(invalid("the broker must be mqtt[s]://[USER:PASSWORD@]HOST[:PORT]; percent-encode / ? # and %"));
    }
    let topic = new.topic.as_deref().or(mapping.subscribe.as_deref());
    let topic = topic.ok_or_else(|| invalid(format!("the mapping {} has no default topic; give one", mapping.name)))?;
    check_length("the topic", topic, TEXT_BYTES_MAX)?;
    // MQTT 3.1.1, section 4.7: a wildcard is a whole level, and `#` is the last.
    let leading = if topic == "#" { "+" } else { topic.strip_suffix("/#").unwrap_or(topic) };
    if topic.is_empty() || leading.split('/').any(|level| level != "+" && level.contains(['+', '#', '\0'])) {
        return Err(invalid(format!("invalid topic {topic:?}: + must be a whole level, and # the last one")));
    }
    let topic = topic.to_owned();
    Ok(Some(Subscription { name: object_name(name), url: url.clone(), topic, token_name: name.to_owned() }))
}

/// Returns the grant of a new device. A topic with a wildcard implies a gateway, unless the user describes one site.
fn grant(name: &str, new: &NewDevice, kind: String, has_wildcard: bool) -> Result<DeviceGrant, Failure> {
    let describes_site = new.position.is_some() || new.status.is_some();
    if describes_site && (new.gateway || (new.broker.is_some() && new.topic.is_none())) {
        return Err(invalid("a gateway or a default topic has many sites; describe each with `overlay site`"));
    }
    let is_gateway = new.gateway || (has_wildcard && !describes_site);
    let default_table = if kind == HOME_ASSISTANT { "home_assistant" } else { "air" };
    Ok(DeviceGrant {
        table: new.table.as_deref().unwrap_or(default_table).to_owned(),
        site: (!is_gateway).then(|| name.to_owned()),
        mapping: (kind != LINE_PROTOCOL).then_some(kind),
    })
}

fn site_note(name: &str, grant: &DeviceGrant, new: &NewDevice, mapping: Option<&Mapping>) -> String {
    let table = &grant.table;
    let sites = if grant.site.is_some() { "its own site" } else { "the sites that its messages name" };
    let added = format!("added {name}, which writes {sites} to the table {table}");
    let sends_position = mapping.is_some_and(|mapping| mapping.sends_position);
    if new.position.is_some() || sends_position || grant.kind() == HOME_ASSISTANT {
        return added;
    }
    let site = grant.site.as_deref().unwrap_or("SITE");
    format!(
        "{added}; no position was given, so unless the readings have one, the map needs \
         `overlay site {table} {site} --position LAT,LON` after the first reading"
    )
}

/// Describes a subscription without its credentials.
fn describe(subscription: &Subscription) -> String {
    let address = subscription.url.rsplit('@').next().unwrap_or_default();
    format!("{} at {}", subscription.topic, address.rsplit("://").next().unwrap_or_default())
}
