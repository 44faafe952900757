//! Operations on lists whose elements span several chunks, so that writes, snapshots, slot migrations and
//! cross-group copies transfer them in chunks.
//!
//! An element's text follows from its number and length. Any other text is read as an element that no client
//! appended, so the history checker detects a partial value as well as a stale one.

use bytes::Bytes;
use quorate_checker::history::{Consistency, Input, Outcome};
use quorate_checker::transactions::MicroOp;
use quorate_cluster::ClusterNode;
use quorate_node::RequestContext;
use quorate_primitives::limits::VALUE_BYTES_CEILING;
use quorate_state::collection::{CollectionCall, CollectionCommand, CollectionReply};
use quorate_state::command::{
    Append, Command, Condition, Content, Copy, Delete, OnCollection, Rejection, Rename, Reply,
};
use quorate_state::map::ValuePart;
use tokio::time::Instant;

use super::request::{ListOperation, TxnResult, done, failed};
use crate::client::request::{key, read};
use crate::world::seed::mix;

/// The size of an element, in chunks, whose append is too large for one log entry.
pub(super) const STAGED_ELEMENT_CHUNKS: usize = 12;
/// What a damaged element is read as.
const DAMAGED: u64 = u64::MAX;
/// The size of each word of an element's padding, in bytes.
const WORD_BYTES: usize = 8;

/// What to do with a list of large elements.
#[derive(Debug, Clone)]
pub(super) enum LargeAction {
    /// Appends an element of about this size.
    Append { element: u64, bytes: usize },
    /// Reads the list.
    Read,
    /// Copies the list to one new key, renames that to another, and reads the result.
    ReadCopy { copy: String, renamed: String },
}

impl LargeAction {
    /// The operation that the history has for this action.
    pub(super) fn operation(&self, list: &str) -> ListOperation {
        let element = if let Self::Append { element, .. } = self { Some(*element) } else { None };
        (list.to_owned(), element)
    }

    pub(super) async fn execute(&self, node: &ClusterNode, list: &str, deadline: Instant) -> TxnResult {
        let elements = match self {
            Self::Append { element, bytes } => {
                let command = append(list, text(*element, bytes / WORD_BYTES));
                if let Some(rejection) = write(node, command, deadline).await? {
                    return Err((Outcome::Fail, rejection.to_string()));
                }
                return Ok(done(vec![MicroOp::Append { key: list.to_owned(), element: *element }]));
            }
            Self::Read => read_list(node, list, is_string(list), deadline).await?,
            Self::ReadCopy { copy, renamed } => read_copy(node, list, copy, renamed, deadline).await?,
        };
        Ok(done(vec![MicroOp::Read { key: list.to_owned(), list: elements }]))
    }
}

/// Returns the name of the list of large elements that has the hash tag and lifetime of an ordinary list.
pub(super) fn large_list(list: &str) -> String {
    format!("{list}-large")
}

/// Half of the lists are stored as strings, and the others as collections.
fn is_string(list: &str) -> bool {
    list.bytes().map(u64::from).sum::<u64>().is_multiple_of(2)
}

fn append(list: &str, text: String) -> Command {
    let key = key(list);
    if !is_string(list) {
        return Command::OnCollection(OnCollection { key, call: call("rpush", vec![text.into()]) });
    }
    Command::Append(Append {
        key,
        suffix: text.into(),
        content: Content::Text,
        len_max: VALUE_BYTES_CEILING as u64,
        condition: Condition::None,
    })
}

fn call(name: &str, arguments: Vec<Bytes>) -> CollectionCall {
    let command = CollectionCommand::find(name.as_bytes()).expect("the list command exists");
    CollectionCall::new(command, arguments).expect("the arguments are valid")
}

/// Executes a command, and returns its rejection, if any.
async fn write(
    node: &ClusterNode,
    command: Command,
    deadline: Instant,
) -> Result<Option<Rejection>, (Outcome, String)> {
    match node.write(command, RequestContext::internal(deadline)).await.map_err(|error| failed(&error))?.reply
    {
        Reply::Rejected(rejection) => Ok(Some(rejection)),
        _ => Ok(None),
    }
}

/// Copies the list, renames the copy and reads it. Nothing else writes the two new keys, so this returns
/// the list as it was when it was copied.
async fn read_copy(
    node: &ClusterNode,
    list: &str,
    copy: &str,
    renamed: &str,
    deadline: Instant,
) -> Result<Vec<u64>, (Outcome, String)> {
    let command = Command::Copy(Copy { from: key(list), to: key(copy), replace: true });
    match write(node, command, deadline).await? {
        None => {}
        Some(Rejection::Missing) => return Ok(Vec::new()),
        Some(rejection) => return Err((Outcome::Fail, rejection.to_string())),
    }
    let command = Command::Rename(Rename { from: key(copy), to: key(renamed), if_absent: false });
    match write(node, command, deadline).await? {
        None => {}
        Some(Rejection::Missing) => return Ok(vec![DAMAGED]),
        Some(rejection) => return Err((Outcome::Fail, rejection.to_string())),
    }
    let elements = read_list(node, renamed, is_string(list), deadline).await;
    // The deletion only keeps the groups small, so its failure is harmless.
    let delete = Command::Delete(Delete { key: key(renamed), condition: Condition::None });
    let _ = node.write(delete, RequestContext::internal(deadline)).await;
    elements
}

async fn read_list(
    node: &ClusterNode,
    name: &str,
    is_string: bool,
    deadline: Instant,
) -> Result<Vec<u64>, (Outcome, String)> {
    let mut request = read(name, &Input::Get(Consistency::Linearizable));
    if !is_string {
        request.part = ValuePart::Call(call("lrange", vec!["0".into(), "-1".into()]));
    }
    let found = node
        .read(request, RequestContext::internal(deadline))
        .await
        .map_err(|error| (Outcome::Fail, error.to_string()))?;
    let Some(entry) = found.entry else { return Ok(Vec::new()) };
    if is_string {
        return Ok(entry.value.split_inclusive(|&byte| byte == b',').map(parse).collect());
    }
    let Ok(CollectionReply::List(items)) = CollectionReply::decode(entry.value) else {
        return Ok(vec![DAMAGED]);
    };
    let element = |item: &CollectionReply| match item {
        CollectionReply::Bytes(bytes) => parse(bytes),
        _ => DAMAGED,
    };
    Ok(items.iter().map(element).collect())
}

/// Encodes an element. Its words differ, so that chunks in the wrong order change the text. A word is a
/// space and seven hex digits: the top 28 bits of a hash.
fn text(element: u64, words: usize) -> String {
    let word = |position: usize| format!(" {:07x}", mix(mix(element) ^ position as u64) >> 36);
    let padding: String = (0..words).map(word).collect();
    format!("{element} {words}{padding},")
}

fn parse(bytes: &[u8]) -> u64 {
    let found = String::from_utf8_lossy(bytes);
    let mut fields = found.split([' ', ',']);
    let element = fields.next().and_then(|field| field.parse::<u64>().ok());
    let words = fields.next().and_then(|field| field.parse::<usize>().ok());
    match (element, words) {
        (Some(element), Some(words)) if words <= found.len() && found == text(element, words) => element,
        _ => DAMAGED,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn element_with_missing_or_reordered_bytes_is_damaged() {
        let whole = text(7, 20).into_bytes();
        assert_eq!(parse(&whole), 7);
        assert!((0..whole.len()).all(|len| parse(&whole[..len]) == DAMAGED));
        let mut reordered = whole;

        // The header `7 20` has four bytes, so this swaps words 1 and 2 with words 3 and 4, counted from
        // zero.
        reordered[12..44].rotate_left(2 * WORD_BYTES);
        assert_eq!(parse(&reordered), DAMAGED);
    }
}
