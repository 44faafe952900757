//! Command batches: many commands in one Raft entry, stamped with the leader's group time and wall clock.
//! The leader fills a `BatchBuilder`, and every replica decodes the resulting `CommandBatch` when it
//! applies the entry.
//!
//! A batch usually combines the *proposals* of several nodes. A proposal is one attempt of a node to
//! execute some commands. Its *tag* identifies it, so that the group can keep the replies for a node that
//! loses them.
//!
//! Layout: format byte, leader time, wall clock (8 bytes each), command count (4 bytes), then
//! the commands without padding. If any commands are tagged, the list of proposals follows, and then the
//! length of that list in bytes (4 bytes). There is no checksum, because WAL frames and peer frames have
//! their own.

use std::fmt;

use bytes::{Buf, Bytes};
use quorate_primitives::codec::{DecodeError, Decoder, put_u32};
use quorate_primitives::limits::{BATCH_BYTES_TARGET, BATCH_COMMANDS_MAX, DETACHED_BYTES_MAX};
use quorate_primitives::time::{GroupTime, UnixTime};
use quorate_primitives::version::ClusterVersion;

use super::proposal::{proposals, put_proposals};
use super::{Command, TaggedProposal};

/// A flag in the format byte: replicas may acknowledge the entry before they sync it.
const DEFERS_SYNC: u8 = 0x80;
/// A flag in the format byte: the batch ends with its proposals.
const HAS_PROPOSALS: u8 = 0x40;
const FLAGS: u8 = DEFERS_SYNC | HAS_PROPOSALS;
const PROPOSALS_LEN_BYTES: usize = 4;

// The byte offsets of the header's fields.
const TIME_OFFSET: usize = 1;
const WALL_OFFSET: usize = 9;
const COUNT_OFFSET: usize = 17;
const HEADER_BYTES: usize = 21;
/// The space that is reserved for the list of proposals. It is only an estimate.
const TAGS_BYTES_EXPECTED: usize = 256;

/// A Raft entry's payload: an encoded batch of commands. Cheap to clone; decoded when applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandBatch(Bytes);

impl fmt::Display for CommandBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} commands, {} bytes", self.len(), self.as_bytes().len())
    }
}

impl CommandBatch {
    /// Wraps bytes from the log or a peer. Validates the header, but not the commands.
    ///
    /// # Errors
    ///
    /// If the header is truncated, names an unknown format, or counts more commands than the bytes can
    /// contain.
    pub fn from_bytes(bytes: Bytes) -> Result<Self, DecodeError> {
        let Some(&format) = bytes.first().filter(|_| bytes.len() >= HEADER_BYTES) else {
            return Err(DecodeError::UnexpectedEnd { need: HEADER_BYTES, have: bytes.len() });
        };
        if ClusterVersion::from_format_byte(format & !FLAGS).is_none() {
            return Err(DecodeError::Unknown { what: "command batch format", value: format.into() });
        }
        let entry = Self(bytes);
        // Every command takes at least one byte, which identifies its kind.
        if entry.commands_end() < HEADER_BYTES + entry.len() {
            return Err(DecodeError::Invalid("number of commands"));
        }
        Ok(entry)
    }

    /// Copies a small entry into an allocation of its own. Received bytes are part of a larger read buffer,
    /// which a small entry would otherwise keep alive.
    pub fn detached(self) -> Self {
        if self.0.len() < DETACHED_BYTES_MAX { Self(Bytes::copy_from_slice(&self.0)) } else { self }
    }

    /// Returns the encoded form.
    pub fn as_bytes(&self) -> &Bytes {
        &self.0
    }

    /// Returns the cluster version at which the leader proposed the entry.
    #[inline]
    pub fn cluster_version(&self) -> ClusterVersion {
        ClusterVersion::from_format_byte(self.0[0] & !FLAGS).expect("the header has been validated")
    }

    /// Marks an encoded batch as one of version 1, unless it has another format byte than that version wrote.
    pub fn mark_version_1(encoded: &mut [u8]) {
        if let Some(first) = encoded.first_mut().filter(|first| **first & !FLAGS == 1) {
            *first = *first & FLAGS | ClusterVersion::V1.format_byte();
        }
    }

    /// Returns whether replicas may acknowledge the entry before they sync it.
    pub fn defers_sync(&self) -> bool {
        self.0[0] & DEFERS_SYNC != 0
    }

    /// Returns the leader's group time when it proposed the entry.
    pub fn time_ms(&self) -> GroupTime {
        GroupTime::from_ms((&self.0[TIME_OFFSET..]).get_u64_le())
    }

    /// Returns the leader's wall clock when it proposed the entry, ms since 1970.
    pub fn wall_ms(&self) -> UnixTime {
        UnixTime::from_ms((&self.0[WALL_OFFSET..]).get_u64_le())
    }

    /// Returns the number of commands.
    pub fn len(&self) -> usize {
        (&self.0[COUNT_OFFSET..]).get_u32_le() as usize
    }

    /// Returns whether the batch has no commands, in which case it only advances group time.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Decodes the commands one by one. Keys and values share the entry's buffer. The iterator ends after an
    /// error. Bytes after the last command are an error too.
    pub fn commands(&self) -> impl Iterator<Item = Result<Command, DecodeError>> + '_ {
        Commands { input: self.commands_input(), remaining: self.len() }
    }

    fn commands_input(&self) -> Decoder {
        Decoder::at_version(self.0.slice(HEADER_BYTES..self.commands_end()), self.cluster_version())
    }

    /// Returns a copy that has `command` at `position`. All other bytes stay, so the other commands keep the
    /// encoding of their version.
    ///
    /// # Errors
    ///
    /// If the commands up to `position` do not decode.
    pub fn with_command(&self, position: usize, command: &Command) -> Result<Self, DecodeError> {
        let mut input = self.commands_input();
        for _ in 0..position {
            Command::read(&mut input)?;
        }
        let start = self.commands_end() - input.remaining();
        Command::read(&mut input)?;
        let end = self.commands_end() - input.remaining();

        let mut bytes = self.0[..start].to_vec();
        command.put(&mut bytes);
        bytes.extend_from_slice(&self.0[end..]);
        Ok(Self(bytes.into()))
    }

    /// Decodes the proposals of the batch, in the order of their commands. Each has a tag and a range of
    /// commands.
    ///
    /// # Errors
    ///
    /// If the tags are truncated or malformed, or bytes remain after them.
    pub fn proposals(&self) -> Result<Vec<TaggedProposal>, DecodeError> {
        if self.0[0] & HAS_PROPOSALS == 0 {
            return Ok(Vec::new());
        }
        let mut input = Decoder::new(self.0.slice(self.commands_end()..self.0.len() - PROPOSALS_LEN_BYTES));
        let proposals = proposals(&mut input, self.len())?;
        input.finish().map(|()| proposals)
    }

    fn commands_end(&self) -> usize {
        if self.0[0] & HAS_PROPOSALS == 0 {
            return self.0.len();
        }
        let end = self.0.len() - PROPOSALS_LEN_BYTES;
        end.saturating_sub((&self.0[end..]).get_u32_le() as usize)
    }
}

/// Decodes exactly `remaining` commands, then checks that the input ends.
struct Commands {
    input: Decoder,
    remaining: usize,
}

impl Iterator for Commands {
    type Item = Result<Command, DecodeError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.remaining == 0 {
            let trailing = std::mem::replace(&mut self.input, Decoder::new(Bytes::new()));
            return trailing.finish().err().map(Err);
        }
        let command = Command::read(&mut self.input);
        if command.is_ok() {
            self.remaining -= 1;
        } else {
            *self = Self { input: Decoder::new(Bytes::new()), remaining: 0 };
        }
        Some(command)
    }
}

/// Encodes commands, to forward them to the node that leads their group.
pub fn encode_commands<'a>(commands: impl IntoIterator<Item = &'a Command, IntoIter: Clone>) -> Bytes {
    let commands = commands.into_iter();
    let mut out = Vec::with_capacity(commands.clone().map(estimated_len).sum());
    for command in commands {
        command.put(&mut out);
    }
    out.into()
}

fn estimated_len(command: &Command) -> usize {
    /// An estimate for all fields other than the keys and the value.
    const FIELDS_BYTES: usize = 40;
    let value = match command {
        Command::Set(set) => set.value.len(),
        Command::Import(_) | Command::CopySlots(_) => command.bytes(),
        _ => 0,
    };
    FIELDS_BYTES + value + command.keys().map(|key| key.as_bytes().len()).sum::<usize>()
}

/// Decodes exactly `count` commands that [`encode_commands`] wrote; they share the buffer.
///
/// # Errors
///
/// If a command is truncated or malformed, or bytes remain after the last command.
pub fn decode_commands(commands: Bytes, count: usize) -> Result<Vec<Command>, DecodeError> {
    decode_commands_at(commands, count, ClusterVersion::NEWEST)
}

/// Like [`decode_commands`], for commands that a group at `version` has stored.
pub(super) fn decode_commands_at(
    commands: Bytes,
    count: usize,
    version: ClusterVersion,
) -> Result<Vec<Command>, DecodeError> {
    Commands { input: Decoder::at_version(commands, version), remaining: count }.collect()
}

/// Builds a command batch.
#[derive(Debug, Default)]
pub struct BatchBuilder {
    /// Space for the header, followed by the encoded commands. Empty until the first command is added.
    buffer: Vec<u8>,
    commands: u32,
    proposals: Vec<TaggedProposal>,
    defers_sync: bool,
    cluster_version: ClusterVersion,
}

impl BatchBuilder {
    /// Creates an empty builder.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a command.
    pub fn push(&mut self, command: &Command) {
        self.reserve_header();
        command.put(&mut self.buffer);
        self.commands += 1;
    }

    /// Adds commands that [`encode_commands`] encoded on another node. They are copied as they are, but
    /// checked first: an entry that no replica can decode must never reach the log.
    ///
    /// # Errors
    ///
    /// As for [`decode_commands`]. Then none of the commands is added.
    pub fn push_received(&mut self, commands: &Bytes, count: u32) -> Result<(), DecodeError> {
        Commands { input: Decoder::new(commands.clone()), remaining: count as usize }
            .try_for_each(|c| c.map(drop))?;
        self.push_encoded(commands, count);
        Ok(())
    }

    /// Adds commands that [`encode_commands`] encoded in this process. They are copied without validation.
    pub fn push_encoded(&mut self, commands: &[u8], count: u32) {
        self.reserve_header();
        // Reserve space for the proposal tags too, so that `finish` can usually append them without
        // reallocating the buffer.
        self.buffer.reserve(commands.len() + TAGS_BYTES_EXPECTED);
        self.buffer.extend_from_slice(commands);
        self.commands += count;
    }

    /// Records that a range of the added commands belongs to a proposal. Proposals must be tagged in the
    /// order of their commands.
    pub fn tag(&mut self, proposal: TaggedProposal) {
        self.proposals.push(proposal);
    }

    /// Lets replicas acknowledge the entry before they sync it.
    pub fn defer_sync(&mut self) {
        self.defers_sync = true;
    }

    /// Makes the batch raise its group to `version`. Without this call, it raises no group.
    pub fn set_cluster_version(&mut self, version: ClusterVersion) {
        self.cluster_version = version;
    }

    /// Returns the number of commands so far.
    pub fn len(&self) -> usize {
        self.commands as usize
    }

    /// Returns whether the batch has no commands.
    pub fn is_empty(&self) -> bool {
        self.commands == 0
    }

    /// Returns whether the batch is full. The limits are soft: the last addition may exceed them.
    #[cfg(test)]
    pub(crate) fn is_full(&self) -> bool {
        Self::is_full_at(self.len(), self.buffer.len())
    }

    /// Returns whether an entry with this many commands and bytes is full.
    pub fn is_full_at(commands: usize, bytes: usize) -> bool {
        commands >= BATCH_COMMANDS_MAX || bytes >= BATCH_BYTES_TARGET
    }

    /// Returns the batch, stamped with the leader's time and wall clock, and resets the builder.
    pub fn finish(&mut self, time_ms: GroupTime, wall_ms: UnixTime) -> CommandBatch {
        self.reserve_header();
        let Self { mut buffer, commands, proposals, defers_sync, cluster_version } = std::mem::take(self);
        buffer[0] = cluster_version.format_byte() | if defers_sync { DEFERS_SYNC } else { 0 };
        buffer[TIME_OFFSET..WALL_OFFSET].copy_from_slice(&time_ms.as_ms().to_le_bytes());
        buffer[WALL_OFFSET..COUNT_OFFSET].copy_from_slice(&wall_ms.as_ms().to_le_bytes());
        buffer[COUNT_OFFSET..HEADER_BYTES].copy_from_slice(&commands.to_le_bytes());
        if !proposals.is_empty() {
            buffer[0] |= HAS_PROPOSALS;
            let start = buffer.len();
            put_proposals(&mut buffer, &proposals);
            let len = buffer.len() - start;
            put_u32(&mut buffer, len as u32);
        }
        // The log keeps the buffer in memory for a while, and its memory accounting counts only the
        // buffer's length. Spare capacity would not be counted, so it is released.
        buffer.shrink_to_fit();
        CommandBatch(buffer.into())
    }

    fn reserve_header(&mut self) {
        if self.buffer.is_empty() {
            self.buffer.resize(HEADER_BYTES, 0);
        }
    }
}
