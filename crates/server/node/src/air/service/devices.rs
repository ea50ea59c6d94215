//! Adds, lists and removes devices on the Leader, for the command line and the console.
//!
//! A device is its token. Adding one creates the token last and removing one revokes it first, so a request that fails
//! midway lets nothing write, and can be repeated.
//!
//! Invariant: a device that a caretaker adds has one site, which had no readings of others, and a mapping of its own.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use overlay_air_quality::operations::cluster::Cluster;
use overlay_air_quality::operations::error::OperationError;
use overlay_air_quality::operations::site::{Edit, parse_position};
use overlay_air_quality::reserved_names::owner;
use overlay_cluster::devices::{DeviceGrant, HOME_ASSISTANT, LINE_PROTOCOL, StoredMapping, Subscription};
use overlay_cluster::tables::objects::Object;
use overlay_cluster::tokens::{AccessRole, AccessToken};
use overlay_config::is_name;
use overlay_core::Team;
use overlay_core::api::failure::Failure;
use overlay_core::api::table_scope::TableScope;
use overlay_core::public_list::PublicList;
use overlay_core::quote::{identifier, literal};
use overlay_devices::declare::undeclared_column;
use overlay_devices::{Mapping, SITE_TAG};
use overlay_host::os;
use overlay_membership::context::CONFIRMATION_TIMEOUT;
use overlay_transport::credential::{Credential, DEVICE_TOKEN_DIGITS, TOKEN_PREFIX, token_hash};
use overlay_transport::devices::{DeviceKind, DeviceReply, DeviceRequest, DeviceStatus, KeyAssignment, NewDevice};
use overlay_transport::principal::Principal;
use overlay_transport::services::{ClientService, TableService};
use url::Url;

use super::device_settings::{endpoints, public_name_note, settings};
use super::instruments::TableInstruments;
use super::operations::{Leader, NodeCluster};
use crate::air::write::device_records::device_id;
use crate::air::write::instruments::InstrumentCache;
use crate::members::token_requests;
use crate::services::objects::checks::{TEXT_BYTES_MAX, check_length, check_reach, invalid, require};
use crate::write::check_table_name;
use crate::write::entry::objects::update_everywhere;
use crate::write::permissions::check_token;
use crate::write::writer::TableWriter;

/// The maximum number of subscriptions. Each has a connection and a task on the Leader.
const SUBSCRIPTIONS_MAX: usize = 50;
const KINDS_WITHOUT_MAPPING: [(&str, &str); 2] =
    [(LINE_PROTOCOL, "InfluxDB line protocol"), (HOME_ASSISTANT, "Home Assistant")];

/// Applies the requests about devices.
pub(crate) struct DeviceManager {
    pub writer: Arc<TableWriter>,
    pub instruments: Arc<InstrumentCache>,
    pub tables: Arc<dyn TableService>,
    pub queries: Arc<dyn ClientService>,
    /// The configured address of this node's listener for devices.
    pub listener: Option<SocketAddr>,
    /// Held during a change, because each depends on the state that the previous one has left.
    pub turn: tokio::sync::Mutex<()>,
}

impl DeviceManager {
    /// Applies a request of a caretaker or an administrator.
    pub async fn manage(&self, request: DeviceRequest, caller: &Principal) -> Result<DeviceReply, Failure> {
        // The console polls the list, which would fill the log with audit lines.
        if request == DeviceRequest::List && caller.may_tend() {
            return Ok(self.list(caller).await);
        }
        let action = match &request {
            DeviceRequest::List => "list devices".to_owned(),
            DeviceRequest::Add { name, .. } => format!("add the device {}", checked_name(name)?),
            DeviceRequest::Remove { name } => format!("remove the device {}", checked_name(name)?),
            DeviceRequest::Assign { name, .. } => format!("assign a key of the device {}", checked_name(name)?),
            DeviceRequest::Record { table, .. } => format!("record the instruments of {table}"),
        };
        // These rewrite stored readings, or change what their columns mean.
        let affects_readings = matches!(request, DeviceRequest::Assign { .. } | DeviceRequest::Record { .. });
        require(caller, if affects_readings { AccessRole::Admin } else { AccessRole::Caretaker }, &action)?;
        let _turn = self.turn.lock().await;
        self.writer.node.ensure_writable("devices are managed").await?;
        check_token(&self.writer.node, caller)?;
        match request {
            DeviceRequest::List => {}
            DeviceRequest::Add { name, device, random_digits } => {
                return self.add(&name, &device, &random_digits, caller).await;
            }
            DeviceRequest::Remove { name } => self.remove(&name, caller).await?,
            DeviceRequest::Assign { name, assignment } => return self.assign(&name, &assignment, caller).await,
            DeviceRequest::Record { table, findings } => self.instruments_of(&table, caller).record(&findings).await?,
        }
        Ok(DeviceReply::default())
    }

    async fn list(&self, caller: &Principal) -> DeviceReply {
        let report = self.queries.write_report(false).await;
        let last_writes = BTreeMap::from_iter(report.tokens.iter().map(|token| (&token.name, token.last_write)));
        let subscriptions: Vec<Subscription> = self.writer.current_catalog().objects();
        let mut devices = Vec::new();
        let mut statuses = BTreeMap::new();
        for token in self.valid_tokens() {
            let Some(grant) = token.device.clone() else { continue };
            let of_table = statuses
                .entry(grant.table.clone())
                .or_insert_with(|| self.instruments_of(&grant.table, caller).statuses());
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
                instruments: of_table.remove(&device_id(&token)).unwrap_or_default(),
                name: token.name,
            });
        }
        devices.sort_by(|a, b| a.name.cmp(&b.name));
        DeviceReply { devices, kinds: kinds(), unreachable: report.unreachable, ..DeviceReply::default() }
    }

    async fn add(&self, name: &str, new: &NewDevice, digits: &str, caller: &Principal) -> Result<DeviceReply, Failure> {
        let node = &self.writer.node;
        let secret = format!("{TOKEN_PREFIX}{digits:.DEVICE_TOKEN_DIGITS$}");
        Credential::token(&secret).ok_or_else(|| invalid("the request has no random digits for the token"))?;
        let hash = token_hash(&secret);
        let is_rival = |other: &AccessToken| other.hash != hash && object_name(&other.name) == object_name(name);
        let rival = self.valid_tokens().into_iter().find(is_rival);
        let caretaker = match &rival {
            Some(rival) => self.check_own(rival, caller).map_err(|_| name_in_use(rival))?,
            None => caller.caretaker_name().map(str::to_owned),
        };
        let own_mapping = new.mapping.as_deref().map(parse_mapping).transpose()?;
        let kind = match &own_mapping {
            Some(mapping) => stored_name(mapping, name, caretaker.is_some())?,
            None => new.kind.clone(),
        };
        if own_mapping.is_none() && kinds().iter().all(|known| known.name != kind) {
            let names = Vec::from_iter(kinds().into_iter().map(|known| known.name)).join(", ");
            return Err(invalid(format!("unknown kind \"{kind:.64}\"; use a mapping file, or one of {names}")));
        }
        let mapping = own_mapping.as_ref().or(Mapping::shipped(&kind).map(Arc::as_ref));
        let subscription = subscription(name, new, mapping, caretaker.is_some())?;
        let has_wildcard = subscription.as_ref().is_some_and(|subscription| subscription.topic.contains(['+', '#']));
        let requested = grant(name, new, kind, has_wildcard)?;
        let grant = DeviceGrant { table: self.destination(&requested, mapping, caller)?, ..requested.clone() };
        let network = self.instruments_of(&requested.table, caller).network();
        if let Some(caretaker) = caller.caretaker_name() {
            self.check_confined(&grant, mapping, &network, caretaker, caller).await?;
        }
        if let Some(url) = &new.broker {
            check_reach(caller, url).await?;
        }
        let token = AccessToken {
            is_revoked: false,
            hash,
            name: name.to_owned(),
            team: self.team(new.team.as_deref())?,
            role: AccessRole::Append,
            created_s: os::unix_time().as_secs(),
            expires_s: None,
            tables: TableScope::new(vec![grant.table.clone()]).map_err(invalid)?,
            device: Some(grant.clone()),
            person: None,
            is_for_sensors: false,
        };
        let stored = new.mapping.clone().map(|toml| StoredMapping { toml });
        let is_new_mapping = stored.is_some() && stored != node.membership.catalog().current().object(grant.kind());
        let warning = if is_new_mapping { self.check_other_users(name, &grant, caller)? } else { None };
        if let Some(rival) = rival {
            if !is_new_mapping || rival.device != token.device {
                return Err(name_in_use(&rival));
            }
            self.store(grant.kind(), stored, caller).await?;
            let mut notes =
                vec![format!("replaced only the mapping {}; {name} keeps its token and site", grant.kind())];
            notes.extend(warning);
            return Ok(DeviceReply { notes, ..DeviceReply::default() });
        }
        let subscriptions: Vec<Subscription> = node.membership.catalog().current().objects();
        let other_count = subscriptions.iter().filter(|other| other.token_name != name).count();
        if subscription.is_some() && other_count >= SUBSCRIPTIONS_MAX {
            return Err(invalid(format!("{SUBSCRIPTIONS_MAX} subscriptions are the limit; remove one")));
        }

        let instruments = self.instruments_of(&grant.table, caller);
        if let Some(site) = &grant.site {
            self.add_site(&network, site, new, caller).await?;
            instruments.set_caretaker(site, caretaker).await?;
        }
        instruments.place(&token, new.status.as_deref()).await?;
        if grant.table != requested.table {
            instruments.make_companion().await?;
        }
        if stored.is_some() {
            self.store(grant.kind(), stored, caller).await?;
        }
        self.store(&object_name(name), subscription.clone(), caller).await?;
        token_requests::create(node, token).await?;

        let list = self.writer.current_catalog().public_list(&network).unwrap_or_default();
        let mut notes = vec![site_note(name, &grant, new, mapping), listing_note(&list, &network, &grant)];
        notes.extend(warning);
        if grant.table != requested.table {
            let [asked, chosen] = [&requested.table, &grant.table];
            notes.push(format!("{asked} has other columns, so the views of {network} read {chosen} too"));
        }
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
        let credential = settings.split([' ', '\n', '"', '\'', ';']).find(|word| word.contains(&*secret));
        let credential = credential.unwrap_or_default().to_owned();
        Ok(DeviceReply { settings, credential, notes, ..DeviceReply::default() })
    }

    /// Returns the caretaker who has added the device of a token. Fails if the caller is another caretaker.
    fn check_own(&self, token: &AccessToken, caller: &Principal) -> Result<Option<String>, Failure> {
        let owner = match &token.device {
            Some(DeviceGrant { table, site: Some(site), .. }) => self.instruments_of(table, caller).caretaker(site),
            _ => None,
        };
        if caller.caretaker_name().is_some() && caller.caretaker_name() != owner.as_deref() {
            return Err(caller.deny(&format!("change {}, which someone else has added", token.name)));
        }
        Ok(owner)
    }

    /// Fails if the new device of a caretaker could write the site of someone else, or give their numbers a meaning.
    async fn check_confined(
        &self,
        grant: &DeviceGrant,
        mapping: Option<&Mapping>,
        network: &str,
        caretaker: &str,
        caller: &Principal,
    ) -> Result<(), Failure> {
        let table = &grant.table;
        let site = grant.site.as_ref().ok_or_else(|| caller.deny("add a gateway, which can write any site"))?;
        let instruments = self.instruments_of(table, caller);
        let mut sources = Vec::new();
        if let Some(schema) = instruments.schema() {
            let columns = mapping.map(|mapping| mapping.columns.clone()).unwrap_or_default();
            if let Some(column) = undeclared_column(&schema, columns) {
                return Err(caller.deny(&format!("give the stored column {column} a meaning")));
            }
            if schema.series_key.iter().all(|&index| schema.columns[index].name != SITE_TAG) {
                return Err(caller.deny(&format!("add a device to {table}, whose key lacks {SITE_TAG}")));
            }
            sources.push((table.clone(), SITE_TAG));
        }
        if instruments.caretaker(site).as_deref() == Some(caretaker) {
            return Ok(());
        }
        // Equal IDs in the tables of a network are one site.
        if self.instruments_of(network, caller).has_views() {
            sources.push((format!("{network}_sites"), "site_id"));
        }
        let cluster = NodeCluster::new(&self.writer, &self.queries, caller, Leader::Unused);
        for (source, column) in sources {
            let sql = format!("SELECT 1 FROM {} WHERE {column}::text = {} LIMIT 1", identifier(&source), literal(site));
            if cluster.query(sql).await?.iter().any(|batch| batch.num_rows() > 0) {
                return Err(invalid(format!("the site {site} has the readings of someone else; use another name")));
            }
        }
        Ok(())
    }

    /// Returns a warning if other devices use the mapping that the device `name` replaces. Fails then for a caretaker.
    fn check_other_users(
        &self,
        name: &str,
        grant: &DeviceGrant,
        caller: &Principal,
    ) -> Result<Option<String>, Failure> {
        let mut others = Vec::new();
        for token in self.valid_tokens() {
            if token.name != name && token.device.is_some_and(|other| other.mapping == grant.mapping) {
                others.push(token.name);
            }
        }
        if others.is_empty() {
            return Ok(None);
        }
        others.sort();
        let change = format!("the mapping {} of {}", grant.kind(), others.join(", "));
        if caller.caretaker_name().is_some() {
            return Err(caller.deny(&format!("replace {change}")));
        }
        Ok(Some(format!("warning: this also replaced {change}; to keep mappings apart, change the name in the file")))
    }

    /// Returns the table for a new device. Fails if there is none, or if its mapping would redefine a column there.
    fn destination(
        &self,
        grant: &DeviceGrant,
        mapping: Option<&Mapping>,
        caller: &Principal,
    ) -> Result<String, Failure> {
        let table = &grant.table;
        check_table_name(table).map_err(invalid)?;
        if owner(table).is_some() {
            return Err(invalid(format!("the suffix of {table} is reserved for views; choose another table")));
        }
        let destination = self.instruments_of(table, caller).destination(grant.kind(), mapping)?;
        if let Some(mapping) = mapping {
            let mut others = Vec::from_iter(self.valid_tokens().into_iter().filter_map(|token| token.device));
            others.retain(|other| other.mapping != grant.mapping);
            self.instruments_of(&destination, caller).check_columns(&mapping.columns, &others)?;
        }
        Ok(destination)
    }

    async fn assign(&self, name: &str, assignment: &KeyAssignment, caller: &Principal) -> Result<DeviceReply, Failure> {
        let token = self.valid_tokens().into_iter().find(|token| token.name == name).ok_or_else(|| no_device(name))?;
        let grant = token.device.as_ref().ok_or_else(|| no_device(name))?;
        if grant.kind() == HOME_ASSISTANT {
            return Err(invalid(format!("Home Assistant has no keys; use `overlay table declare {}`", grant.table)));
        }
        check_length("the key", &assignment.key, TEXT_BYTES_MAX)?;
        let notes = self.instruments_of(&grant.table, caller).assign(&device_id(&token), grant, assignment).await?;
        Ok(DeviceReply { notes, ..DeviceReply::default() })
    }

    fn instruments_of<'a>(&'a self, table: &'a str, caller: &'a Principal) -> TableInstruments<'a> {
        let DeviceManager { writer, instruments, tables, queries, .. } = self;
        TableInstruments {
            writer,
            cache: instruments,
            tables: tables.as_ref(),
            queries: queries.as_ref(),
            table,
            caller,
        }
    }

    fn team(&self, requested: Option<&str>) -> Result<Team, Failure> {
        let teams = &self.writer.node.membership.config().teams;
        let team = teams.keys().find(|team| requested.is_none_or(|name| team.as_str() == name));
        team.cloned().ok_or_else(|| invalid(format!("team {:.64} does not exist", requested.unwrap_or_default())))
    }

    /// Adds an edit as `overlay site --add` does, but also if the table of readings does not exist yet.
    async fn add_site(&self, table: &str, site: &str, new: &NewDevice, caller: &Principal) -> Result<(), Failure> {
        let position = new.position.as_deref().map(parse_position).transpose().map_err(OperationError::from)?;
        let name = new.site_name.clone();
        let edit = Edit { site_id: site.to_owned(), name, position, status: new.status.clone(), from: None };
        let cluster = NodeCluster::new(&self.writer, &self.queries, caller, Leader::Local(self.tables.as_ref()));
        Ok(edit.store_in_advance(&cluster, table).await?)
    }

    /// Revokes a device's token, and removes the objects that only it uses. Its site and its readings stay.
    async fn remove(&self, name: &str, caller: &Principal) -> Result<(), Failure> {
        let node = &self.writer.node;
        let mut named = token_requests::list(node).await?;
        named.retain(|token| token.name == name);
        // A revoked device may still have a subscription and a mapping.
        let is_revoked = named.iter().all(|token| token.is_revoked);
        for token in named.iter().filter(|token| is_revoked || !token.is_revoked) {
            self.check_own(token, caller)?;
        }
        let is_other = |token: &AccessToken| token.device.is_none() && !token.is_revoked;
        let subscription: Option<Subscription> = node.membership.catalog().current().object(&object_name(name));
        let is_subscribed = subscription.is_some_and(|subscription| subscription.token_name == name);
        if named.iter().any(|token| token.device.is_some()) && !named.iter().any(is_other) {
            token_requests::revoke(node, name).await?;
        } else if !is_subscribed {
            return Err(no_device(name));
        }
        if is_subscribed {
            self.store::<Subscription>(&object_name(name), None, caller).await?;
        }
        let remaining = self.valid_tokens();
        // The other side of a split may have added a device with the same mapping.
        let knows_all_devices = node.membership.confirm_current(CONFIRMATION_TIMEOUT).await.is_ok();
        for grant in named.into_iter().filter_map(|token| token.device) {
            self.instruments_of(&grant.table, caller).retain(&remaining).await?;
            let is_stored = node.membership.catalog().current().object::<StoredMapping>(grant.kind()).is_some();
            let is_used = remaining.iter().flat_map(|token| &token.device).any(|other| other.mapping == grant.mapping);
            if is_stored && knows_all_devices && !is_used {
                self.store::<StoredMapping>(grant.kind(), None, caller).await?;
            }
        }
        Ok(())
    }

    async fn store<T>(&self, name: &str, object: Option<T>, caller: &Principal) -> Result<(), Failure>
    where
        T: Object + Clone + PartialEq + Send + Sync,
    {
        update_everywhere::<T>(&self.writer, name, self.writer.new_change_id()?, caller, |_, _| Ok(object.clone()))
            .await
    }

    fn valid_tokens(&self) -> Vec<AccessToken> {
        let mut tokens = self.writer.node.membership.tokens().table().read().to_vec();
        let now_s = os::unix_time().as_secs();
        tokens.retain(|token| token.invalid_state(now_s).is_none());
        tokens
    }
}

/// Returns the built-in kinds.
fn kinds() -> Vec<DeviceKind> {
    let mut kinds = Vec::new();
    for mapping in Mapping::all_shipped() {
        kinds.push(DeviceKind {
            name: mapping.name.clone(),
            title: mapping.title.clone(),
            topic: mapping.subscribe.clone(),
            is_gateway: mapping.is_gateway,
            sends_position: mapping.sends_position,
        });
    }
    for (name, title) in KINDS_WITHOUT_MAPPING {
        kinds.push(DeviceKind { name: name.to_owned(), title: title.to_owned(), ..DeviceKind::default() });
    }
    kinds
}

fn name_in_use(token: &AccessToken) -> Failure {
    invalid(format!("a device or token named {} exists; use another name", token.name))
}

fn no_device(name: &str) -> Failure {
    invalid(format!("no device is named {name}; see `overlay device list`"))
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
    checked_name(&mapping.name)?;
    Ok(mapping)
}

/// Returns the name of the object for the mapping of a device. Only the devices of administrators share theirs.
fn stored_name(mapping: &Mapping, device: &str, has_caretaker: bool) -> Result<String, Failure> {
    let name = object_name(&mapping.name);
    if has_caretaker {
        // An entry of the catalog leaves 47 characters, and the name of a device has up to 32.
        return Ok(format!("{name:.11}_of_{}", object_name(device)));
    }
    if kinds().iter().any(|kind| object_name(&kind.name) == name) {
        return Err(invalid(format!("the mapping {} is built in; change the name in your file", mapping.name)));
    }
    Ok(name)
}

fn subscription(
    name: &str,
    new: &NewDevice,
    mapping: Option<&Mapping>,
    is_public_only: bool,
) -> Result<Option<Subscription>, Failure> {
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
    Ok(Some(Subscription {
        name: object_name(name),
        url: url.clone(),
        topic,
        token_name: name.to_owned(),
        is_public_only,
    }))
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

/// Says whether the public will see the readings of a new device.
fn listing_note(list: &PublicList, network: &str, grant: &DeviceGrant) -> String {
    match &grant.site {
        Some(site) if list.accepted.contains(site) => {
            format!("the site {site} is on the public list of {network}, so this device's readings will be public")
        }
        Some(site) if list.is_withdrawn(site) => {
            format!("the site {site} was made private, and stays off the public list")
        }
        _ if list.is_started => format!("a new site is not public until you run `overlay site {network} --accept`"),
        _ => format!("no site is public until you run `overlay publish {network}`"),
    }
}

/// Describes a subscription without its credentials.
fn describe(subscription: &Subscription) -> String {
    let address = subscription.url.rsplit('@').next().unwrap_or_default();
    format!("{} at {}", subscription.topic, address.rsplit("://").next().unwrap_or_default())
}
