//! The requests that invite, list and remove people. The command line and the console share them.

use overlay_cluster::tokens::AccessRole;
use serde::{Deserialize, Serialize};

/// The name of the person whom `overlay init` invites.
pub const OWNER: &str = "Owner";

/// A request about people. `random_digits` are 64 hexadecimal digits for the new secret. The command or the node that
/// serves HTTP draws them, so that it can repeat the request after a failover.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PeopleRequest {
    List,
    /// Creates an invitation. `None` invites the caller, to sign in another device.
    Invite {
        invitation: Option<NewInvitation>,
        random_digits: String,
    },
    /// Exchanges the invitation whose code has this hash for an access token.
    Accept {
        hash: String,
        random_digits: String,
    },
    /// Revokes all tokens and invitations of a person, except the caller's token.
    Remove {
        name: String,
    },
}

/// An invitation as a user describes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewInvitation {
    pub name: String,
    pub role: AccessRole,
    /// The time for which the link works, up to 30 days. The default is 7 days.
    pub lifetime_s: Option<u64>,
    /// The team that is billed. The default is the caller's, or else the first.
    pub team: Option<String>,
}

/// The response to a [`PeopleRequest`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeopleReply {
    /// Ordered by name. Empty unless the request was to list them.
    pub people: Vec<PersonStatus>,
    /// The code of a new invitation, or the access token for an accepted one.
    pub secret: Option<String>,
    /// For a new invitation, the console's URL under the node's public name, if it has one.
    pub public_url: Option<String>,
}

/// A person who has a valid token or invitation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PersonStatus {
    pub name: String,
    pub role: AccessRole,
    /// The number of accepted invitations whose tokens are valid.
    pub sign_ins: usize,
    /// The Unix time at which the last open invitation expires.
    pub invited_until_s: Option<u64>,
    pub is_caller: bool,
}
