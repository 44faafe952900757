//! `lifetimes`: set how long the keys of namespaces live, as the cluster's document says.

use super::{CommandKind, Rejection, Reply};
use quorate_base::codec::{DecodeError, Decoder};
use crate::map::{LifetimeTable, TtlMap, lifetimes, put_lifetimes};

/// Replace the lifetimes of all namespaces. Keys that are there keep their deadlines until they are written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetLifetimes {
    /// The lifetimes of the namespaces that have any.
    pub lifetimes: LifetimeTable,
}

impl CommandKind for SetLifetimes {
    const TAG: u8 = 25;
    const NAME: &str = "lifetimes";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        map.set_lifetimes(self.lifetimes.clone());
        Ok(Reply::Done)
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_lifetimes(out, &self.lifetimes);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self { lifetimes: lifetimes(input)? })
    }
}
