//! Handles the simple and the extended query protocol ("Message Flow" in the PostgreSQL manual).
//!
//! A transaction only tracks the status that drivers expect. Every statement reads its own snapshot, and every
//! write is committed at once.

use std::collections::BTreeMap;
use std::convert::identity;
use std::sync::{Arc, OnceLock};

use arrow::datatypes::{Schema, SchemaRef};
use bytes::Bytes;
use overlay_cluster::tokens::AccessRole;
use overlay_columnar::encoding::row_block;
use overlay_core::api::request::{Dialect, QueryKind, QuerySpec, SQL_BYTES_MAX};
use overlay_core::api::response::stale_warning;
use overlay_core::api::write::write_verb;
use overlay_transport::connection_limiter::ConnectionLease;
use overlay_transport::principal::Principal;
use pgwire::api::Type;
use pgwire::messages::PgWireFrontendMessage as Request;
use pgwire::messages::data::{NoData, ParameterDescription};
use pgwire::messages::extendedquery::{
    Bind, BindComplete, CloseComplete, Parse, ParseComplete, PortalSuspended, TARGET_TYPE_BYTE_PORTAL as PORTAL,
    TARGET_TYPE_BYTE_STATEMENT as STATEMENT,
};
use pgwire::messages::response::{CommandComplete, EmptyQueryResponse, ReadyForQuery, TransactionStatus};
use pgwire::messages::startup::ParameterStatus;
use xxhash_rust::xxh3::xxh3_64;

use super::cursor::Cursor;
use super::error::{self, Error, Result};
use super::rows::{self, Formats};
use super::settings::Settings;
use super::socket::Socket;
use super::startup::Login;
use super::statement::{self, Command, Statement};
use super::transaction::Transaction;
use super::{parameters, session_values};

mod copy;
mod dbt;

/// The maximum size of a message: the longest statement, with room for names and types.
const MESSAGE_BYTES_MAX: usize = SQL_BYTES_MAX + (16 << 10);
/// The limits on a session's prepared statements. Drivers cache up to 512.
const STATEMENTS_MAX: usize = 1024;
const STATEMENT_BYTES_MAX: usize = 2 << 20;
/// The maximum number of portals of a session. Each can hold a query and a message of its result.
const PORTALS_MAX: usize = 16;

/// The name of a prepared statement or a portal; `None` for the unnamed one.
type Name = Option<String>;

pub struct Session<'a> {
    login: Login,
    socket: &'a mut Socket,
    settings: Settings,
    /// The settings that `RESET` restores.
    initial_settings: Settings,
    /// The settings that `ROLLBACK` restores.
    settings_at_begin: Option<Settings>,
    /// The values of which the client has been notified.
    reported: BTreeMap<&'static str, String>,
    status: TransactionStatus,
    transaction: Transaction,
    statements: BTreeMap<Name, Prepared>,
    portals: BTreeMap<Name, Portal>,
    /// The tables to drop when the session ends, as their statements have named them.
    temporary_tables: Vec<String>,
}

#[derive(Clone)]
struct Prepared {
    statement: Statement,
    /// `UNKNOWN` where a type has been neither declared nor inferred.
    parameter_types: Vec<Type>,
    result_types: ResultTypes,
    bytes: usize,
}

/// A statement with bound parameters, and its result once it has started.
struct Portal {
    statement: Statement,
    formats: Formats,
    result_types: ResultTypes,
    cursor: Option<Cursor>,
}

/// A digest of the column types that a prepared statement first had. Drivers decode all its results by those types.
#[derive(Clone, Default)]
struct ResultTypes(Arc<OnceLock<u64>>);

impl ResultTypes {
    fn check(&self, schema: &Schema) -> Result<()> {
        let oids = schema.fields().iter().flat_map(|field| rows::postgres_type(field.data_type()).oid().to_be_bytes());
        let digest = xxh3_64(&oids.collect::<Vec<u8>>());
        match *self.0.get_or_init(|| digest) == digest {
            true => Ok(()),
            false => Err(Error::new(error::FEATURE_NOT_SUPPORTED, "cached plan must not change result type")),
        }
    }
}

impl Session<'_> {
    pub fn new(login: Login, settings: Settings, socket: &mut Socket) -> Session<'_> {
        let initial_settings = settings.clone();
        let status = TransactionStatus::Idle;
        Session {
            login,
            socket,
            settings,
            initial_settings,
            settings_at_begin: Default::default(),
            reported: Default::default(),
            status,
            transaction: Default::default(),
            statements: Default::default(),
            portals: Default::default(),
            temporary_tables: Vec::new(),
        }
    }

    /// Handles messages until the client leaves or an error ends the session.
    pub async fn run(mut self) -> Result<()> {
        let outcome = self.handle_messages().await;
        let dropped = self.drop_temporary_tables().await;
        outcome.and(dropped)
    }

    async fn handle_messages(&mut self) -> Result<()> {
        self.report_ready().await?;
        // After an error in the extended protocol, messages are discarded until the next `Sync`.
        let mut is_discarding = false;
        loop {
            let request = self.socket.receive(MESSAGE_BYTES_MAX).await?;
            let _call = self.login.caller.lease.as_ref().map(ConnectionLease::begin_call);
            let ends_exchange = matches!(request, Request::Sync(_) | Request::Query(_));
            let outcome = match request {
                Request::Terminate(_) => return Ok(()),
                Request::Sync(_) => Ok(()),
                _ if is_discarding => continue,
                request => self.handle(request).await,
            };
            is_discarding = outcome.is_err() && !ends_exchange;
            match outcome {
                Ok(()) => {}
                Err(error) if error.is_fatal => return Err(error),
                Err(error) => {
                    if self.status == TransactionStatus::Transaction {
                        self.status = TransactionStatus::Error;
                    }
                    self.socket.send(error.response())?;
                    self.socket.flush().await?;
                }
            }
            if ends_exchange {
                self.report_ready().await?;
            }
        }
    }

    async fn report_ready(&mut self) -> Result<()> {
        if self.status == TransactionStatus::Idle {
            self.portals.clear();
        }
        for (name, value) in self.settings.reported() {
            if self.reported.insert(name, value.to_owned()).as_deref() != Some(value) {
                self.socket.send(ParameterStatus::new(name.to_owned(), value.to_owned()))?;
            }
        }
        self.socket.send(ReadyForQuery::new(self.status))?;
        self.socket.flush().await
    }

    async fn handle(&mut self, request: Request) -> Result<()> {
        match request {
            Request::Query(request) => self.simple_query(&request.query).await,
            Request::Parse(request) => self.parse(request),
            Request::Bind(request) => self.bind(request).await,
            Request::Describe(request) if request.target_type == STATEMENT => self.describe(&request.name).await,
            Request::Describe(request) if request.target_type == PORTAL => {
                let mut portal = self.take_portal(&request.name)?;
                match self.start(&mut portal).await? {
                    Some(schema) => self.socket.send(rows::describe(&schema, &portal.formats))?,
                    None => self.socket.send(NoData::new())?,
                }
                self.portals.insert(request.name, portal);
                Ok(())
            }
            Request::Execute(request) => {
                let mut portal = self.take_portal(&request.name)?;
                let rows_max = usize::try_from(request.max_rows).ok().filter(|rows| *rows > 0);
                self.start(&mut portal).await?;
                self.execute(&mut portal, rows_max.unwrap_or(usize::MAX)).await?;
                self.portals.insert(request.name, portal);
                Ok(())
            }
            Request::Close(request) if request.target_type == STATEMENT => {
                self.statements.remove(&request.name);
                self.socket.send(CloseComplete::new())
            }
            Request::Close(request) if request.target_type == PORTAL => {
                self.portals.remove(&request.name);
                self.socket.send(CloseComplete::new())
            }
            Request::Flush(_) => self.socket.flush().await,
            _ => Err(Error::new(error::PROTOCOL_VIOLATION, "unexpected message").fatal()),
        }
    }

    async fn simple_query(&mut self, sql: &str) -> Result<()> {
        self.portals.remove(&None);
        for statement in statement::split(sql)? {
            let mut portal = Portal {
                statement,
                formats: Default::default(),
                result_types: Default::default(),
                cursor: Default::default(),
            };
            if let Some(schema) = self.start(&mut portal).await? {
                self.socket.send(rows::describe(&schema, &portal.formats))?;
            }
            self.execute(&mut portal, usize::MAX).await?;
            self.socket.flush_if_full().await?;
        }
        Ok(())
    }

    fn parse(&mut self, request: Parse) -> Result<()> {
        let Parse { name, query, type_oids, .. } = request;
        if name.is_some() && self.statements.contains_key(&name) {
            return Err(Error::new(error::DUPLICATE_PREPARED_STATEMENT, "the prepared statement already exists"));
        }
        self.statements.remove(&name);
        let Ok([mut statement]) = <[Statement; 1]>::try_from(statement::split(&query)?) else {
            return Err(Error::new(error::SYNTAX_ERROR, "cannot insert multiple commands into a prepared statement"));
        };
        let mut parameter_types: Vec<Type> =
            type_oids.into_iter().map(|oid| Type::from_oid(oid).unwrap_or(Type::UNKNOWN)).collect();
        if let Some(sql) = statement.sql_mut() {
            parameters::replace_type_lookup(sql, &mut parameter_types);
            let (_, count) = self.login.server.service.number_parameters(sql)?;
            parameter_types.resize(count.max(parameter_types.len()), Type::UNKNOWN);
        }
        let bytes = name.as_ref().map_or(0, String::len) + query.len() + size_of_val(&parameter_types[..]);
        let total_bytes = bytes + self.statements.values().map(|prepared| prepared.bytes).sum::<usize>();
        // The unnamed statement is exempt, so that a client can always send DEALLOCATE.
        if name.is_some() && (self.statements.len() >= STATEMENTS_MAX || total_bytes > STATEMENT_BYTES_MAX) {
            let limit = format!("{STATEMENTS_MAX} prepared statements or {STATEMENT_BYTES_MAX} bytes");
            return Err(Error::new(error::PROGRAM_LIMIT_EXCEEDED, format!("the session has {limit}; close some")));
        }
        self.statements.insert(name, Prepared { statement, parameter_types, result_types: Default::default(), bytes });
        self.socket.send(ParseComplete::new())
    }

    async fn bind(&mut self, request: Bind) -> Result<()> {
        let name = request.portal_name;
        let values = request.parameters;
        self.check_new_portal(&name)?;
        let mut prepared = self.prepared(&request.statement_name)?;
        let count = prepared.parameter_types.len();
        let formats = Formats(request.parameter_format_codes.into());
        if values.len() != count {
            let message = format!("expected {count} parameter values, received {}", values.len());
            return Err(Error::new(error::PROTOCOL_VIOLATION, message));
        }
        formats.check(count)?;
        let needs_type = |index: usize| {
            values[index]
                .as_ref()
                .is_some_and(|value| formats.is_binary(index) || parameters::is_date_with_offset(value))
        };
        let sql = prepared.statement.sql_mut().map_or("", |sql| sql);
        if (0..count).any(|index| prepared.parameter_types[index] == Type::UNKNOWN && needs_type(index))
            || parameters::has_untyped_operand(sql, &prepared.parameter_types)?
        {
            prepared = self.infer_types(&request.statement_name).await?;
        }
        let Prepared { mut statement, parameter_types, result_types, .. } = prepared;
        if let Some(sql) = statement.sql_mut() {
            let decoded = parameter_types.into_iter().zip(values).enumerate().map(|(index, (data_type, value))| {
                let text = value.map(|bytes| parameters::decode(&data_type, &bytes, formats.is_binary(index)));
                Ok((data_type, text.transpose()?))
            });
            *sql = parameters::bind(&*self.login.server.service, sql, &decoded.collect::<Result<Vec<_>>>()?)?;
        }
        let formats = Formats(request.result_column_format_codes.into());
        self.portals.insert(name, Portal { statement, formats, result_types, cursor: None });
        self.socket.send(BindComplete::new())
    }

    fn check_new_portal(&self, name: &Name) -> Result<()> {
        if name.is_some() && self.portals.contains_key(name) {
            return Err(Error::new(error::DUPLICATE_CURSOR, "a portal or cursor of this name already exists"));
        }
        if name.is_some() && self.portals.len() >= PORTALS_MAX {
            let message = format!("the session has {PORTALS_MAX} portals; close some");
            return Err(Error::new(error::PROGRAM_LIMIT_EXCEEDED, message));
        }
        Ok(())
    }

    /// Sends the types of a prepared statement's parameters and columns.
    async fn describe(&mut self, name: &Name) -> Result<()> {
        let Prepared { statement, parameter_types, result_types, .. } = self.infer_types(name).await?;
        self.socket.send(ParameterDescription::new(parameter_types.iter().map(Type::oid).collect()))?;
        let sql = match statement {
            Statement::Query(sql) if write_verb(&sql).is_none() => sql,
            Statement::Fetch(name, _) if let Some((schema, formats)) = self.cursor_result(&name) => {
                return self.socket.send(rows::describe(&schema, &formats));
            }
            _ => return self.socket.send(NoData::new()),
        };
        let (sql, count) = self.login.server.service.number_parameters(&sql)?;
        // Planning needs values. A string may have to be a number, a unit of time, a date or an array.
        let mut string = "1";
        let mut alternatives = ["day", "2000-01-01", "{}"].into_iter();
        let schema = loop {
            let examples: Vec<_> =
                parameter_types.iter().map(|data_type| parameters::example(data_type, string)).collect();
            let example = parameters::bind(&*self.login.server.service, &sql, &examples)?;
            match (self.plan(&example, false).await, alternatives.next()) {
                (Err(error), Some(next)) if count > 0 && error.is_caused_by_query() => string = next,
                (schema, _) => break schema?,
            }
        };
        result_types.check(&schema)?;
        self.socket.send(rows::describe(&schema, &Formats::default()))
    }

    /// Gives each parameter of a prepared statement a type, by default text, and returns the statement.
    async fn infer_types(&mut self, name: &Name) -> Result<Prepared> {
        let mut prepared = self.prepared(name)?;
        if let Some(sql) = prepared.statement.sql_mut()
            && prepared.parameter_types.contains(&Type::UNKNOWN)
        {
            let (sql, _) = self.login.server.service.number_parameters(sql)?;
            let inferred = match self.plan(&sql, true).await {
                // Some statements can be planned only with values.
                Err(error) if error.is_caused_by_query() => Schema::empty().into(),
                other => other?,
            };
            for (index, data_type) in prepared.parameter_types.iter_mut().enumerate() {
                if *data_type == Type::UNKNOWN {
                    let column = inferred.column_with_name(&format!("${}", index + 1));
                    *data_type = column.map_or(Type::TEXT, |(_, field)| parameters::inferred_type(field.data_type()));
                }
            }
            self.statements.insert(name.clone(), prepared.clone());
        }
        Ok(prepared)
    }

    fn prepared(&self, name: &Name) -> Result<Prepared> {
        let prepared = self.statements.get(name).cloned();
        prepared.ok_or_else(|| Error::new(error::INVALID_SQL_STATEMENT_NAME, "the prepared statement does not exist"))
    }

    /// Removes a portal. It is put back only after success, so a failed result can never be continued.
    fn take_portal(&mut self, name: &Name) -> Result<Portal> {
        self.portals
            .remove(name)
            .ok_or_else(|| Error::new(error::INVALID_CURSOR_NAME, "the portal or cursor does not exist"))
    }

    /// Returns the schema and the formats of an open cursor.
    fn cursor_result(&self, name: &str) -> Option<(SchemaRef, Formats)> {
        let portal = self.portals.get(&Some(name.to_owned()))?;
        Some((portal.cursor.as_ref()?.schema(), portal.formats.clone()))
    }

    /// Returns the schema of a query's result, or of its parameters, without computing rows.
    async fn plan(&mut self, sql: &str, parameters_only: bool) -> Result<SchemaRef> {
        let principal = self.login.authorize().await?;
        principal.check_read()?;
        self.plan_as(&principal, sql, parameters_only).await
    }

    /// Like [`Session::plan`], also for a principal that may only append.
    async fn plan_as(&mut self, principal: &Principal, sql: &str, parameters_only: bool) -> Result<SchemaRef> {
        let query =
            principal.restrict_query(QuerySpec { limit: Some(0), parameters_only, ..self.query_spec(principal, sql)? });
        Ok(self.open(query).await?.schema())
    }

    /// Checks that a portal may run, and starts its query unless it is running. Returns the schema of the result.
    async fn start(&mut self, portal: &mut Portal) -> Result<Option<SchemaRef>> {
        self.login.authorize().await?;
        match &portal.statement {
            Statement::Empty
            | Statement::Command(Command::Commit | Command::Rollback | Command::RollbackToSavepoint(_)) => {}
            _ if self.status == TransactionStatus::Error => {
                let message = "current transaction is aborted, commands ignored until end of transaction block";
                return Err(Error::new(error::IN_FAILED_SQL_TRANSACTION, message));
            }
            // A write runs when it is executed, and not when it is described.
            Statement::Query(sql) if portal.cursor.is_none() && write_verb(sql).is_none() => {
                let schema = portal.cursor.insert(self.open_query(sql).await?).schema();
                portal.formats.check(schema.fields().len())?;
                portal.result_types.check(&schema)?;
            }
            Statement::Fetch(name, _) if let Some((schema, formats)) = self.cursor_result(name) => {
                if portal.formats.0.is_empty() {
                    portal.formats = formats;
                }
                portal.formats.check(schema.fields().len())?;
                return Ok(Some(schema));
            }
            _ => {}
        }
        Ok(portal.cursor.as_ref().map(Cursor::schema))
    }

    /// Starts a query, and warns if its result is possibly stale.
    async fn open_query(&mut self, sql: &str) -> Result<Cursor> {
        let principal = self.login.authorize().await?;
        principal.check_read()?;
        let query = principal.restrict_query(self.query_spec(&principal, sql)?);
        let cursor = self.open(query).await?;
        if let Some(reason) = cursor.stale() {
            self.socket.send(error::warning(&stale_warning(reason)))?;
        }
        Ok(cursor)
    }

    fn query_spec(&self, principal: &Principal, sql: &str) -> Result<QuerySpec> {
        let may_write = principal.role() >= AccessRole::Write;
        let sql = session_values::substitute(sql, &self.settings, self.login.process_id(), may_write)?;
        Ok(QuerySpec {
            dialect: Dialect::Postgres,
            time_zone: self.settings.time_zone,
            time_left: self.settings.statement_timeout,
            require_current: self.settings.require_current,
            encoding: row_block::NAME,
            cancel_on_disconnect: true,
            ..QuerySpec::new(QueryKind::Sql(sql))
        })
    }

    async fn open(&mut self, query: QuerySpec) -> Result<Cursor> {
        let client = self.client_name();
        self.socket.interruptible(Cursor::open(&self.login.server.service, query, &client)).await
    }

    fn client_name(&self) -> String {
        self.login.caller.host.map(|host| host.to_string()).unwrap_or_default()
    }

    /// Fails if the session or its transaction block is read-only. The role is checked by the write itself.
    async fn authorize_write(&mut self) -> Result<Principal> {
        let principal = self.login.authorize().await?;
        let read_only = |message| Err(Error::new(error::READ_ONLY_SQL_TRANSACTION, message));
        if principal == Principal::Anonymous {
            return read_only(
                "this session is read-only; to write, log in as operator with the cluster key as the password",
            );
        }
        if self.transaction.is_read_only.unwrap_or(self.settings.is_read_only) {
            return read_only("cannot write in a read-only transaction");
        }
        Ok(principal)
    }

    /// Notes a write that was applied, or may have been, in the transaction block.
    fn record_write<T>(&mut self, outcome: Result<T>) -> Result<T> {
        if self.status != TransactionStatus::Idle && outcome.as_ref().err().is_none_or(Error::is_outcome_unknown) {
            self.transaction.record_write();
        }
        outcome
    }

    /// Executes a write and returns its completion tag.
    async fn write(&mut self, sql: &str) -> Result<String> {
        let principal = self.authorize_write().await?;
        let spec = principal.permit_write(principal.restrict_query(self.query_spec(&principal, sql)?))?;
        let client = self.client_name();
        let service = &self.login.server.service;
        let executed = self.socket.interruptible(async { Ok(service.execute(spec, &client).await) }).await;
        let executed = executed.map_err(Error::of_interrupted_write).and_then(|executed| Ok(executed?));
        let tag = statement::write_tag(sql, self.record_write(executed)?.0.rows)?;
        if tag.starts_with("DROP") && statement::texts(&statement::tokenize(sql)?).contains(&"cascade") {
            let message = "CASCADE has no effect: any views that read this name are kept; remove them with DROP VIEW";
            self.socket.send(error::warning(message))?;
        }
        Ok(tag)
    }

    /// Runs the statement of a started portal, or sends up to `rows_max` of its rows.
    async fn execute(&mut self, portal: &mut Portal, rows_max: usize) -> Result<()> {
        if let Some(cursor) = &mut portal.cursor {
            return match self.send_rows(cursor, &portal.formats, rows_max).await? {
                sent if sent == rows_max => self.socket.send(PortalSuspended::new()),
                sent => self.socket.send(CommandComplete::new(format!("SELECT {sent}"))),
            };
        }
        // Executing the portal again must not repeat a write.
        let tag = match std::mem::replace(&mut portal.statement, Statement::Empty) {
            Statement::Empty => return self.socket.send(EmptyQueryResponse::new()),
            Statement::Query(sql) if sql.contains(dbt::NAME_MARK) => self.write_for_dbt(&sql).await?,
            Statement::Query(sql) => self.write(&sql).await?,
            Statement::Declare { name, sql, is_binary } => self.declare(name, &sql, is_binary).await?.to_owned(),
            Statement::Fetch(name, count) => format!("FETCH {}", self.fetch(name, &portal.formats, count).await?),
            Statement::CopyTo(sql, format) => format!("COPY {}", self.copy_to(&sql, &format).await?),
            Statement::CopyFrom(copy) => format!("COPY {}", self.copy_from(&copy).await?),
            Statement::Command(command) => self.run_command(&command)?.to_owned(),
        };
        self.socket.send(CommandComplete::new(tag))
    }

    /// Opens a cursor, which is a portal, and returns the completion tag.
    async fn declare(&mut self, name: String, sql: &str, is_binary: bool) -> Result<&'static str> {
        if self.status == TransactionStatus::Idle {
            let message = "DECLARE CURSOR can only be used in transaction blocks";
            return Err(Error::new(error::NO_ACTIVE_SQL_TRANSACTION, message));
        }
        let name = Some(name);
        self.check_new_portal(&name)?;
        let cursor = Some(self.open_query(sql).await?);
        let formats = Formats([i16::from(is_binary)].into());
        self.portals
            .insert(name, Portal { statement: Statement::Empty, formats, result_types: Default::default(), cursor });
        Ok("DECLARE CURSOR")
    }

    /// Sends up to `rows_max` rows of a cursor. Returns their number.
    async fn fetch(&mut self, name: String, formats: &Formats, rows_max: usize) -> Result<usize> {
        let name = Some(name);
        let mut portal = self.take_portal(&name)?;
        let not_open = || Error::new(error::INVALID_CURSOR_NAME, "the portal has no open query");
        let cursor = portal.cursor.as_mut().ok_or_else(not_open)?;
        // Before the first row, GDAL learns the columns in this way.
        if rows_max == 0 && cursor.is_on_row {
            let message = "FETCH 0 would repeat the current row, but a cursor moves only forward";
            return Err(Error::new(error::FEATURE_NOT_SUPPORTED, message));
        }
        let sent = self.send_rows(cursor, formats, rows_max).await?;
        self.portals.insert(name, portal);
        Ok(sent)
    }

    /// Sends rows until the result ends or `rows_max` is reached. Returns their number.
    async fn send_rows(&mut self, cursor: &mut Cursor, formats: &Formats, rows_max: usize) -> Result<usize> {
        let mut sent = 0;
        while sent < rows_max
            && let Some(count) = self.send_next(cursor, formats, rows_max - sent, identity).await?
        {
            sent += count;
        }
        Ok(sent)
    }

    /// Sends the rows that [`Cursor::next`] returns. Returns their number, or `None` at the end.
    async fn send_next(
        &mut self,
        cursor: &mut Cursor,
        formats: &Formats,
        rows_max: usize,
        convert: impl FnOnce(Bytes) -> Bytes + Send + 'static,
    ) -> Result<Option<usize>> {
        let next = self.socket.interruptible(cursor.next(formats.clone(), rows_max, convert)).await?;
        if let Some(version) = &cursor.version {
            self.transaction.check_version(version)?;
        }
        let Some((messages, count)) = next else { return Ok(None) };
        self.login.authorize().await?;
        self.socket.send_encoded(messages).await?;
        Ok(Some(count))
    }

    /// Runs a command and returns its completion tag.
    fn run_command(&mut self, command: &Command) -> Result<&'static str> {
        Ok(match command {
            Command::Begin(mode) => {
                self.transaction.set_mode(*mode);
                self.settings_at_begin.get_or_insert_with(|| self.settings.clone());
                self.status = TransactionStatus::Transaction;
                "BEGIN"
            }
            Command::SetTransaction(mode) => {
                if self.status != TransactionStatus::Idle {
                    self.transaction.set_mode(*mode);
                }
                "SET"
            }
            Command::Commit | Command::Rollback => {
                let transaction = std::mem::take(&mut self.transaction);
                let is_commit = matches!(command, Command::Commit);
                let commits = is_commit && (self.status != TransactionStatus::Error || transaction.has_written);
                if let Some(settings) = self.settings_at_begin.take().filter(|_| !commits) {
                    self.settings = settings;
                }
                self.status = TransactionStatus::Idle;
                self.portals.clear();
                if commits { "COMMIT" } else { transaction.check_rollback(None).map(|()| "ROLLBACK")? }
            }
            Command::Savepoint(name) => {
                self.transaction.savepoint = Some(name.clone());
                "SAVEPOINT"
            }
            Command::RollbackToSavepoint(name) => {
                self.transaction.check_rollback(Some(name))?;
                if self.status == TransactionStatus::Error {
                    self.status = TransactionStatus::Transaction;
                }
                "ROLLBACK"
            }
            Command::Set(name, Some(value)) => self.settings.set(name, value).map(|()| "SET")?,
            Command::Set(name, None) => {
                self.settings.set(name, self.initial_settings.get(name)?.1).map(|()| "RESET")?
            }
            Command::ResetAll => {
                self.settings = self.initial_settings.clone();
                "RESET"
            }
            Command::Deallocate(None) => {
                self.statements.clear();
                "DEALLOCATE ALL"
            }
            Command::Deallocate(name) => {
                self.statements.remove(name);
                "DEALLOCATE"
            }
            Command::Close(None) => {
                self.portals.clear();
                "CLOSE CURSOR ALL"
            }
            Command::Close(name) => self.take_portal(name).map(|_| "CLOSE CURSOR")?,
            Command::DiscardAll => {
                self.settings = self.initial_settings.clone();
                (self.statements, self.portals) = Default::default();
                "DISCARD ALL"
            }
            Command::Ignored(tag) => tag,
        })
    }
}
