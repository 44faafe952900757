//! `set-ttl-policies`: sets the TTL policies of namespaces from the cluster metadata.

use quorate_base::codec::{DecodeError, Decoder};

use super::{CommandKind, Rejection, Reply};
use crate::map::{TtlMap, TtlPolicies, put_ttl_policies, ttl_policies};

/// Replace the TTL policies of all namespaces. Existing keys keep their deadlines until they are next
/// written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetTtlPolicies {
    /// The policies of the namespaces that have one.
    pub policies: TtlPolicies,
}

impl CommandKind for SetTtlPolicies {
    const TAG: u8 = 25;
    const NAME: &str = "set-ttl-policies";
    const KEYED: bool = false;

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        map.set_ttl_policies(self.policies.clone());
        Ok(Reply::Done)
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_ttl_policies(out, &self.policies);
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self { policies: ttl_policies(input)? })
    }
}
