//! Replies of collection commands, and their binary encoding.

use bytes::Bytes;
use quorate_primitives::codec::{DecodeError, Decoder, put_bytes, put_u64, put_value, put_varint};
use quorate_primitives::limits::COLLECTION_REPLY_DEPTH_MAX;

use crate::rejection::Rejection;
use crate::reply_budget::ReplyBudget;

/// The first byte of an encoded [`CollectionReply::ExpiryTimes`].
const EXPIRY_TIMES: u8 = 20;

/// A reply, or an element of an aggregate reply.
#[derive(Debug, Clone, PartialEq)]
pub enum CollectionReply {
    /// The simple string reply `OK`.
    Done,
    /// A null bulk string.
    Null,
    /// A null array.
    NullArray,
    /// An integer, such as a number of elements.
    Int(i64),
    /// A bulk string.
    Bytes(Bytes),
    /// A double, such as a sorted set score.
    Double(f64),
    /// An array.
    List(Vec<Self>),
    /// An unordered set.
    Set(Vec<Self>),
    /// Fields and their values.
    Map(Vec<(Self, Self)>),
    /// An ordered list of pairs, such as members with their scores.
    Pairs(Vec<(Self, Self)>),
    /// The expiry times of hash fields in group time, or Redis's negative code for a field that has none or
    /// does not exist.
    ExpiryTimes(Vec<i64>),
    /// An error: the command was rejected.
    Rejected(Rejection),
}

impl CollectionReply {
    /// Charges stored bytes to the budget, which limits the size of the reply, and then copies them into a
    /// reply.
    pub(super) fn copy(bytes: &[u8], budget: &mut ReplyBudget) -> Result<Self, Rejection> {
        budget.charge(bytes.len())?;
        Ok(Self::Bytes(Bytes::copy_from_slice(bytes)))
    }

    /// Copies each element as [`Self::copy`] does, and stops at the first one that exceeds the budget.
    pub(super) fn copy_all<'a>(
        elements: impl IntoIterator<Item = &'a [u8]>,
        budget: &mut ReplyBudget,
    ) -> Result<Vec<Self>, Rejection> {
        elements.into_iter().map(|element| Self::copy(element, budget)).collect()
    }

    pub(super) fn list(elements: impl IntoIterator<Item = Self>) -> Self {
        Self::List(elements.into_iter().collect())
    }

    /// Returns a count as an integer reply.
    pub fn count(count: usize) -> Self {
        Self::Int(i64::try_from(count).unwrap_or(i64::MAX))
    }

    /// Returns a boolean as an integer reply: 1 for `true`, 0 for `false`.
    pub fn flag(is: bool) -> Self {
        Self::Int(is.into())
    }

    pub(crate) fn encode(&self) -> Bytes {
        // Most replies are a single integer, so allocate exactly enough for one.
        let mut out = Vec::with_capacity(1 + size_of::<u64>());
        self.put(&mut out);
        out.into()
    }

    /// Decodes a reply. Its strings share the input buffer.
    ///
    /// # Errors
    /// If the bytes are not a valid reply.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut input = Decoder::new(bytes);
        let reply = Self::read(&mut input, 0)?;
        input.finish().map(|()| reply)
    }

    /// Charges the elements of an encoded reply, which was built under another budget.
    ///
    /// # Errors
    /// [`Rejection::OverBudget`] if they do not fit.
    pub fn charge_encoded(encoded: &Bytes, budget: &mut ReplyBudget) -> Result<(), Rejection> {
        // The client's reply is built from the same bytes, and reports them if they are corrupt.
        Self::decode(encoded.clone()).map_or(Ok(()), |reply| reply.charge(budget))
    }

    fn charge(&self, budget: &mut ReplyBudget) -> Result<(), Rejection> {
        match self {
            Self::List(elements) | Self::Set(elements) => {
                elements.iter().try_for_each(|element| element.charge(budget))
            }
            Self::Map(pairs) | Self::Pairs(pairs) => pairs
                .iter()
                .try_for_each(|(one, other)| one.charge(budget).and_then(|()| other.charge(budget))),
            Self::Bytes(bytes) => Ok(budget.charge(bytes.len())?),
            Self::ExpiryTimes(times) => Ok(budget.charge(size_of_val(&times[..]))?),
            _ => Ok(budget.charge(0)?),
        }
    }

    /// Joins the encoded [pieces](super::Selection::piece) of a range into the encoded reply.
    ///
    /// # Errors
    /// If a piece does not begin like an aggregate reply.
    pub fn join_encoded(pieces: &[Bytes]) -> Result<Bytes, DecodeError> {
        let mut count = 0;
        let mut bodies = Vec::with_capacity(pieces.len());
        for piece in pieces {
            let mut input = Decoder::new(piece.clone());
            input.u8()?;
            count += input.count()? as u64;
            bodies.push(&piece[piece.len() - input.remaining()..]);
        }

        let mut out = Vec::with_capacity(pieces.iter().map(Bytes::len).sum());
        out.extend(pieces.first().map(|piece| piece[0]));
        put_varint(&mut out, count);
        for body in bodies {
            out.extend_from_slice(body);
        }
        Ok(out.into())
    }

    /// Converts the expiry times in an encoded reply to a clock that is ahead by `by_ms`.
    pub(crate) fn shift_encoded(encoded: &mut Bytes, by_ms: i64) {
        if encoded.first() == Some(&EXPIRY_TIMES)
            && let Ok(Self::ExpiryTimes(mut expiry_times)) = Self::decode(encoded.clone())
        {
            for expiry_time in expiry_times.iter_mut().filter(|expiry_time| **expiry_time >= 0) {
                *expiry_time = expiry_time.saturating_add(by_ms).max(0);
            }
            *encoded = Self::ExpiryTimes(expiry_times).encode();
        }
    }

    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Done => out.push(0),
            Self::Null => out.push(1),
            Self::NullArray => out.push(2),
            Self::Int(number) => {
                out.push(3);
                put_u64(out, number.cast_unsigned());
            }
            Self::Bytes(bytes) => {
                out.push(4);
                put_bytes(out, bytes);
            }
            Self::Double(number) => {
                out.push(5);
                put_u64(out, number.to_bits());
            }
            Self::List(elements) => put_all(out, 6, elements),
            Self::Set(elements) => put_all(out, 7, elements),
            Self::Map(pairs) => put_pairs(out, 8, pairs),
            Self::Pairs(pairs) => put_pairs(out, 9, pairs),
            Self::ExpiryTimes(expiry_times) => {
                out.push(EXPIRY_TIMES);
                put_value(out, expiry_times);
            }
            Self::Rejected(rejection) => {
                out.push(10);
                put_value(out, rejection);
            }
        }
    }

    fn read(input: &mut Decoder, depth: usize) -> Result<Self, DecodeError> {
        if depth > COLLECTION_REPLY_DEPTH_MAX {
            return Err(DecodeError::Invalid("nesting depth of a collection reply"));
        }
        let element = |input: &mut Decoder| Self::read(input, depth + 1);
        let pair = |input: &mut Decoder| Ok((element(input)?, element(input)?));
        Ok(match input.u8()? {
            0 => Self::Done,
            1 => Self::Null,
            2 => Self::NullArray,
            3 => Self::Int(input.u64()?.cast_signed()),
            4 => Self::Bytes(input.bytes()?),
            5 => Self::Double(f64::from_bits(input.u64()?)),
            6 => Self::List(all(input, element)?),
            7 => Self::Set(all(input, element)?),
            8 => Self::Map(all(input, pair)?),
            9 => Self::Pairs(all(input, pair)?),
            EXPIRY_TIMES => Self::ExpiryTimes(input.value()?),
            10 => Self::Rejected(input.value()?),
            value => {
                return Err(DecodeError::Unknown { what: "collection reply tag", value: value.into() });
            }
        })
    }
}

fn put_all(out: &mut Vec<u8>, tag: u8, elements: &[CollectionReply]) {
    out.push(tag);
    put_varint(out, elements.len() as u64);
    for element in elements {
        element.put(out);
    }
}

fn put_pairs(out: &mut Vec<u8>, tag: u8, pairs: &[(CollectionReply, CollectionReply)]) {
    out.push(tag);
    put_varint(out, pairs.len() as u64);
    for (one, other) in pairs {
        one.put(out);
        other.put(out);
    }
}

fn all<T>(
    input: &mut Decoder,
    read: impl Fn(&mut Decoder) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    (0..input.count()?).map(|_| read(input)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reply_round_trips() {
        let one = CollectionReply::Int(-1);
        let two = CollectionReply::Double(0.5);
        let elements =
            || vec![CollectionReply::Null, CollectionReply::NullArray, CollectionReply::Bytes("x".into())];
        for reply in [
            CollectionReply::Done,
            CollectionReply::ExpiryTimes(vec![-2, 1 << 40]),
            CollectionReply::List(elements()),
            CollectionReply::Set(elements()),
            CollectionReply::Map(vec![(one.clone(), two.clone())]),
            CollectionReply::Pairs(vec![(two, one)]),
            CollectionReply::Rejected(Rejection::InvalidArgument("why".into())),
        ] {
            assert_eq!(CollectionReply::decode(reply.encode()), Ok(reply));
        }

        // A byte after a complete reply, and an unknown type of reply.
        assert!(CollectionReply::decode(Bytes::from_static(&[0, 0])).is_err());
        assert!(CollectionReply::decode(Bytes::from_static(&[99])).is_err());
    }

    #[test]
    fn deeply_nested_reply_is_rejected_without_overflowing_the_stack() {
        // Each pair of bytes opens a list of one element.
        let mut bytes = [6, 1].repeat(1 << 20);
        bytes.push(0);
        assert!(CollectionReply::decode(bytes.into()).is_err());
    }
}
