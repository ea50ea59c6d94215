//! The checks that the requests for all kinds of objects share.

use std::io::ErrorKind;

use overlay_cluster::tokens::AccessRole;
use overlay_config::is_table_name;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_transport::principal::Principal;
use overlay_transport::public_hosts::resolve_public;
use url::Url;

/// The maximum length of a name, which is 63 with the prefix of its entry.
const NAME_BYTES_MAX: usize = 48;
/// The maximum length of a webhook's URL, of each text of a page, and of its origins together.
pub(crate) const TEXT_BYTES_MAX: usize = 2000;

/// Fails unless the caller has `role`, and logs the action.
pub(crate) fn require(caller: &Principal, role: AccessRole, action: &str) -> Result<(), Failure> {
    if *caller == Principal::Anonymous {
        return Err(Failure::new(Reason::ClusterKey, format!("the cluster key is required to {action}")));
    }
    if !caller.role().satisfies(role) {
        return Err(caller.deny(action));
    }
    caller.audit(action);
    Ok(())
}

/// Fails if a caretaker gives a URL on the node's own host or network. A name that cannot be resolved now passes,
/// because each connection is checked again.
pub(crate) async fn check_reach(caller: &Principal, url: &str) -> Result<(), Failure> {
    if caller.caretaker_name().is_some()
        && let Ok(url) = Url::parse(url)
        && let Some(host) = url.host_str()
        && let Err(error) = resolve_public(host, 0).await
        && error.kind() == ErrorKind::PermissionDenied
    {
        return Err(Failure::new(Reason::Forbidden, error.to_string()));
    }
    Ok(())
}

pub(crate) fn check_name(name: &str) -> Result<(), Failure> {
    if is_table_name(name) && name.len() <= NAME_BYTES_MAX {
        return Ok(());
    }
    Err(invalid(format!(
        "invalid name \"{name:.64}\": use up to {NAME_BYTES_MAX} characters from a-z, 0-9 and _, starting with a letter"
    )))
}

pub(crate) fn check_length(what: &str, text: &str, bytes_max: usize) -> Result<(), Failure> {
    match text.len() {
        bytes if bytes > bytes_max => Err(invalid(format!("{what} has {bytes} bytes, and the limit is {bytes_max}"))),
        _ => Ok(()),
    }
}

pub(crate) fn invalid(message: impl Into<String>) -> Failure {
    Failure::new(Reason::InvalidQuery, message)
}
