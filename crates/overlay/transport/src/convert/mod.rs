//! Conversion between domain types and protobuf messages.
//!
//! [`Wire`] defines how each field type is represented, and `message!` derives both directions of a struct from one
//! list of fields. The compiler rejects a list that omits a field of either side.
//!
//! The submodules convert [`table`], [`membership`], [`node_status`], [`query`], [`replica`], [`snapshot`] and
//! [`trace`] messages. [`bounds`] checks received numbers.

pub mod bounds;
mod consensus;
mod live;
pub mod membership;
pub mod node_status;
pub mod query;
pub mod replica;
pub mod snapshot;
pub mod table;
pub mod trace;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use overlay_cluster::identity::ClusterId;
use overlay_cluster::routing::Path;
use overlay_core::api::failure::Failure;
use overlay_core::api::table_scope::TableScope;
use overlay_core::{Date, NodeId, Role, Team};

use crate::grpc_status::{malformed, micros};

/// A domain type that protobuf messages represent as `W`.
pub trait Wire<W>: Sized {
    /// Converts the value for sending.
    fn into_wire(self) -> W;

    /// Validates and converts a received value.
    fn from_wire(wire: W) -> Result<Self, Failure>;
}

/// Implements [`Wire`] for a type, given the conversion in each direction.
macro_rules! representation {
    ($type:ty as $wire:ty, |$value:pat_param| $into_wire:expr, |$received:pat_param| $from_wire:expr) => {
        impl Wire<$wire> for $type {
            fn into_wire(self) -> $wire {
                let $value = self;
                $into_wire
            }

            fn from_wire($received: $wire) -> Result<Self, Failure> {
                $from_wire
            }
        }
    };
}

/// Implements [`Wire`] for a struct, field by field.
///
/// A field whose name differs on the wire is written `field: wire_name`. Received fields are converted in the listed
/// order. `derived` lists wire fields that are computed by the struct's method of the same name and ignored on receipt.
/// `checked by` names a function that validates a received value after its fields have been converted.
macro_rules! message {
    ($type:ident as wire::$wire:ident { $($field:ident $(: $wire_name:ident)?),* $(,)? }
     $(derived { $($derived:ident),* })? $(checked by $check:ident)?) => {
        impl Wire<wire::$wire> for $type {
            fn into_wire(self) -> wire::$wire {
                $($(let $derived = self.$derived();)*)?
                $(let $field = self.$field.into_wire();)*
                wire::$wire { $($($wire_name:)? $field,)* $($($derived,)*)? }
            }

            fn from_wire(received: wire::$wire) -> Result<Self, Failure> {
                let wire::$wire { $($($wire_name:)? $field,)* .. } = received;
                let value = $type { $($field: Wire::from_wire($field)?,)* };
                $($check(&value)?;)?
                Ok(value)
            }
        }
    };
}

/// Implements [`Wire`] for a message field that must be present, given the error message for its absence.
macro_rules! required {
    ($type:ident as $wire:ty, $missing:literal) => {
        representation!($type as Option<$wire>, |value| Some(value.into_wire()), |received| {
            Wire::from_wire(received.ok_or_else(|| malformed($missing))?)
        });
    };
}

/// Implements [`Wire`] for types that are sent as they are.
macro_rules! unchanged {
    ($($type:ty),*) => { $(representation!($type as $type, |value| value, |value| Ok(value));)* };
}

pub(super) use {message, representation, required};

unchanged!(bool, u32, u64, i64, f32, f64, String, Bytes, BTreeMap<String, u64>);
representation!(NodeId as String, |id| id.to_string(), |name| Ok(name.as_str().into()));
representation!(ClusterId as u64, |id| id.0, |number| Ok(ClusterId(number)));
representation!(Option<IpAddr> as String, |ip| ip.map(|ip| ip.to_string()).unwrap_or_default(), |text| parse_ip(&text));
representation!(Team as String, |team| team.to_string(), |name| Ok(name.as_str().into()));
representation!(Role as String, |role| role.to_string(), |name| parse_role(&name));
representation!(Date as String, |date| date.to_string(), |text| parse_date(&text));
representation!(Path as Vec<String>, |path| list_to_wire(path.nodes()), |names| {
    Path::try_from(Vec::<NodeId>::from_wire(names)?).map_err(|error| malformed(error.to_string()))
});
representation!(TableScope as Vec<String>, |scope| scope.names(), |names| TableScope::new(names).map_err(malformed));
// Only for fields in microseconds (`_us`).
representation!(Duration as u64, |duration| micros(duration), |count| Ok(Duration::from_micros(count)));

/// Converts borrowed items for sending.
pub fn list_to_wire<W, T: Wire<W> + Clone>(items: &[T]) -> Vec<W> {
    items.iter().cloned().map(T::into_wire).collect()
}

fn parse_role(name: &str) -> Result<Role, Failure> {
    let role = [Role::Leader, Role::TeamLeader, Role::Worker].into_iter().find(|role| role.to_string() == name);
    role.ok_or_else(|| malformed(format!("unknown role {name:?}")))
}

fn parse_ip(text: &str) -> Result<Option<IpAddr>, Failure> {
    let ip = (!text.is_empty()).then(|| text.parse()).transpose();
    ip.map_err(|_| malformed(format!("{text:.64} is not an IP address")))
}

fn parse_date(text: &str) -> Result<Date, Failure> {
    text.parse::<Date>().map_err(|error| malformed(error.to_string()))
}

impl<W, T: Wire<W>> Wire<Vec<W>> for Vec<T> {
    fn into_wire(self) -> Vec<W> {
        self.into_iter().map(T::into_wire).collect()
    }

    fn from_wire(items: Vec<W>) -> Result<Vec<T>, Failure> {
        items.into_iter().map(T::from_wire).collect()
    }
}

impl<W, T: Wire<W> + Ord> Wire<Vec<W>> for BTreeSet<T> {
    fn into_wire(self) -> Vec<W> {
        self.into_iter().map(T::into_wire).collect()
    }

    fn from_wire(items: Vec<W>) -> Result<BTreeSet<T>, Failure> {
        items.into_iter().map(T::from_wire).collect()
    }
}

/// A map is represented as a list with one message per entry.
impl<W, K: Ord, V> Wire<Vec<W>> for BTreeMap<K, V>
where
    (K, V): Wire<W>,
{
    fn into_wire(self) -> Vec<W> {
        self.into_iter().map(Wire::into_wire).collect()
    }

    fn from_wire(entries: Vec<W>) -> Result<BTreeMap<K, V>, Failure> {
        entries.into_iter().map(<(K, V)>::from_wire).collect()
    }
}

impl<W, T: Wire<W>> Wire<Option<W>> for Option<T> {
    fn into_wire(self) -> Option<W> {
        self.map(T::into_wire)
    }

    fn from_wire(value: Option<W>) -> Result<Option<T>, Failure> {
        value.map(T::from_wire).transpose()
    }
}

/// An empty string represents `None`.
impl<T: Wire<String>> Wire<String> for Option<T> {
    fn into_wire(self) -> String {
        self.map(T::into_wire).unwrap_or_default()
    }

    fn from_wire(text: String) -> Result<Option<T>, Failure> {
        (!text.is_empty()).then(|| T::from_wire(text)).transpose()
    }
}
