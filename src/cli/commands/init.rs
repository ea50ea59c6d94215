//! `overlay init`: sets up a one-node service in the working directory.
//!
//! Only a running node can create tokens, so the command also starts it. If a step fails, the files are removed again.
//! A failed order of a public certificate removes nothing, because the node works without it and retries.

use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::path::Path;

use clap::Args;
use overlay_cluster::tokens::AccessRole;
use overlay_config::{DEFAULT_TEAM, is_loopback, is_table_name, join_host_port};
use overlay_config_file::{BUNDLED_CONFIG_PATH, STATE_DIR};
use overlay_core::api::table_scope::TableScope;
use overlay_host::files::{self, Access};
use overlay_host::os;
use overlay_host::shell::{self, Shell};
use overlay_runtime::key_file;
use overlay_transport::people::{NewInvitation, OWNER};

use super::acme::{self, AcmeArgs};
use super::{invite, tls, token, up};
use crate::cli::access::console_url;
use crate::cli::arguments::{GlobalArgs, OverrideArgs};
use crate::cli::error::{CliError, Exit, to_cli_error};
use crate::cli::spawn::{self, Lifetime, NodeProcess};
use crate::cli::target::{self, Target};

const CONFIG_FILE: &str = "overlay.json";
const ADMIN_TOKEN_FILE: &str = "admin.token";
const DEVICE_TOKEN_FILE: &str = "device.token";
const UNIT_FILE: &str = "overlay.service";
const FILES: [&str; 4] = [CONFIG_FILE, ADMIN_TOKEN_FILE, DEVICE_TOKEN_FILE, UNIT_FILE];
const NODE_ID: &str = "N1";
/// Linux requires a capability for binding a lower port.
const UNPRIVILEGED_PORT_MIN: u16 = 1024;

#[derive(Debug, Args)]
pub struct InitArgs {
    /// The name or address by which others reach this machine [default: its address on the network]
    ///
    /// The certificate and the printed links use it. With localhost, the node accepts only local connections.
    #[arg(long, value_parser = parse_host)]
    host: Option<String>,
    /// The port of the console and of clients, with TLS; 0 chooses a free one
    #[arg(long, default_value_t = 60_051)]
    port: u16,
    /// The port on which devices write, without TLS; 0 chooses a free one
    #[arg(long, default_value_t = 8086, value_name = "PORT")]
    device_port: u16,
    /// The tables to which the device token may add rows
    #[arg(long = "table", default_value = "air", value_name = "NAME", value_delimiter = ',', value_parser = parse_table)]
    tables: Vec<String>,
    #[command(flatten)]
    public: AcmeArgs,
}

/// Writes the configuration, starts the node, creates the tokens and prints the next steps.
pub fn run(global_args: &GlobalArgs, arguments: InitArgs) -> Result<Exit, CliError> {
    if global_args.config != Path::new(BUNDLED_CONFIG_PATH) || !global_args.leader.is_empty() {
        let message = format!("init writes {CONFIG_FILE} in this directory, and cannot address another cluster");
        return Err(CliError::new(Exit::USAGE, message).hint("omit --config and --leader, and unset OVERLAY_CONFIG"));
    }
    if let Some(name) = FILES.into_iter().chain([STATE_DIR]).find(|name| fs::symlink_metadata(name).is_ok()) {
        return Err(CliError::new(Exit::USAGE, format!("{name} already exists in this directory"))
            .hint("run `overlay init` in an empty directory, or start the existing node with `overlay up --detach`"));
    }
    let tables = TableScope::new(arguments.tables).map_err(|message| CliError::new(Exit::USAGE, message))?;
    let network_host = os::network_address().unwrap_or(Ipv4Addr::LOCALHOST.into()).to_string();
    let name = arguments.host.unwrap_or_else(|| network_host.clone());
    let ip = listening_address(&name);
    // All ports stay bound until all are known, so that they differ.
    let (listener, port) = bind(ip, arguments.port, "--port")?;
    let (device_listener, device_port) = bind(ip, arguments.device_port, "--device-port")?;
    let https = arguments.public.https_port().map(|port| bind(ip, port, "--https-port")).transpose()?;
    let (https_listener, https_port) = https.unzip();
    drop((listener, device_listener, https_listener));
    let has_low_port = [port, device_port].into_iter().chain(https_port).any(|port| port < UNPRIVILEGED_PORT_MIN);

    // A public name leads to the router, which forwards only port 443, and often not from inside.
    let host = if https_port.is_some() && !ip.is_loopback() { network_host } else { name.clone() };
    let mut public_names = String::new();
    let mut public_settings = String::new();
    if let Some(https_port) = https_port {
        public_names = format!("\n  \"http_hosts\": [\"{name}\"],");
        public_settings = format!(
            r#"
      // Browsers connect to this port. Forward port 443 of the public address to it.
      "http_port": {https_port},
      "acme": {},"#,
            arguments.public.to_json(&name)
        );
    }
    let address = join_host_port(&host, port);
    let device_address = SocketAddr::new(ip, device_port);
    let config = format!(
        r#"// `overlay cluster config check` validates this file. Changes apply after a restart of the node.
{{
  "tls": true,{public_names}
  "processes": {{
    "{NODE_ID}": {{
      "host": "{ip}",
      "port": {port},
      // The address in links. After changing its host, run `overlay cluster tls init`.
      "advertise": "{address}",{public_settings}
      // Accepts only the readings of devices, and has no TLS.
      "device_address": "{device_address}"
    }}
  }}
}}
"#
    );
    let mut started = Vec::new();
    let (target, fragment) = create(&config, &host, &tables, has_low_port, &mut started).inspect_err(|_| {
        spawn::kill_all(&mut started);
        // None of these existed before. A remainder would make the next attempt fail.
        let _ = fs::remove_dir_all(STATE_DIR);
        for name in FILES {
            let _ = fs::remove_file(name);
        }
    })?;
    let ordered = acme::wait_for_certificate(&target.config);
    let public_url = ordered.as_ref().ok().and_then(|url| url.as_deref());
    print_next_steps(public_url, &fragment, &address, &join_host_port(&host, device_port), &tables);
    ordered.map(|_| Exit::OK)
}

/// Creates all files, and adds the node's process to `started`. Also returns the fragment of the owner's invitation.
fn create(
    config: &str,
    host: &str,
    tables: &TableScope,
    has_low_port: bool,
    started: &mut Vec<NodeProcess>,
) -> Result<(Target, String), CliError> {
    fs::write(CONFIG_FILE, config).map_err(|error| write_error(CONFIG_FILE, &error))?;
    if let Some(user_id) = os::systemd_user_id() {
        systemd_unit(user_id, has_low_port)
            .and_then(|unit| fs::write(UNIT_FILE, unit))
            .map_err(|error| write_error(UNIT_FILE, &error))?;
    }
    files::create_private_dir(Path::new(STATE_DIR)).map_err(|error| write_error(STATE_DIR, &error))?;

    let global_args = GlobalArgs { config: CONFIG_FILE.into(), leader: Vec::new() };
    let overrides = OverrideArgs::default();
    let target = Target::read_for_nodes(&global_args, &overrides)?;
    key_file::read_or_create(&target.config, true).map_err(CliError::failed)?;
    tls::create_first_certificate(&target.config, host)?;
    let id = &target.config.leader().id;
    let runtime = target::io_runtime()?;
    started.push(spawn::start(&global_args, &overrides, &target, id, Lifetime::Detached)?);
    let fragment = runtime.block_on(async {
        up::wait_until_serving(&target, started, up::LOAD_WAIT_MAX).await?;
        let client = target.owner_client(id)?;
        for (file, name, role, tables) in [
            (ADMIN_TOKEN_FILE, "admin", AccessRole::Admin, TableScope::default()),
            (DEVICE_TOKEN_FILE, "devices", AccessRole::Append, tables.clone()),
        ] {
            let (secret, mut token) = token::generate(Some(name.to_owned()), DEFAULT_TEAM, role, tables, None)?;
            token.is_for_sensors = file == DEVICE_TOKEN_FILE;
            let created = client.call_leader(|node| node.members().create_access_token(token.clone())).await;
            created.map_err(to_cli_error(&client))?;
            write_secret(file, &secret).map_err(|error| write_error(file, &error))?;
        }
        let owner = NewInvitation { name: OWNER.to_owned(), role: AccessRole::Admin, lifetime_s: None, team: None };
        invite::create(&client, owner).await
    })?;
    Ok((target, fragment))
}

fn print_next_steps(
    public_url: Option<&str>,
    fragment: &str,
    address: &str,
    device_address: &str,
    tables: &TableScope,
) {
    println!("{NODE_ID} is running. Its configuration is {CONFIG_FILE}, and its data is in {STATE_DIR}.\n");
    let own_url = console_url(address, true);
    println!("console  {}", public_url.unwrap_or(&own_url));
    if public_url.is_some() {
        println!("         Browsers trust its certificate, and the node renews it.");
        println!("         If the name does not work inside this network, use {own_url}, where browsers warn.");
    } else {
        println!("         Browsers warn until they trust {STATE_DIR}/tls/ca.crt.");
    }
    println!("sign in  {}{fragment}", public_url.unwrap_or(&own_url));
    println!("         This link works once, within 7 days. Add other browsers and people under Settings.");
    println!("         The token in {ADMIN_TOKEN_FILE} always signs you in.");
    println!("devices  http://{device_address}/write");
    println!("         InfluxDB line protocol, without TLS. The password or token is in {DEVICE_TOKEN_FILE}.");
    println!("         It may add rows to: {tables}");
    let shell = Shell::current();
    // PowerShell reads this in the same way.
    let header = format!("\"Authorization: Token $(cat {DEVICE_TOKEN_FILE})\"");
    println!("try      {} -H {header} http://{device_address}/write {}", shell.curl(), shell.continuation());
    println!("           -d '{},sensor=garden pm25=12.5'", tables.names().first().map_or("air", String::as_str));
    println!("connect  overlay device add --help    (PurpleAir, AirGradient and others, each with its own token)");
    println!("back up  overlay backup /media/usb/overlay --every 1d    (or in Settings; none is scheduled yet)");
    println!("stop     overlay down");
    println!("start    overlay up --detach");
    if os::systemd_user_id().is_some() {
        println!("\nTo let systemd run the node, also after a reboot:");
        println!("  overlay down && sudo cp {UNIT_FILE} /etc/systemd/system/ && sudo systemctl enable --now overlay");
    } else if let (Ok(program), Ok(directory)) = (std::env::current_exe(), std::env::current_dir()) {
        let instructions = shell::start_at_boot(&program, &format!("node --id {NODE_ID}"), &directory);
        println!("\nTo start the node after a reboot, {instructions}");
    }
    super::console::warn_if_not_built("there is no console");
}

/// Returns the packaged unit, adapted to this user, program and directory.
fn systemd_unit(user_id: u32, has_low_port: bool) -> io::Result<String> {
    const TEMPLATE: &str = include_str!("../../../packaging/systemd/overlay@.service");
    let escape = |path: std::path::PathBuf| path.to_string_lossy().replace('%', "%%");
    let program = escape(std::env::current_exe()?);
    let directory = escape(std::env::current_dir()?);
    let lines = TEMPLATE.lines().filter(|line| !line.starts_with('#')).skip_while(|line| line.is_empty());
    let adapted = lines.map(|line| match line.split_once('=').map(|(key, _)| key) {
        Some("Description") => "Description=Overlay\n".to_owned(),
        Some("User") if has_low_port => format!("User={user_id}\nAmbientCapabilities=CAP_NET_BIND_SERVICE\n"),
        Some("User") => format!("User={user_id}\n"),
        Some("StateDirectory") => format!("ReadWritePaths={directory:?}\n"),
        // Unlike the others, this setting does not accept quotes.
        Some("WorkingDirectory") => format!("WorkingDirectory={directory}\n"),
        Some("ExecStart") => format!("ExecStart={program:?} node --id {NODE_ID} --log-to-stderr\n"),
        _ => format!("{line}\n"),
    });
    Ok(adapted.collect())
}

fn write_secret(name: &str, secret: &str) -> io::Result<()> {
    files::replace(Path::new(name), format!("{secret}\n").as_bytes(), Access::Private)
}

fn write_error(name: &str, error: &io::Error) -> CliError {
    CliError::with_cause(Exit::FAILED, format!("cannot write {name}"), error)
}

/// Returns the address to bind. Beyond loopback it is a wildcard, because `host` may belong to a router.
fn listening_address(host: &str) -> IpAddr {
    match host.parse::<IpAddr>() {
        Ok(ip) if ip.is_loopback() => ip,
        Ok(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
        _ if is_loopback(host) => Ipv4Addr::LOCALHOST.into(),
        _ => Ipv4Addr::UNSPECIFIED.into(),
    }
}

/// Binds the port that `option` gives, and returns its number.
fn bind(ip: IpAddr, port: u16, option: &str) -> Result<(TcpListener, u16), CliError> {
    let bound = TcpListener::bind((ip, port)).and_then(|listener| Ok((listener.local_addr()?.port(), listener)));
    bound.map(|(port, listener)| (listener, port)).map_err(|error| {
        let mut hint = format!("choose another port with {option}");
        if error.kind() == io::ErrorKind::PermissionDenied
            && port < UNPRIVILEGED_PORT_MIN
            && let Some(command) = shell::allow_low_port(port)
        {
            hint = format!("{hint}, or run `{command}`");
        } else if error.kind() == io::ErrorKind::PermissionDenied {
            hint = format!("{} (use {option})", os::FORBIDDEN_PORT_HINT);
        }
        CliError::with_cause(Exit::FAILED, format!("cannot listen on {}", SocketAddr::new(ip, port)), &error).hint(hint)
    })
}

fn parse_host(text: &str) -> Result<String, &'static str> {
    match text.parse::<IpAddr>() {
        Ok(ip) if ip.is_unspecified() => Err("expected the name or address that devices and browsers connect to"),
        _ => tls::parse_name(text),
    }
}

fn parse_table(text: &str) -> Result<String, &'static str> {
    let name = is_table_name(text).then(|| text.to_owned());
    name.ok_or("expected a lower-case letter followed by up to 62 characters from a-z, 0-9 and _")
}
