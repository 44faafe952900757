//! Finds out when a certificate stops working because it, or a CA that it depends on, expires. The caller
//! provides the certificates, so this module does no I/O.
//!
//! The files may contain CAs that the certificate does not depend on, and several certificates of one CA,
//! which are renewed or cross-signed. A verifier needs only one valid chain, so the longest-lived one
//! counts.

use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, X509Certificate};

/// The most CAs above a certificate that are followed. rustls accepts no longer chain.
const ISSUERS_MAX: usize = 7;

/// A certificate that may be part of a chain.
struct Candidate<'a> {
    parsed: X509Certificate<'a>,
    /// Whether this node sends it in handshakes.
    is_presented: bool,
    /// Whether it is in a CA file.
    is_trusted: bool,
}

/// The rank of a chain. One that reaches the CA file is better than any that does not.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_trusted: bool,
    not_after_s: i64,
}

/// Returns the earliest expiry in the chain of the first certificate of `presented`, in s since 1970. The
/// chain may use the other presented certificates, and those of the CA files in `trusted`.
pub(super) fn of_chain(presented: &[CertificateDer<'static>], trusted: &[CertificateDer<'static>]) -> i64 {
    let mut seen = Vec::new();
    let mut candidates = Vec::new();
    for der in presented.iter().chain(trusted) {
        if !seen.contains(&der)
            && let Ok((_, parsed)) = X509Certificate::from_der(der)
        {
            seen.push(der);
            let (is_presented, is_trusted) = (presented.contains(der), trusted.contains(der));
            candidates.push(Candidate { parsed, is_presented, is_trusted });
        }
    }

    if candidates.is_empty() { 0 } else { best_chain(&candidates, 0, &mut Vec::new()).not_after_s }
}

/// Returns the rank of the best chain from the candidate at `index` upwards. `below` lists the candidates
/// that the chain already contains, because CAs can sign each other.
fn best_chain(candidates: &[Candidate<'_>], index: usize, below: &mut Vec<usize>) -> Rank {
    let own = &candidates[index];
    let mut above = None;
    if below.len() < ISSUERS_MAX && !own.is_root() {
        below.push(index);
        for issuer in issuers(candidates, own) {
            if !below.contains(&issuer) {
                above = above.max(Some(best_chain(candidates, issuer, below)));
            }
        }
        below.pop();
    }

    let above = above.unwrap_or(Rank { is_trusted: false, not_after_s: i64::MAX });
    Rank {
        is_trusted: own.is_trusted || above.is_trusted,
        not_after_s: own.parsed.validity().not_after.timestamp().min(above.not_after_s),
    }
}

/// Returns the indexes of the candidates that have signed `subject`.
fn issuers(candidates: &[Candidate<'_>], subject: &Candidate<'_>) -> Vec<usize> {
    let mut found: Vec<usize> = (0..candidates.len()).filter(|&at| candidates[at].signed(subject)).collect();

    // If this node presents an issuer, ignore the other intermediates. Clients usually have only the root,
    // so a newer intermediate in this node's CA file does not help them.
    if found.iter().any(|&at| candidates[at].is_presented) {
        found.retain(|&at| candidates[at].is_presented || candidates[at].is_root());
    }
    found
}

impl Candidate<'_> {
    fn signed(&self, subject: &Candidate<'_>) -> bool {
        self.parsed.subject().as_raw() == subject.parsed.issuer().as_raw()
            && subject.parsed.verify_signature(Some(self.parsed.public_key())).is_ok()
    }

    fn is_root(&self) -> bool {
        self.signed(self)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

    use super::*;

    /// A name with its key.
    struct Party(&'static str, KeyPair);

    impl Party {
        fn new(name: &'static str) -> Self {
            Self(name, KeyPair::generate().unwrap())
        }

        fn params(&self) -> CertificateParams {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, self.0);
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params
        }

        fn signed_by(&self, issuer: &Self, not_after_s: u64) -> CertificateDer<'static> {
            let mut params = self.params();
            params.not_after = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(not_after_s);
            params.signed_by(&self.1, &Issuer::new(issuer.params(), &issuer.1)).unwrap().der().clone()
        }
    }

    #[test]
    fn earliest_expiry_of_the_chain_counts() {
        let [node, middle, root] = ["node", "middle", "root"].map(Party::new);
        for [a, b, c] in [[10, 20, 30], [30, 10, 20], [20, 30, 10]] {
            let all = [node.signed_by(&middle, a), middle.signed_by(&root, b), root.signed_by(&root, c)];

            // The node presents the certificates before `split`, and the CA file has the others.
            for split in 1..=3 {
                assert_eq!(of_chain(&all[..split], &all[split..]), 10, "{a} {b} {c}, split at {split}");
            }
        }
    }

    #[test]
    fn unused_ca_does_not_count_even_with_the_same_name() {
        let [node, root, namesake, other] = ["node", "root", "root", "other"].map(Party::new);
        let presented = [node.signed_by(&root, 90), other.signed_by(&other, 5)];
        for unused_s in [10, 80] {
            let trusted = [
                namesake.signed_by(&namesake, unused_s),
                other.signed_by(&other, unused_s),
                root.signed_by(&root, 50),
            ];
            assert_eq!(of_chain(&presented, &trusted), 50);
        }
    }

    #[test]
    fn renewed_root_counts_in_any_order() {
        let [node, root] = ["node", "root"].map(Party::new);
        let presented = [node.signed_by(&root, 90)];
        let mut trusted = [root.signed_by(&root, 10), root.signed_by(&root, 50)];
        assert_eq!(of_chain(&presented, &trusted), 50);
        trusted.reverse();
        assert_eq!(of_chain(&presented, &trusted), 50);
    }

    #[test]
    fn cross_signature_counts_only_while_it_is_needed() {
        let [node, new, old] = ["node", "new", "old"].map(Party::new);

        // The old and the new root have signed each other. The signature that expires at 20 is needed only
        // while the new root is not trusted.
        let presented = [
            node.signed_by(&new, 90),
            new.signed_by(&old, 20),
            old.signed_by(&new, 80),
            new.signed_by(&new, 70),
        ];
        assert_eq!(of_chain(&presented, &[old.signed_by(&old, 30)]), 20);
        assert_eq!(of_chain(&presented, &[old.signed_by(&old, 30), new.signed_by(&new, 60)]), 60);
    }

    #[test]
    fn presented_intermediate_counts_although_the_ca_file_has_a_newer_one() {
        let [node, middle, root] = ["node", "middle", "root"].map(Party::new);
        let presented = [node.signed_by(&middle, 90), middle.signed_by(&root, 10)];
        assert_eq!(of_chain(&presented, &[middle.signed_by(&root, 80), root.signed_by(&root, 70)]), 10);
    }
}
