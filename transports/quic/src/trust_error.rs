//! Why a TLS certificate is not trusted.
//!
//! An *authority* is a CA that the node trusts. The *secret* is an intermediate CA key that all
//! nodes of a cluster share to issue their own certificates. A *foreign* authority is one outside
//! of the cluster, which only the etcd port trusts.

use quorate_replicator::ClusterId;

use crate::certificate::printable;
use crate::credential_error::CredentialError;

/// The advice for an expired certificate. A card is the file of public keys with which one
/// organisation of a consortium requests its certificates.
const RENEWAL: &str = "issue a new one (`quorate certs renew`, or for a card `init-node --again`)";

/// Why the TLS certificate of a remote end is not trusted. The message suggests a fix.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct TrustError(pub(crate) Distrust);

/// The causes of a [`TrustError`]. `whose` names the certificate, as in "n2's certificate".
/// `authorities` lists the names of the trusted CAs. `ago_s` and `ahead_s` are in seconds.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Distrust {
    /// The chain to check is empty.
    #[error("there is no certificate")]
    EmptyChain,
    /// The remote end sent no certificate in the TLS handshake.
    #[error("it presented no certificate")]
    NonePresented,
    /// The certificate is malformed, or lacks a required name or key usage.
    #[error(transparent)]
    Credential(#[from] CredentialError),

    #[error(
        "the other end has the secret of cluster {theirs}, not of cluster {ours}; check its \
         address; all nodes and clients need the files of the same cluster, and new ones after a \
         restore"
    )]
    SecretOfOtherCluster { theirs: ClusterId, ours: ClusterId },
    #[error(
        "the secret of the other end is not from {authorities}; renew the older of the two ends"
    )]
    SecretOfOtherAuthority { authorities: String },
    #[error("{whose} was made with the secret, which admits only nodes")]
    ClientFromSecret { whose: String },
    #[error(
        "{whose} is signed by CN={authority}, which expired {ago_s} s ago; replace the authority"
    )]
    AuthorityExpired { whose: String, authority: String, ago_s: u64 },
    #[error("{whose} is revoked")]
    Revoked { whose: String },
    #[error("the secret that made {whose} is revoked; use the new one")]
    SecretRevoked { whose: String },
    #[error("{whose} is signed by CN={authority}, which is revoked")]
    AuthorityRevoked { whose: String, authority: String },
    #[error(
        "the certificate of {name} is for cluster {theirs}, not for cluster {ours}; check the \
         address, or issue a certificate for this cluster"
    )]
    OtherCluster { name: String, theirs: ClusterId, ours: ClusterId },
    #[error("a node was dialled, and the client {name} answered")]
    ClientAnswered { name: String },

    /// The TLS library has failed for a `cause` outside of the certificate.
    #[error("{whose} cannot be checked: {cause}")]
    Uncheckable { whose: String, cause: String },
    #[error(
        "{whose} is signed by another CA: its issuer is CN={issuer}, expected {authorities}; issue \
         it from this cluster's authority, or list its issuer in authority_file"
    )]
    UnknownIssuer { whose: String, issuer: String, authorities: String },
    #[error(
        "{whose} is signed by another CA with the same name, CN={issuer}: the signature does not \
         match this cluster's authority"
    )]
    BadSignature { whose: String, issuer: String },
    #[error("{whose} expired {ago_s} s ago; {RENEWAL}")]
    ExpiredSince { whose: String, ago_s: u64 },
    #[error("{whose} has expired; {RENEWAL}")]
    Expired { whose: String },
    #[error(
        "{whose} is not valid before {ahead_s} s from now; compare the clocks of both machines"
    )]
    NotValidBefore { whose: String, ahead_s: u64 },
    #[error("{whose} is not valid yet; compare the clocks of both machines")]
    NotValidYet { whose: String },
    #[error(
        "{whose} has the wrong key usage; reissue it with the extended key usage clientAuth, and \
         for a node also serverAuth"
    )]
    WrongUsage { whose: String },
    #[error(
        "{whose} is not of X.509 version 3; issue it again with an extension, such as \
         extendedKeyUsage=clientAuth"
    )]
    OldVersion { whose: String },
    #[error(
        "{whose} is that of an authority (CA:TRUE); reissue it without that, or for the etcd port, \
         list exactly this certificate in etcd.client_authority_file"
    )]
    AuthorityAsClient { whose: String },
    /// The TLS library has refused the certificate for a `cause` that has no known fix.
    #[error("{whose} is refused: {cause}")]
    Refused { whose: String, cause: String },

    #[error("the certificate that {who} presented has expired")]
    ExpiredAfterHandshake { who: String },
    /// A certificate that was valid in the handshake has failed a later check. The message is
    /// sanitised, because it goes to the log and may quote names that the remote end has chosen.
    #[error("{}", printable(&.0.to_string()))]
    AfterHandshake(Box<Self>),

    #[error(
        "CN={issuer} may not issue certificates: it is no authority, or its name is in \
         etcd.client_names"
    )]
    ForeignMayNotIssue { issuer: String },
    #[error("the certificate of CN={common_name} is revoked")]
    ForeignRevoked { common_name: String },
}
