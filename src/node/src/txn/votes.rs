//! Decides the outcome of one attempt to commit a cross-group transaction. Each participant's reply to its
//! prepare is a *vote*. The transaction commits if all have prepared, and aborts if one has refused or was
//! never sent a prepare. If a reply is missing, the outcome may be unknown.

use std::collections::BTreeMap;

use quorate_api::error::Error;
use quorate_primitives::outcome::Outcome;
use quorate_primitives::{GroupId, mutant};
use quorate_state::command::Replies;

use super::not_applied;
use super::shares::{AttemptResult, Failure};

/// What a coordinator has learned about an attempt.
#[derive(Debug, Default)]
pub(super) struct Votes {
    /// The number of participants to which no prepare has been sent.
    pub(super) unsent: usize,
    /// The replies of the participants that have prepared.
    pub(super) prepared: BTreeMap<GroupId, Replies>,
    /// Set once the attempt can never commit.
    pub(super) refusal: Option<Failure>,
    /// Set if a prepare or an abort may or may not have been applied.
    pub(super) doubt: Option<Error>,
}

impl Votes {
    pub(super) fn record_prepare(&mut self, group: GroupId, vote: Result<Replies, Failure>) {
        match vote {
            Ok(replies) => drop(self.prepared.insert(group, replies)),
            Err(Failure::Error(error)) if error.outcome == Some(Outcome::Unknown) => self.doubt = Some(error),
            Err(failure) => drop(self.refusal.get_or_insert(failure)),
        }
    }

    /// Records an abort without a reply. It may still be applied, so a late prepare no longer proves a
    /// commit.
    pub(super) fn record_lost_abort(&mut self, error: Error) {
        mutant!(CommitAfterAbort => return);
        self.doubt.get_or_insert(error);
    }

    /// Returns whether the coordinator can abort on its own: some participant will never be prepared, or
    /// has accepted an abort.
    pub(super) fn cannot_commit(&self) -> bool {
        self.unsent > 0 || self.refusal.is_some() || mutant!(AbortAlone)
    }

    /// Returns whether the transaction commits, if that is known, and its result.
    pub(super) fn count(self) -> (Option<bool>, AttemptResult) {
        let cannot_commit = self.cannot_commit();
        match (self.refusal, self.doubt) {
            (Some(refusal), _) => (Some(false), Err(refusal)),
            // Without a failure, a prepare stays unsent only if the caller needed none, as for a move from
            // an empty list. The attempt then aborts, but its replies are the result.
            (None, None) => (Some(self.unsent == 0), Ok(self.prepared)),
            (None, Some(error)) if cannot_commit => (Some(false), Err(Failure::Error(not_applied(error)))),
            (None, Some(error)) => (None, Err(Failure::Error(error))),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_api::error::ErrorKind;

    use super::*;

    #[test]
    fn late_prepare_does_not_commit_after_an_abort_without_a_reply() {
        let error = Error::unknown(ErrorKind::Timeout, "no reply");
        let mut votes = Votes::default();
        votes.record_prepare(1, Ok(Replies::default()));
        votes.record_lost_abort(error.clone());
        votes.record_prepare(2, Ok(Replies::default()));

        // `None` means that it is unknown whether the transaction commits.
        assert_eq!(votes.count(), (None, Err(Failure::Error(error))));
    }
}
