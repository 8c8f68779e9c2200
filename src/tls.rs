//! TLS certificates for nodes and clients, and the authority that issues them.

pub use quorate_transport_quic::{
    Authority, CertificateInfo, ClusterSecret, CredentialError, Expiry, Identity, Issued, Secret,
    Subject, SubjectError, Validity,
};
