//! The replicated table of access tokens. It holds only hashes of their secrets.
//!
//! Tables merge by union, and a revocation is permanent. Replicas therefore converge in any order, and a node that
//! missed a revocation cannot undo it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use overlay_core::Team;
use overlay_core::api::table_scope::TableScope;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::devices::DeviceGrant;

/// The maximum number of tokens, including revoked ones. Such a table takes about 2 MB, and 13 MB if
/// every token names as many tables as it can.
pub const TOKENS_MAX: usize = 10_000;
/// How long an expired token stays listed: 30 days.
const EXPIRED_RETENTION_S: u64 = 30 * 86_400;
/// How long an expired invitation stays listed: one day. Every person can create invitations, which must not fill the table.
const EXPIRED_INVITATION_RETENTION_S: u64 = 86_400;

/// The permission level of a token. Each level includes the ones before it, except that `Append` cannot read, and
/// that `Write` cannot manage devices, pages and webhooks as `Caretaker` can.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AccessRole {
    Read,
    /// Adds rows and creates tables, but cannot read, change or remove anything that exists.
    Append,
    /// Manages devices, sites, flags, calibrations, alerts and pages, but cannot change or remove readings.
    Caretaker,
    Write,
    Admin,
}

impl AccessRole {
    /// Returns whether this role passes a check that asks for `required`.
    pub fn satisfies(self, required: AccessRole) -> bool {
        self >= required && (self, required) != (AccessRole::Write, AccessRole::Caretaker)
    }
}

impl fmt::Display for AccessRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            AccessRole::Read => "read",
            AccessRole::Append => "append",
            AccessRole::Caretaker => "caretaker",
            AccessRole::Write => "write",
            AccessRole::Admin => "admin",
        })
    }
}

impl FromStr for AccessRole {
    type Err = &'static str;

    fn from_str(name: &str) -> Result<AccessRole, Self::Err> {
        let roles = [AccessRole::Read, AccessRole::Append, AccessRole::Caretaker, AccessRole::Write, AccessRole::Admin];
        let role = roles.into_iter().find(|role| role.to_string() == name);
        role.ok_or("the role must be read, append, caretaker, write or admin")
    }
}

/// An access token without its secret. Times are in seconds since the Unix epoch.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AccessToken {
    /// The first field, so that a revoked entry compares greater and wins a merge.
    pub is_revoked: bool,
    /// The BLAKE3 hash of the secret, in hexadecimal.
    pub hash: String,
    pub name: String,
    /// The team that is billed.
    pub team: Team,
    pub role: AccessRole,
    pub created_s: u64,
    pub expires_s: Option<u64>,
    #[serde(default, skip_serializing_if = "TableScope::is_unrestricted")]
    pub tables: TableScope,
    /// Set if `overlay device add` has created the token. Its role is then `Append`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub device: Option<DeviceGrant>,
    /// Set if the token is an invitation, or comes from one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub person: Option<Person>,
    /// Whether sensors share the token. Its line protocol then gets the clock check and the budget of a gateway.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_for_sensors: bool,
}

/// The holder of a token. A person has one token for each browser.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Person {
    pub name: String,
    /// Whether the secret is the code of a link, which can only be exchanged for a token.
    pub is_invitation: bool,
}

/// The reason why an invitation cannot be accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvitationError {
    #[error("this invitation is unknown; check that the link is complete, or ask for a new one")]
    Unknown,
    #[error("this invitation was already used or cancelled; ask for a new link")]
    Used,
    #[error("this invitation has expired; ask for a new link")]
    Expired,
    #[error("the limit of {} tokens is reached; tell the person who invited you", TOKENS_MAX)]
    TableFull,
}

impl AccessToken {
    /// Returns whether the token's readings get a clock check and a budget.
    pub fn belongs_to_sensors(&self) -> bool {
        // `overlay init` of 0.2.0 marked its token only by this name, to which a restore may add a part of the hash.
        let has_old_name = match self.name.strip_prefix("devices-") {
            Some(digits) => self.hash.get(..8) == Some(digits),
            None => self.name == "devices",
        };
        let is_from_old_init = has_old_name && self.role == AccessRole::Append && !self.tables.is_unrestricted();
        self.is_for_sensors || self.device.is_some() || is_from_old_init
    }

    /// Returns the name of the person who holds the token, or is invited by it.
    pub fn person_name(&self) -> Option<&str> {
        self.person.as_ref().map(|person| person.name.as_str())
    }

    /// Returns whether this is an invitation, which authenticates no request.
    pub fn is_invitation(&self) -> bool {
        self.person.as_ref().is_some_and(|person| person.is_invitation)
    }

    /// Returns "revoked" or "expired" if the token is not valid at `now_s`.
    pub fn invalid_state(&self, now_s: u64) -> Option<&'static str> {
        match self.is_revoked {
            true => Some("revoked"),
            false => self.expires_s.is_some_and(|expires_s| expires_s <= now_s).then_some("expired"),
        }
    }
}

/// The access tokens of a cluster, by hash.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TokenTable {
    tokens: BTreeMap<String, AccessToken>,
    digest: u64,
}

impl TokenTable {
    /// Returns the token whose secret has this hash.
    pub fn get(&self, hash: &str) -> Option<&AccessToken> {
        self.tokens.get(hash)
    }

    /// Returns all tokens, ordered by hash.
    pub fn to_vec(&self) -> Vec<AccessToken> {
        self.tokens.values().cloned().collect()
    }

    /// Returns a digest of the content, which is 0 for an empty table.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// Adds tokens and revocations, and returns whether the table changed.
    pub fn merge(&mut self, tokens: impl IntoIterator<Item = AccessToken>) -> bool {
        for token in tokens {
            if self.get(&token.hash).is_none_or(|known| *known < token) {
                self.tokens.insert(token.hash.clone(), token);
            }
        }
        // The newest token stands in for the clock, so that all replicas drop the same entries.
        let newest_s = self.tokens.values().map(|token| token.created_s).max().unwrap_or_default();
        self.tokens.retain(|_, token| {
            let retention_s = if token.is_invitation() { EXPIRED_INVITATION_RETENTION_S } else { EXPIRED_RETENTION_S };
            token.expires_s.is_none_or(|expires_s| expires_s >= newest_s.saturating_sub(retention_s))
        });
        let hash = |token| xxh3_64(&serde_json::to_vec(token).expect("a token serializes"));
        let digest = self.tokens.values().map(hash).fold(0, u64::wrapping_add);
        std::mem::replace(&mut self.digest, digest) != digest
    }

    /// Returns the invitation whose code has this hash.
    ///
    /// # Errors
    /// Fails if it is unknown, used, or expired at `now_s`.
    pub fn open_invitation(&self, hash: &str, now_s: u64) -> Result<&AccessToken, InvitationError> {
        let invitation = self.get(hash).filter(|token| token.is_invitation()).ok_or(InvitationError::Unknown)?;
        match invitation.invalid_state(now_s) {
            None => Ok(invitation),
            Some(_) if invitation.is_revoked => Err(InvitationError::Used),
            Some(_) => Err(InvitationError::Expired),
        }
    }

    /// Returns the entries that revoke the invitation `hash` and add the token `token_hash` when they are merged. The same
    /// exchange is allowed again, so that a request can be retried.
    ///
    /// # Errors
    /// Fails as [`Self::open_invitation`] does, or if the table has [`TOKENS_MAX`] entries.
    pub fn accepting_entries(
        &self,
        hash: &str,
        token_hash: &str,
        now_s: u64,
    ) -> Result<[AccessToken; 2], InvitationError> {
        if let (Some(used), Some(token)) = (self.get(hash), self.get(token_hash)) {
            return Ok([used.clone(), token.clone()]);
        }
        let invitation = self.open_invitation(hash, now_s)?;
        if self.tokens.len() >= TOKENS_MAX {
            return Err(InvitationError::TableFull);
        }
        let person = invitation.person.clone().map(|person| Person { is_invitation: false, ..person });
        let token = AccessToken { hash: token_hash.to_owned(), expires_s: None, person, ..invitation.clone() };
        Ok([AccessToken { is_revoked: true, ..invitation.clone() }, token])
    }

    /// Returns the entries that add the tokens of a backup when they are merged.
    ///
    /// A known token stays as it is, unless the backup has revoked it. A valid token whose name is in use gets a part of
    /// its hash as a suffix, so that each can be revoked alone.
    ///
    /// # Errors
    /// Returns the reason if the table would exceed [`TOKENS_MAX`].
    pub fn restored_entries(&self, saved: Vec<AccessToken>, now_s: u64) -> Result<Vec<AccessToken>, String> {
        let valid = self.tokens.values().filter(|token| token.invalid_state(now_s).is_none());
        let names_in_use: BTreeSet<&str> = valid.map(|token| token.name.as_str()).collect();
        let mut entries = Vec::new();
        for mut token in saved {
            if let Some(known) = self.get(&token.hash) {
                entries.push(AccessToken { is_revoked: known.is_revoked || token.is_revoked, ..known.clone() });
                continue;
            }
            // An invitation may have been used since the backup.
            token.is_revoked |= token.is_invitation();
            if token.invalid_state(now_s).is_none() && names_in_use.contains(token.name.as_str()) {
                token.name = format!("{:.23}-{:.8}", token.name, token.hash);
            }
            // A time in the future would make a merge drop tokens that have not expired.
            token.created_s = token.created_s.min(now_s);
            entries.push(token);
        }
        let mut next = self.clone();
        next.merge(entries.clone());
        let count = next.tokens.len();
        if count > TOKENS_MAX {
            return Err(format!(
                "the cluster would have {count} tokens, and the limit is {TOKENS_MAX}; use a new cluster"
            ));
        }
        Ok(entries)
    }

    /// Checks that `token` may be added. Adding a known token again is allowed, so that a request can be retried.
    ///
    /// # Errors
    /// Returns the reason if a valid token has the same name, if the token would be dropped at once, or if the
    /// table would exceed [`TOKENS_MAX`].
    pub fn check_new(&self, token: &AccessToken) -> Result<(), String> {
        let mut others = self.tokens.values().filter(|other| other.hash != token.hash);
        if others.any(|other| other.name == token.name && other.invalid_state(token.created_s).is_none()) {
            return Err(format!("a token named {} exists; revoke it or choose another name", token.name));
        }
        let mut next = self.clone();
        next.merge([token.clone()]);
        if next.get(&token.hash).is_none() {
            return Err("the token would expire long before the newest one was created; compare the Leader's clock \
                        with `overlay cluster token list`, or choose a longer lifetime"
                .to_owned());
        }
        match next.tokens.len() {
            ..=TOKENS_MAX => Ok(()),
            _ => Err(format!(
                "the limit of {TOKENS_MAX} tokens is reached; a token counts until 30 days after it expires"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(number: usize, created_s: u64, expires_s: Option<u64>) -> AccessToken {
        let hash = number.to_string();
        let name = format!("t{number}");
        AccessToken {
            is_revoked: false,
            hash,
            name,
            team: "green".into(),
            role: AccessRole::Read,
            created_s,
            expires_s,
            tables: TableScope::default(),
            device: None,
            person: None,
            is_for_sensors: false,
        }
    }

    #[test]
    fn invitation_is_accepted_once_before_it_expires() {
        let person = Some(Person { name: "Maria".into(), is_invitation: true });
        let invitation = AccessToken { person, ..token(1, 0, Some(10)) };
        let mut table = TokenTable::default();
        assert!(table.restored_entries(vec![invitation.clone()], 5).unwrap()[0].is_revoked);
        table.merge([invitation.clone()]);
        assert_eq!(table.accepting_entries("1", "a", 10), Err(InvitationError::Expired));
        let mut full = table.clone();
        full.merge((2..=TOKENS_MAX).map(|number| token(number, 0, None)));
        assert_eq!(full.accepting_entries("1", "a", 9), Err(InvitationError::TableFull));

        let entries = table.accepting_entries("1", "a", 9).unwrap();
        table.merge(entries.clone());
        assert!(!table.merge([invitation]), "a stale replica cannot open it again");
        assert_eq!(table.accepting_entries("1", "a", 9), Ok(entries));
        assert_eq!(table.accepting_entries("1", "b", 9), Err(InvitationError::Used));
        assert_eq!(table.accepting_entries("a", "b", 9), Err(InvitationError::Unknown));
        table.merge([token(2, 11 + EXPIRED_INVITATION_RETENTION_S, None)]);
        assert!(table.get("1").is_none() && table.get("a").is_some());
        assert_eq!(table.get("a").unwrap().invalid_state(u64::MAX), None);
    }

    #[test]
    fn revocation_wins_in_either_order() {
        let valid = token(1, 9, None);
        let revoked = AccessToken { is_revoked: true, ..token(1, 5, None) };
        let mut first = TokenTable::default();
        let mut second = TokenTable::default();
        assert!(first.merge([valid.clone()]) && first.merge([revoked.clone()]));
        assert!(second.merge([revoked]) && !second.merge([valid]));
        assert_eq!(first, second);
        assert_eq!(first.get("1").unwrap().invalid_state(10), Some("revoked"));
    }

    #[test]
    fn restore_keeps_revocations_and_avoids_names_in_use() {
        let revoked = |token| AccessToken { is_revoked: true, ..token };
        let named = |name: &str, token| AccessToken { name: name.to_owned(), ..token };
        let mut table = TokenTable::default();
        table.merge([revoked(token(1, 5, None)), token(2, 5, None), token(3, 5, None)]);
        let saved =
            vec![token(1, 5, None), revoked(token(2, 5, None)), named("t3", token(4, 99, None)), token(5, 1, Some(2))];
        let expected = [
            revoked(token(1, 5, None)),
            revoked(token(2, 5, None)),
            named("t3-4", token(4, 10, None)),
            token(5, 1, Some(2)),
        ];
        for is_first in [true, false] {
            let entries = table.restored_entries(saved.clone(), 10).unwrap();
            assert_eq!(entries, expected);
            assert_eq!(table.merge(entries), is_first);
        }
        let many = |count| (1..=count).map(|number| token(number, 0, None)).collect();
        assert!(table.restored_entries(many(TOKENS_MAX), 10).is_ok());
        assert!(table.restored_entries(many(TOKENS_MAX + 1), 10).is_err());
    }

    #[test]
    fn rejects_token_that_a_wrong_clock_would_drop() {
        let mut table = TokenTable::default();
        table.merge([token(0, 100 + EXPIRED_RETENTION_S, None)]);
        assert!(table.check_new(&token(1, 0, Some(99))).is_err());
        assert!(table.check_new(&token(1, 0, Some(100))).is_ok());
    }

    #[test]
    fn full_table_has_room_after_tokens_expire() {
        let mut table = TokenTable::default();
        table.merge((0..TOKENS_MAX).map(|number| token(number, 0, Some(100))));
        assert!(table.check_new(&token(0, 0, Some(100))).is_ok());
        assert!(table.check_new(&token(TOKENS_MAX, 100 + EXPIRED_RETENTION_S, None)).is_err());
        assert!(table.check_new(&token(TOKENS_MAX, 101 + EXPIRED_RETENTION_S, None)).is_ok());
    }
}
