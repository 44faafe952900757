//! The reasons why the state machine rejects a command.
//!
//! Several concern *idempotency records*. A group stores the reply to a request with an idempotency key in
//! such a record, so that a retry gets the same reply and is not executed again. The request states its
//! *validity*, the period during which it may be retried.

use std::borrow::Cow;

use quorate_primitives::key::NamespaceId;
use quorate_primitives::limits::{REPLY_BYTES_MAX, VALUE_BYTES_CEILING, WORK_BYTES_MAX};
use quorate_primitives::time::ClusterTime;
use serde::{Deserialize, Serialize};

/// The reason why a command was rejected. A rejected command changed nothing and will not take effect later.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum Rejection {
    /// The key does not exist, but the command requires it to.
    #[error("no such key")]
    Missing,
    /// The precondition failed.
    #[error("the key's version does not match the expected version")]
    VersionMismatch {
        /// The current version of the key, or `None` if it is absent.
        current: Option<u64>,
    },
    /// The value is not a 64-bit signed integer.
    #[error("the value is not an integer")]
    NotANumber,
    /// The sum does not fit into a 64-bit signed integer, or is larger than the largest decimal number.
    #[error("the result is out of range")]
    Overflow,
    /// The content type does not allow the command (such as appending to a JSON number), or the media type is
    /// invalid.
    #[error("the operation is not valid for the value's content type")]
    WrongContent,
    /// The value would be longer than allowed.
    #[error("the value would exceed the limit that --value-max sets (at most {VALUE_BYTES_CEILING} bytes)")]
    TooLarge,
    /// The group does not own the slot: the router's table is outdated.
    #[error("the group does not own this slot")]
    NotOwner,
    /// The `NX`, `XX`, `GT` or `LT` condition on the expiry time failed, or the destination key already
    /// exists.
    #[error("the command's condition on the key is not met")]
    ConditionNotMet,
    /// The value, or the number to add to it, is not a decimal number.
    #[error("the value is not a decimal number")]
    NotAFloat,
    /// A cross-group transaction has locked a key, or earlier commands used up the budget of the log entry.
    /// The node that proposed the command retries it.
    #[error("the key is locked by a cross-group transaction")]
    Locked,
    /// The cross-group transaction or slot migration was aborted before it could commit, or a large value
    /// that the command refers to has not arrived completely.
    #[error("the transaction was aborted")]
    Aborted,
    /// The key holds a value of another type.
    #[error("Operation against a key holding the wrong kind of value")]
    WrongType,
    /// The arguments are invalid, or the collection does not allow the command.
    #[error("{0}")]
    InvalidArgument(Cow<'static, str>),
    /// The collection's current state does not allow the command. The message begins with a Redis error code,
    /// such as `NOGROUP`.
    #[error("{0}")]
    InvalidState(Cow<'static, str>),
    /// The group has reached its limit of invalidations (pending deletions of all keys with a tag or
    /// prefix), or of large values that are being transferred. Old ones are removed soon.
    #[error("too many invalidations or staged values are stored; retry later")]
    TooMany,
    /// The idempotency key was already used for a different request.
    #[error("the idempotency key was already used for a different request")]
    IdempotencyKeyReused,
    /// The reply, or data that the command generates such as zero padding, exceeds [`REPLY_BYTES_MAX`].
    #[error(
        "reply or generated data exceeds the limit of {REPLY_BYTES_MAX} bytes per command or transaction; \
         request fewer elements or use smaller transactions"
    )]
    OverBudget,
    /// The command or transaction would do so much work that it would delay the log on every replica. The
    /// node that proposed it executes it on a copy of its keys instead (a dry run), and commits the result.
    #[error(
        "the commands could process more than {WORK_BYTES_MAX} bytes of stored data in one step; split the transaction"
    )]
    TooCostly,
    /// The group refused the whole proposal (the commands that a node sent in one attempt). Either the
    /// group stores too many unacknowledged replies for that node, or the node has already acknowledged the
    /// proposal or learned that it was not applied. A node that still waits for the replies sends the
    /// commands again.
    #[error("too many replies are waiting to be acknowledged; retry later")]
    NotAdmitted,
    /// The leader refused the whole proposal, because the group and the sending node have different
    /// versions of a namespace's settings. The node sends the commands again once both have the newer
    /// version.
    #[error("database {namespace} is being changed; retry")]
    NamespaceMismatch {
        /// The first namespace about which they disagree.
        namespace: NamespaceId,
        /// The epoch of the namespace's last change, as the group knows it. The epoch is a counter that
        /// increases with every change of a namespace.
        changed_at: u64,
    },
    /// The write requires a distributed lock, but that lock has expired or has another fencing token.
    #[error("fencing token {fence} is stale: the lock has expired or has a new owner")]
    StaleFence {
        /// The fencing token that the write has named.
        fence: u64,
    },
    /// The request has no idempotency record, and its user may not store another one.
    #[error(
        "the budget for idempotency records is full: this user's records take {used_bytes} bytes in the \
         group, and its share is {allowed_bytes}; state a shorter validity, or raise --idempotency-memory"
    )]
    IdempotencyBudgetFull {
        /// The size of the user's records in this group.
        used_bytes: u64,
        /// The size up to which the user may store records.
        allowed_bytes: u64,
        /// The time after which records have expired and freed space for the request, in ms.
        retry_after_ms: u64,
    },
    /// The request's period of validity has ended, and it has no idempotency record. This attempt has
    /// changed nothing, but an earlier attempt may have been applied.
    #[error(
        "the request's validity has ended, and its idempotency record may have expired; an earlier copy may \
         have been applied"
    )]
    RequestExpired {
        /// The time up to which the group refuses requests without a record.
        remembered: ClusterTime,
    },
    /// An earlier operation of the batch on the same key has no idempotency record. This one is not executed,
    /// because a retry of the batch would otherwise execute the two in the wrong order.
    #[error(
        "not executed, because an earlier operation of the batch on this key has no stored result; try again"
    )]
    EarlierWriteNotStored,
    /// The marker that an idempotency record contains in place of a very large result. Unlike the other
    /// rejections, it says that the request was executed.
    #[error("the request was already executed, but its result was too large to be stored; read the keys")]
    ResultNotStored,
    /// An earlier copy of the batch has executed a later operation on this key, after this one was refused.
    #[error(
        "not executed, because an earlier copy of the batch was refused this operation, and has continued with \
         the next one on its key; send it again with a new idempotency key"
    )]
    Skipped,
    /// An operation of a branch with several writes has failed, so none was applied.
    #[error("operation {} failed, so none was applied: {}", .0.position, Rejection::from(.0.cause))]
    OperationFailed(FailedOperation),
    /// The request changes a key after it has read it, and the result of that read is too large for an
    /// idempotency record. In a batch, the read's record has this too, as the reason to refuse later writes.
    #[error(
        "not executed, because the request changes a key that it has read, and a retry could not get that \
         result: it has {bytes} bytes, and an idempotency record holds {bytes_max}; read the key first and \
         then write it with its version as the condition, or raise --idempotency-memory"
    )]
    ReadNotStored {
        /// The size of the result.
        bytes: u64,
        /// The size of the largest record.
        bytes_max: u64,
    },
}

/// The operation whose failure has kept its branch from being applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedOperation {
    /// Whether the operation is in the branch for a failed comparison.
    pub is_in_else: bool,
    /// The index of the operation in its branch.
    pub position: usize,
    /// The operation's own rejection.
    pub cause: FailureCause,
}

/// Declares the rejections that an operation of an HTTP transaction can get.
macro_rules! failure_causes {
    ($($name:ident $({ $field:ident: $type:ty })?,)*) => {
        /// Some variants of [`Rejection`]. That type cannot contain itself, because its codec is derived.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
        pub enum FailureCause {
            $(
                #[doc = concat!("See [`Rejection::", stringify!($name), "`].")]
                $name $({
                    /// The rejection's field of this name.
                    $field: $type
                })?,
            )*
        }

        impl FailureCause {
            pub(crate) fn of(rejection: &Rejection) -> Option<Self> {
                match *rejection {
                    $(Rejection::$name $({ $field })? => Some(Self::$name $({ $field })?),)*
                    _ => None,
                }
            }
        }

        impl From<FailureCause> for Rejection {
            fn from(cause: FailureCause) -> Self {
                match cause {
                    $(FailureCause::$name $({ $field })? => Self::$name $({ $field })?,)*
                }
            }
        }
    };
}

failure_causes! {
    Missing,
    VersionMismatch { current: Option<u64> },
    NotANumber,
    Overflow,
    WrongContent,
    WrongType,
    TooLarge,
    OverBudget,
}

impl Rejection {
    /// Returns whether the rejection describes only one attempt, so that the same command may succeed on the
    /// same data.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::NotOwner
            | Self::Locked
            | Self::Aborted
            | Self::TooMany
            | Self::NotAdmitted
            | Self::NamespaceMismatch { .. }
            | Self::IdempotencyBudgetFull { .. }
            | Self::EarlierWriteNotStored => true,
            Self::Missing
            | Self::VersionMismatch { .. }
            | Self::NotANumber
            | Self::Overflow
            | Self::WrongContent
            | Self::TooLarge
            | Self::ConditionNotMet
            | Self::NotAFloat
            | Self::WrongType
            | Self::InvalidArgument(_)
            | Self::InvalidState(_)
            | Self::IdempotencyKeyReused
            | Self::OverBudget
            | Self::TooCostly
            | Self::StaleFence { .. }
            | Self::RequestExpired { .. }
            | Self::Skipped
            | Self::OperationFailed(_)
            | Self::ReadNotStored { .. }
            | Self::ResultNotStored => false,
        }
    }
}
