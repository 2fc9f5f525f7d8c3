//! How a node of a cluster shows another that it knows a password of that node, without telling it.
//!
//! Any host that reaches the cluster bus can become a member, so being one admits nobody to the data. A node trusts those who know the
//! password of a user that may replicate it, as they can read everything anyway. Both ends of a connection prove this, and neither
//! sends a password: the other end may be a stranger.
//!
//! A proof is the SHA-256 of a password's hash, the direction, and the called node's id and secret. So it is of no use at another
//! node, nor after a restart, nor as the answer to itself.

use super::user::{Hash, User, hash, is_same};
use super::users::Users;
use sha2::{Digest, Sha256};

/// A node proves at most so many of its passwords.
const PROOFS_MAX: usize = 16;

#[derive(Clone, Copy)]
pub(crate) enum Prover {
    Caller,
    Called,
}

/// The node to which a connection leads.
pub(crate) struct Challenge<'a> {
    pub node_id: &'a [u8],
    pub secret: &'a [u8; 32],
}

impl Challenge<'_> {
    /// The proofs of `masterauth` and of the node's own passwords, one after the other. Empty if it has none.
    pub(crate) fn prove(&self, prover: Prover, users: &Users, masterauth: &[u8]) -> Vec<u8> {
        let mut known = Vec::from_iter((!masterauth.is_empty()).then(|| hash(masterauth)));
        for password in trusted(users).flat_map(User::password_hashes) {
            if known.len() < PROOFS_MAX && !known.contains(password) {
                known.push(*password);
            }
        }
        known.iter().flat_map(|password| self.proof(prover, password)).collect()
    }

    /// Whether one of the proofs is of a trusted user's password, or such a user needs none.
    pub(crate) fn is_met(&self, prover: Prover, users: &Users, proofs: &[u8]) -> bool {
        let given = || proofs.as_chunks().0.iter().take(PROOFS_MAX);
        let is_proved = |password: &Hash| {
            let expected = self.proof(prover, password);
            given().any(|proof| is_same(proof, &expected))
        };
        trusted(users).any(|user| user.needs_no_password || user.password_hashes().iter().any(is_proved))
    }

    fn proof(&self, prover: Prover, password: &Hash) -> Hash {
        Sha256::digest([password, &[prover as u8][..], self.secret, self.node_id].concat()).into()
    }
}

/// The users that may replicate the node, the default user first.
fn trusted(users: &Users) -> impl Iterator<Item = &User> {
    let all = [users.default_user()].into_iter().chain(users.iter()).map(|user| &**user);
    all.filter(|user| user.is_enabled && user.has_command(users.commands(), "psync"))
}
