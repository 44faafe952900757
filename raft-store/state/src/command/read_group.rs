//! `read-group`: `XREADGROUP` on several streams. An error on one stream leaves all of them unchanged.

use quorate_primitives::codec::{DecodeError, Decoder, put_varint};
use quorate_primitives::key::Key;

use super::{Access, CommandCodec, Condition, Growth, OnCollection, Rejection, ReplicatedCommand, Reply};
use crate::collection::{CollectionReply, NO_GROUP};
use crate::map::{KeyLocation, TtlMap};

/// Deliver entries of several streams to a consumer. The reply is a [`Reply::Collection`] with a list of the
/// replies for each stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadGroup {
    /// The `xreadgroup` command for each stream.
    pub streams: Vec<OnCollection>,
}

impl ReadGroup {
    /// Reads each stream with `apply`, and stops at the first error.
    pub(crate) fn execute(
        &self,
        mut apply: impl FnMut(&OnCollection) -> Result<Reply, Rejection>,
    ) -> Result<Reply, Rejection> {
        let mut replies = Vec::with_capacity(self.streams.len());
        for stream in &self.streams {
            let reply = match apply(stream).map_err(|rejection| with_names(rejection, stream))? {
                Reply::Collection(encoded) => CollectionReply::decode(encoded).ok(),
                _ => None,
            };
            replies.push(reply.unwrap_or(CollectionReply::Null));
        }
        Ok(Reply::Collection(CollectionReply::List(replies).encode()))
    }
}

/// Names the stream in a `NOGROUP` error, because the caller does not know which one failed.
fn with_names(rejection: Rejection, stream: &OnCollection) -> Rejection {
    match (rejection, stream.call.arguments.first()) {
        (Rejection::InvalidState(text), Some(group)) if text == NO_GROUP => {
            let key = String::from_utf8_lossy(stream.key.user_key());
            let group = String::from_utf8_lossy(group);
            let text = format!(
                "NOGROUP No such key '{key}' or consumer group '{group}' in XREADGROUP with GROUP option"
            );
            Rejection::InvalidState(text.into())
        }
        (rejection, _) => rejection,
    }
}

impl ReplicatedCommand for ReadGroup {
    const TAG: u8 = 61;
    const NAME: &str = "read-group";

    fn growth(&self) -> Growth {
        self.streams.iter().map(ReplicatedCommand::growth).fold(Growth::None, Growth::max)
    }

    fn bytes(&self) -> usize {
        self.streams.iter().map(ReplicatedCommand::bytes).sum()
    }

    fn apply(&self, map: &mut TtlMap) -> Result<Reply, Rejection> {
        for stream in &self.streams {
            map.admit(KeyLocation::of(&stream.key), Condition::None)?;
        }
        if self.streams.len() > 1 {
            // A rejected command must change nothing, so first try it on a temporary map. That is cheap,
            // because the map shares the streams' memory copy-on-write.
            let keys = self.streams.iter().map(|stream| &stream.key).collect();
            map.dry_run(&keys, |scratch| self.execute(|stream| stream.apply(scratch)))?;
        }
        self.execute(|stream| stream.apply(map))
    }
}

impl CommandCodec for ReadGroup {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.streams.len() as u64);
        for stream in &self.streams {
            stream.put(out);
        }
    }

    fn read(input: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self {
            streams: (0..input.count()?).map(|_| OnCollection::read(input)).collect::<Result<_, _>>()?,
        })
    }
}

impl super::Command {
    /// Returns the streams of a [`ReadGroup`], or nothing for another command.
    pub fn group_reads(&self) -> &[OnCollection] {
        if let Self::ReadGroup(read) = self { &read.streams } else { &[] }
    }

    #[inline]
    pub(super) fn stream_keys(&self) -> impl Iterator<Item = (&Key, Access)> {
        self.group_reads().iter().map(|stream| (&stream.key, Access::Both))
    }
}
