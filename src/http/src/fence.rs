//! The headers of a *fenced write*, which is executed only while a lock has a given fencing token.

use axum::http::{HeaderMap, HeaderName};
use quorate_api::error::Result;
use quorate_auth::{Caller, Denied, KeyAccess};
use quorate_node::{Fence, Node, Requesters, lock_key};
use quorate_primitives::key::Key;

use crate::header_map::find;
use crate::key_path;
use crate::problem::{bad_request, in_namespace};
use crate::response::NamespacedKey;

const FENCE: HeaderName = HeaderName::from_static("x-quorate-fence");
pub(crate) const FENCE_NAMESPACE: HeaderName = HeaderName::from_static("x-quorate-fence-namespace");

/// Parses `X-Quorate-Fence: <name>=<fence>` and `X-Quorate-Fence-Namespace: <namespace>`, in which both names
/// are percent-encoded. By default, the lock is in the namespace of `first`, the request's first key.
pub(crate) fn parse(
    node: &Node,
    headers: &HeaderMap,
    caller: &Caller,
    first: &NamespacedKey,
    requesters: &Requesters,
) -> Result<Option<Fence>> {
    let named = find(headers, &FENCE_NAMESPACE);
    let Some(value) = find(headers, &FENCE) else {
        return match named {
            Some(_) => {
                Err(bad_request("X-Quorate-Fence-Namespace needs an X-Quorate-Fence; add that header"))
            }
            None => Ok(None),
        };
    };

    let wrong = || bad_request("X-Quorate-Fence must have the form <lock name>=<fencing token>");
    let (name, number) = value.to_str().ok().and_then(|text| text.rsplit_once('=')).ok_or_else(wrong)?;
    let name = key_path::decode(name).ok_or_else(wrong)?;
    let number = number.parse().map_err(|_| wrong())?;

    let (namespace, id) = match named {
        None => (first.namespace.clone(), first.key.namespace()),
        Some(value) => {
            let wrong =
                || bad_request(format!("X-Quorate-Fence-Namespace is {value:?}, which names no namespace"));
            let decoded = value.to_str().ok().and_then(key_path::decode);
            let namespace = decoded.and_then(|bytes| String::from_utf8(bytes).ok()).ok_or_else(wrong)?;
            let id = node.namespace(&namespace, requesters)?;
            (namespace, id)
        }
    };

    let lock = lock_key(id, &name)?;
    check_may_inspect(caller, &lock).map_err(in_namespace(&namespace))?;
    Ok(Some(Fence { lock, number }))
}

/// Checks that the caller may learn who holds a lock. An attempt to acquire it shows that too.
pub(crate) fn check_may_inspect(caller: &Caller, lock: &Key) -> Result<(), Denied> {
    let may_acquire = caller.check_key("lock.acquire", KeyAccess::WRITE, lock);
    may_acquire.or_else(|denied| caller.check_key("get", KeyAccess::READ, lock).map_err(|_| denied))
}
