//! Invites, lists and removes people on the Leader.
//!
//! Each token of a person has their name. An invitation is such a token that authenticates no request. Accepting it
//! revokes it and adds a real token in one change, whose secret is revealed only once that change is durable.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use overlay_cluster::tokens::{AccessRole, AccessToken, InvitationError, Person};
use overlay_core::Team;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::table_scope::TableScope;
use overlay_core::duration::format_duration;
use overlay_host::os;
use overlay_membership::context::NodeContext;
use overlay_membership::token_authority::confirm_on_leader;
use overlay_transport::credential::{Credential, TOKEN_PREFIX, token_hash};
use overlay_transport::people::{NewInvitation, OWNER, PeopleReply, PeopleRequest, PersonStatus};
use overlay_transport::principal::Principal;

use super::token_requests;

const LIFETIME_S: RangeInclusive<u64> = 1..=30 * 86_400;
const LIFETIME_S_DEFAULT: u64 = 7 * 86_400;
/// The lifetime of a link for another device of the caller, who has that device at hand.
const OWN_LIFETIME_S: u64 = 3600;
const NAME_CHARACTERS: RangeInclusive<usize> = 1..=64;
/// The maximum number of a person's sign-ins and open invitations, so that one person cannot fill the token table.
const PERSON_TOKENS_MAX: usize = 100;

/// Applies the requests about people.
#[derive(Default)]
pub struct People {
    /// Held during a change, so that an invitation is accepted once, and a removal misses no token.
    turn: tokio::sync::Mutex<()>,
}

impl People {
    /// Applies a request.
    ///
    /// # Errors
    /// `FORBIDDEN` if the caller may not make it, and `TOKEN_REQUEST` if it or its invitation is invalid.
    pub async fn manage(
        &self,
        node: &NodeContext,
        request: PeopleRequest,
        caller: &Principal,
    ) -> Result<PeopleReply, Failure> {
        let is_for_caller = matches!(request, PeopleRequest::Invite { invitation: None, .. });
        let is_permitted = caller.role() == AccessRole::Admin || (is_for_caller && own_name(caller).is_some());
        if !is_permitted {
            return Err(caller.deny("invite, list or remove people"));
        }
        let _turn = self.turn.lock().await;
        if request != PeopleRequest::List {
            token_requests::ensure_not_replaced(node).await?;
            if let Some(token) = caller.token() {
                confirm_on_leader(node, token).await?;
            }
        }
        match request {
            PeopleRequest::List => Ok(PeopleReply { people: list(node, caller), ..PeopleReply::default() }),
            PeopleRequest::Invite { invitation, random_digits } => {
                invite(node, invitation.unwrap_or_else(|| own_invitation(caller)), random_digits, caller).await
            }
            PeopleRequest::Accept { hash, random_digits } => accept(node, &hash, &random_digits).await,
            PeopleRequest::Remove { name } => remove(node, name.trim(), caller).await,
        }
    }
}

/// Fails unless the invitation is open in this node's replica, so that invalid codes cause no work on the Leader.
pub fn check_invitation(node: &NodeContext, hash: &str) -> Result<(), Failure> {
    let now_s = os::unix_time().as_secs();
    node.membership.tokens().table().read().open_invitation(hash, now_s).map(drop).map_err(refusal)
}

fn list(node: &NodeContext, caller: &Principal) -> Vec<PersonStatus> {
    let tokens = node.membership.tokens().table().read().to_vec();
    let now_s = os::unix_time().as_secs();
    let mut people = BTreeMap::new();
    for token in tokens.iter().filter(|token| token.invalid_state(now_s).is_none()) {
        let Some(name) = token.person_name() else { continue };
        let status = people.entry(name).or_insert_with(|| PersonStatus {
            name: name.to_owned(),
            role: token.role,
            sign_ins: 0,
            invited_until_s: None,
            is_caller: own_name(caller) == Some(name),
        });
        status.role = status.role.max(token.role);
        if token.is_invitation() {
            status.invited_until_s = status.invited_until_s.max(token.expires_s);
        } else {
            status.sign_ins += 1;
        }
    }
    people.into_values().collect()
}

async fn invite(
    node: &NodeContext,
    new: NewInvitation,
    code: String,
    caller: &Principal,
) -> Result<PeopleReply, Failure> {
    let config = node.membership.config();
    if !config.uses_tls() {
        return Err(invalid("invitations need TLS; run `overlay cluster tls init` and follow its instructions"));
    }
    let name = new.name.trim();
    if !NAME_CHARACTERS.contains(&name.chars().count()) || name.contains(char::is_control) {
        return Err(invalid("enter a name of 1 to 64 characters on one line"));
    }
    if new.role == AccessRole::Append {
        return Err(invalid("the role append is for devices; choose read, caretaker, write or admin"));
    }
    let lifetime_s = new.lifetime_s.unwrap_or(LIFETIME_S_DEFAULT);
    if !LIFETIME_S.contains(&lifetime_s) {
        return Err(invalid(format!(
            "the link would work for {}; choose from 1 s to 30 days",
            format_duration(lifetime_s)
        )));
    }
    let hash = token_hash(checked_digits(&code)?);
    let created_s = os::unix_time().as_secs();
    let mut others = tokens_of(node, name);
    others.retain(|token| token.invalid_state(created_s).is_none() && token.hash != hash);
    if others.iter().any(|token| token.role != new.role) {
        return Err(invalid(format!("{name} already has another role; remove {name} first, or use another name")));
    }
    if others.len() >= PERSON_TOKENS_MAX {
        return Err(invalid(format!(
            "{name} has {PERSON_TOKENS_MAX} sign-ins and links, which is the limit; remove and invite {name} again"
        )));
    }
    let team: Option<Team> = match new.team.as_deref() {
        Some(team) => Some(team.into()),
        None => caller.billed_team(config.teams.keys().next().cloned()),
    };
    let token = AccessToken {
        is_revoked: false,
        name: token_name(name, &hash),
        hash,
        team: team.ok_or_else(|| invalid("the cluster has no team; add one to its configuration"))?,
        role: new.role,
        created_s,
        expires_s: Some(created_s + lifetime_s),
        tables: TableScope::default(),
        device: None,
        person: Some(Person { name: name.to_owned(), is_invitation: true }),
        is_for_sensors: false,
    };
    caller.audit(&format!("invite {} as {}", token.name, token.role));
    token_requests::create(node, token).await?;
    let public_url = config.processes.values().find_map(|process| process.acme.as_ref()).map(|acme| acme.url());
    Ok(PeopleReply { secret: Some(code), public_url, ..PeopleReply::default() })
}

async fn accept(node: &NodeContext, hash: &str, digits: &str) -> Result<PeopleReply, Failure> {
    let secret = format!("{TOKEN_PREFIX}{}", checked_digits(digits)?);
    // The other side of a split may have removed the person.
    node.ensure_pair_is_complete("an invitation is accepted").await?;
    let now_s = os::unix_time().as_secs();
    let entries = node.membership.tokens().table().read().accepting_entries(hash, &token_hash(&secret), now_s);
    let [used, token] = entries.map_err(refusal)?;
    Principal::Token(token.clone()).audit("accept an invitation");
    token_requests::replicate(node, vec![used, token]).await?;
    Ok(PeopleReply { secret: Some(secret), ..PeopleReply::default() })
}

async fn remove(node: &NodeContext, name: &str, caller: &Principal) -> Result<PeopleReply, Failure> {
    let mut tokens = tokens_of(node, name);
    if tokens.is_empty() {
        return Err(invalid(format!("no person is named \"{name:.64}\"; see `overlay invite`")));
    }
    caller.audit(&format!("remove the person {name}"));
    // An owner who has lost a phone signs out everywhere else, and is not locked out.
    tokens.retain(|token| Some(token) != caller.token());
    for token in &mut tokens {
        token.is_revoked = true;
    }
    token_requests::replicate(node, tokens).await?;
    Ok(PeopleReply::default())
}

fn own_name(caller: &Principal) -> Option<&str> {
    caller.token()?.person_name()
}

/// Describes an invitation with the caller's name and role. An administrator without a name is the owner.
fn own_invitation(caller: &Principal) -> NewInvitation {
    let name = own_name(caller).unwrap_or(OWNER).to_owned();
    NewInvitation { name, role: caller.role(), lifetime_s: Some(OWN_LIFETIME_S), team: None }
}

fn tokens_of(node: &NodeContext, name: &str) -> Vec<AccessToken> {
    let mut tokens = node.membership.tokens().table().read().to_vec();
    tokens.retain(|token| token.person_name() == Some(name));
    tokens
}

/// Returns the name under which logs and histories show a token of `person`, such as `MariaLopez-3fa2c1d0`.
fn token_name(person: &str, hash: &str) -> String {
    let letters = String::from_iter(person.chars().filter(char::is_ascii_alphanumeric));
    if letters.is_empty() { format!("person-{hash:.8}") } else { format!("{letters:.23}-{hash:.8}") }
}

fn checked_digits(digits: &str) -> Result<&str, Failure> {
    match Credential::token(&format!("{TOKEN_PREFIX}{digits}")) {
        Some(_) => Ok(digits),
        None => Err(invalid("the request has no random digits for the secret")),
    }
}

fn refusal(error: InvitationError) -> Failure {
    invalid(error.to_string())
}

fn invalid(message: impl Into<String>) -> Failure {
    Failure::new(Reason::TokenRequest, message)
}
