//! Reads idempotency records, which store the results of writes with an idempotency key. A read needs no
//! memory or disk space, so a repeated request can get its stored result even if a write would be refused.

use quorate_api::error::Result;
use quorate_config::read_consistency::Consistency;
use quorate_state::command::IdempotentRequest;
use quorate_state::map::ValuePart;

use super::Reader;
use crate::errors::nothing_written;
use crate::{Read, RequestContext, WriteOk};

impl Reader {
    /// Returns the reply that each request gets from its record, or `None` if it has no record.
    pub(crate) async fn read_records(
        &self,
        requests: &[&IdempotentRequest],
        context: RequestContext<'_>,
    ) -> Vec<Result<Option<WriteOk>>> {
        let mut reads = Vec::with_capacity(requests.len());
        for request in requests {
            reads.push(Read::new(request.record_key.clone(), Consistency::Linearizable, ValuePart::Full));
        }

        let mut replays = Vec::with_capacity(requests.len());
        for (request, found) in requests.iter().zip(self.read_many(&reads, context).await) {
            replays.push(found.map_err(nothing_written).map(|found| {
                let reply = request.reply_from(found.entry?.value);
                Some(WriteOk::new(found.group, found.time_ms, reply))
            }));
        }
        replays
    }
}
