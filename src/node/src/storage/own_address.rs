//! The peer addresses and the moves of a data directory, which are part of its
//! [identity](super::identity) (`docs/design/membership.md`).

use quorate_transport::peer::{DirectoryMoves, Move, MoveId};
use serde::{Deserialize, Serialize};

/// The peer addresses that a node has advertised. A node that starts from a copy of the data directory uses
/// them to check whether the original is still running.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnAddress {
    /// The last address of this data directory that the cluster has accepted. It is `None` if the node has
    /// never listened for peers.
    pub recorded: Option<String>,
    /// The address of a later start, which the cluster has not accepted yet.
    pub pending: Option<String>,
    /// How often `recorded` has been replaced with a pending address.
    #[serde(default)]
    recorded_moves: u64,
    /// The id of the last of those moves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    recorded_move_id: Option<MoveId>,
    /// The id of the move to `pending`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pending_move_id: Option<MoveId>,
}

impl OwnAddress {
    /// Returns the directory's moves. The latest may be pending, because the cluster may have accepted that
    /// just before this node crashed.
    pub fn moves(&self) -> DirectoryMoves {
        let accepted = Move { count: self.recorded_moves, id: self.recorded_move_id };
        let latest = match self.pending {
            Some(_) => Move { count: accepted.count.saturating_add(1), id: self.pending_move_id },
            None => accepted,
        };
        DirectoryMoves { latest, accepted: Some(accepted) }
    }

    /// Returns the state after a start at the new `address`. A move that is already pending keeps its id,
    /// which the cluster may have accepted.
    #[must_use]
    pub fn moving_to(&self, address: &str) -> Self {
        let id = self.pending_move_id.unwrap_or_else(Move::new_id);
        Self { pending: Some(address.to_owned()), pending_move_id: Some(id), ..self.clone() }
    }

    /// Returns the state after the cluster has accepted `address`.
    #[must_use]
    pub fn accepted(&self, address: &str) -> Self {
        let Move { count, id } = self.moves().latest;
        Self {
            recorded: Some(address.to_owned()),
            recorded_moves: count,
            recorded_move_id: id,
            ..Self::default()
        }
    }

    /// Returns the state in which this directory, at `address`, is ahead of another one that has the move
    /// count `count`. The move is only pending, so it does not displace a process that runs on the other one.
    #[must_use]
    pub fn overtaking(&self, count: u64, address: &str) -> Self {
        Self { recorded: self.recorded.clone(), recorded_moves: count, ..Self::default() }.moving_to(address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn restarted(address: &OwnAddress) -> OwnAddress {
        serde_json::from_str(&serde_json::to_string(address).unwrap()).unwrap()
    }

    #[test]
    fn pending_move_keeps_its_id_across_restarts_and_addresses() {
        let original = OwnAddress::default().accepted("a:1");
        let moving = original.moving_to("b:1");
        let first = moving.moves().latest;
        assert!(first.count == 1 && first.id.is_some());
        assert!(original.moving_to("b:1").moves().is_outdated_by(first), "a copy has the same id");

        let again = restarted(&moving).moving_to("c:1");
        assert_eq!(again.moves(), moving.moves());

        let accepted = restarted(&again.accepted("c:1"));
        assert_eq!(accepted.moves(), DirectoryMoves { latest: first, accepted: Some(first) });
        assert_ne!(accepted.moving_to("d:1").moves().latest.id, first.id);
    }

    #[test]
    fn moves_of_an_older_build_keep_their_counts() {
        let stored = r#"{"recorded":"a:1","pending":"b:1","recorded_moves":2}"#;
        let moves = serde_json::from_str::<OwnAddress>(stored).unwrap().moving_to("b:1").moves();
        assert_eq!(moves.accepted, Some(Move { count: 2, id: None }));
        assert!(moves.latest.count == 3 && moves.latest.id.is_some());
    }

    #[test]
    fn overtaking_directory_outdates_the_other_only_with_a_pending_move() {
        let stray = OwnAddress::default().accepted("a:1").moving_to("c:1");
        let real = OwnAddress::default().accepted("a:1").moving_to("b:1").accepted("b:1").moves();

        let overtaking = stray.overtaking(real.latest.count, "c:1").moves();
        assert!(!overtaking.is_outdated_by(real.latest) && real.is_outdated_by(overtaking.latest));
        assert!(!real.is_outdated_by(overtaking.accepted.unwrap()));
    }
}
