//! Keys and signatures.

use std::fmt;
use std::sync::Arc;

use aws_lc_rs::rand;
use aws_lc_rs::signature::{
    ED25519, Ed25519KeyPair, KeyPair, ML_DSA_65, ML_DSA_65_SIGNING, ParsedPublicKey, PqdsaKeyPair,
};
use bytes::Bytes;
use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};

use crate::codec::{Malformed, Reader, Writer, hash};
use crate::curve;
use crate::parse_error::ParseError;
use crate::scheme::{
    ED25519_KEY_BYTES, ED25519_SIGNATURE_BYTES, ML_DSA_65_SIGNATURE_BYTES, Scheme,
};

/// Size of the secret seed from which an Ed25519 or ML-DSA key is derived.
const SEED_BYTES: usize = 32;

/// A validator's secret key.
///
/// `Debug` omits the secret. Store the result of [`to_bytes`](Self::to_bytes) in a file that only
/// its owner can read.
pub struct SigningKey {
    secret: Secret,
    public: PublicKey,
}

struct Secret {
    scheme: Scheme,
    ed25519: Option<([u8; SEED_BYTES], Ed25519KeyPair)>,
    ml_dsa_65: Option<([u8; SEED_BYTES], PqdsaKeyPair)>,
}

/// The cryptography library failed to generate a key or a signature.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "cannot create the {0} key or signature: the system's random number generator failed, or the \
     key is unusable"
)]
pub struct SigningError(Scheme);

impl SigningKey {
    /// Generates a random key.
    ///
    /// # Errors
    ///
    /// The system's random number generator failed.
    pub fn generate(scheme: Scheme) -> Result<Self, SigningError> {
        let mut seeds = [0; 2 * SEED_BYTES];
        rand::fill(&mut seeds).map_err(|_| SigningError(scheme))?;
        let (ed25519, ml_dsa_65) = seeds.split_at(SEED_BYTES);
        let seed = |bytes: &[u8]| {
            let mut seed = [0; SEED_BYTES];
            seed.copy_from_slice(bytes);
            seed
        };
        Self::from_seeds(scheme, seed(ed25519), seed(ml_dsa_65)).map_err(|_| SigningError(scheme))
    }

    /// Decodes a key encoded by [`to_bytes`](Self::to_bytes).
    ///
    /// # Errors
    ///
    /// The bytes are not a valid encoding. The error does not reveal the secret.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(SIGNING_KEY, bytes);
        let scheme = read_scheme(&mut reader)?;
        let first = reader.array()?;
        let second = match scheme {
            Scheme::Hybrid => reader.array()?,
            Scheme::Ed25519 | Scheme::MlDsa65 => first,
        };
        reader.end()?;
        Self::from_seeds(scheme, first, second)
    }

    fn from_seeds(
        scheme: Scheme,
        ed25519: [u8; SEED_BYTES],
        ml_dsa_65: [u8; SEED_BYTES],
    ) -> Result<Self, Malformed> {
        let refused = |_| Malformed::new(SIGNING_KEY, format!("malformed {scheme} secret"));
        let ed25519 = match scheme {
            Scheme::MlDsa65 => None,
            Scheme::Ed25519 | Scheme::Hybrid => {
                Some((ed25519, Ed25519KeyPair::from_seed_unchecked(&ed25519).map_err(refused)?))
            }
        };
        let ml_dsa_65 = match scheme {
            Scheme::Ed25519 => None,
            Scheme::MlDsa65 | Scheme::Hybrid => Some((
                ml_dsa_65,
                PqdsaKeyPair::from_seed(&ML_DSA_65_SIGNING, &ml_dsa_65).map_err(refused)?,
            )),
        };
        let mut public = Vec::with_capacity(scheme.key_bytes());
        if let Some((_, pair)) = &ed25519 {
            public.extend_from_slice(pair.public_key().as_ref());
        }
        if let Some((_, pair)) = &ml_dsa_65 {
            public.extend_from_slice(pair.public_key().as_ref());
        }
        let public = PublicKey::from_bytes(scheme, &public)?;
        Ok(Self { secret: Secret { scheme, ed25519, ml_dsa_65 }, public })
    }

    /// Encodes the scheme and the secret for storage.
    pub fn to_bytes(&self) -> Vec<u8> {
        let Secret { scheme, ed25519, ml_dsa_65 } = &self.secret;
        let mut writer = Writer::default().u8(scheme.code());
        if let Some((seed, _)) = ed25519 {
            writer = writer.bytes(seed);
        }
        if let Some((seed, _)) = ml_dsa_65 {
            writer = writer.bytes(seed);
        }
        writer.done()
    }

    /// Returns the content of a key file: a prefix, the scheme, and the secret in hexadecimal.
    pub fn to_text(&self) -> String {
        let bytes = self.to_bytes();
        let (_, secret) = bytes.split_at(1);
        format!("{KEY_TEXT}{}:{}\n", self.scheme(), HEXLOWER.encode(secret))
    }

    /// Parses the content of a key file.
    ///
    /// # Errors
    ///
    /// The text is not a valid key file. The error does not reveal the secret.
    pub fn from_text(text: &str) -> Result<Self, Malformed> {
        let wrong = |problem: &str| Malformed::new(SIGNING_KEY, problem);
        let line = text.strip_suffix('\n').unwrap_or(text);
        let Some(line) = line.strip_prefix(KEY_TEXT) else {
            return Err(wrong("expected a validator key file; a TLS key cannot be used here"));
        };
        let (scheme, digits) = line.split_once(':').ok_or_else(|| wrong("it has no scheme"))?;
        let scheme: Scheme =
            scheme.parse().map_err(|error: ParseError| wrong(&error.to_string()))?;
        let secret = HEXLOWER.decode(digits.as_bytes()).ok().ok_or_else(|| {
            wrong("the secret must be an even number of lower-case hexadecimal digits")
        })?;
        Self::from_bytes(&[&[scheme.code()], &secret[..]].concat())
    }

    /// Signs `message`, which must include its domain; see [`vote_bytes`](crate::vote_bytes).
    ///
    /// Ed25519 signatures are deterministic, and ML-DSA signatures are randomized.
    ///
    /// # Errors
    ///
    /// The system's random number generator failed. Only ML-DSA uses it.
    pub fn sign(&self, message: &[u8]) -> Result<Signature, SigningError> {
        let Secret { scheme, ed25519, ml_dsa_65 } = &self.secret;
        let mut signature = Vec::with_capacity(scheme.signature_bytes());
        if let Some((_, pair)) = ed25519 {
            signature.extend_from_slice(pair.sign(message).as_ref());
        }
        if let Some((_, pair)) = ml_dsa_65 {
            let mut bytes = [0; ML_DSA_65_SIGNATURE_BYTES];
            pair.sign(message, &mut bytes).map_err(|_| SigningError(*scheme))?;
            signature.extend_from_slice(&bytes);
        }
        Ok(Signature(signature.into()))
    }

    /// Returns the public key.
    pub const fn public(&self) -> &PublicKey {
        &self.public
    }

    /// Returns the signature scheme.
    pub const fn scheme(&self) -> Scheme {
        self.secret.scheme
    }
}

const SIGNING_KEY: &str = "signing key";
const PUBLIC_KEY: &str = "public key";

/// The prefix of a key file. It is parsed, so it must not change.
const KEY_TEXT: &str = "quorate validator key, secret: ";

fn read_scheme(reader: &mut Reader<'_>) -> Result<Scheme, Malformed> {
    let code = reader.u8()?;
    Scheme::from_code(code).ok_or_else(|| reader.wrong(format!("unknown signature scheme {code}")))
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SigningKey").field("public", &self.public).finish_non_exhaustive()
    }
}

/// The key that verifies a validator's signatures. Cloning is cheap.
#[derive(Clone, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct PublicKey(Arc<Parsed>);

struct Parsed {
    scheme: Scheme,
    bytes: Vec<u8>,
    /// Parsed in advance, because parsing takes a third of the time of a verification.
    ed25519: Option<ParsedPublicKey>,
    ml_dsa_65: Option<ParsedPublicKey>,
}

impl PublicKey {
    /// Decodes a public key. For [`Scheme::Hybrid`], the Ed25519 key comes first.
    ///
    /// # Errors
    ///
    /// The bytes have the wrong length, or are not a key of `scheme`.
    pub fn from_bytes(scheme: Scheme, bytes: &[u8]) -> Result<Self, Malformed> {
        // The library also accepts other encodings, but each key must have exactly one.
        if bytes.len() != scheme.key_bytes() {
            return Err(Malformed::new(
                PUBLIC_KEY,
                format!("{scheme} keys have {} bytes, not {}", scheme.key_bytes(), bytes.len()),
            ));
        }
        let refused = |_| Malformed::new(PUBLIC_KEY, format!("malformed {scheme} key"));
        let (first, second) = match scheme {
            Scheme::Ed25519 => (Some(bytes), None),
            Scheme::MlDsa65 => (None, Some(bytes)),
            Scheme::Hybrid => {
                let (first, second) = bytes.split_at(ED25519_KEY_BYTES);
                (Some(first), Some(second))
            }
        };
        let ed25519 = first.map(|key| ParsedPublicKey::new(&ED25519, key)).transpose();
        let ml_dsa_65 = second.map(|key| ParsedPublicKey::new(&ML_DSA_65, key)).transpose();
        Ok(Self(Arc::new(Parsed {
            scheme,
            bytes: bytes.to_vec(),
            ed25519: ed25519.map_err(refused)?,
            ml_dsa_65: ml_dsa_65.map_err(refused)?,
        })))
    }

    /// Checks that the key is fit for a new validator.
    ///
    /// Decoding and verification do not apply this check: a stored history may hold such a key, and
    /// all versions must reach the same verdict on it.
    ///
    /// # Errors
    ///
    /// The Ed25519 part is not the canonical encoding of a point, or the point has small order.
    pub fn check_usable(&self) -> Result<(), Malformed> {
        let ed25519 = self.as_bytes().first_chunk().filter(|_| self.0.ed25519.is_some());
        ed25519
            .map_or(Ok(()), curve::check_point)
            .map_err(|problem| Malformed::new(PUBLIC_KEY, problem))
    }

    /// Returns whether `signature` is valid for `message` under this key. Both parts of a hybrid
    /// signature must be valid.
    pub fn verify(&self, message: &[u8], signature: &Signature) -> bool {
        let Parsed { scheme, ed25519, ml_dsa_65, .. } = &*self.0;
        let bytes = &signature.0;
        if bytes.len() != scheme.signature_bytes() {
            return false;
        }
        let split = if ed25519.is_some() { ED25519_SIGNATURE_BYTES } else { 0 };
        let (first, second) = bytes.split_at(split);
        let is_valid = |key: &Option<ParsedPublicKey>, part: &[u8]| {
            key.as_ref().is_none_or(|key| key.verify_sig(message, part).is_ok())
        };
        is_valid(ed25519, first) && is_valid(ml_dsa_65, second)
    }

    /// Returns the signature scheme.
    pub fn scheme(&self) -> Scheme {
        self.0.scheme
    }

    /// Returns the bytes of the key.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0.bytes
    }

    /// Returns a short hash that identifies the key, for operators to compare.
    pub fn fingerprint(&self) -> [u8; 16] {
        // The label is hashed and must not change.
        let hash = hash("quorate 1 key fingerprint", &[&[self.scheme().code()], self.as_bytes()]);
        let mut fingerprint = [0; 16];
        fingerprint.copy_from_slice(hash.split_at(16).0);
        fingerprint
    }
}

impl PartialEq for PublicKey {
    fn eq(&self, other: &Self) -> bool {
        (self.scheme(), self.as_bytes()) == (other.scheme(), other.as_bytes())
    }
}

impl Eq for PublicKey {}

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PublicKey({}:{})", self.scheme(), HEXLOWER.encode(&self.fingerprint()))
    }
}

impl From<PublicKey> for String {
    fn from(key: PublicKey) -> Self {
        format!("{}:{}", key.scheme(), HEXLOWER.encode(key.as_bytes()))
    }
}

impl TryFrom<String> for PublicKey {
    type Error = ParseError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let (scheme, digits) = text.split_once(':').ok_or(ParseError::KeyWithoutScheme)?;
        let scheme: Scheme = scheme.parse()?;
        let bytes = HEXLOWER.decode(digits.as_bytes()).ok().ok_or(ParseError::KeyNotHexadecimal)?;
        Ok(Self::from_bytes(scheme, &bytes)?)
    }
}

/// Maximum size of a signature.
pub const SIGNATURE_BYTES_MAX: usize = Scheme::Hybrid.signature_bytes();

/// An unverified signature; see [`PublicKey::verify`].
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Signature(Bytes);

impl Signature {
    /// Wraps the bytes of a signature.
    ///
    /// # Errors
    ///
    /// No scheme has signatures of this length.
    pub fn from_bytes(bytes: Bytes) -> Result<Self, Malformed> {
        if Scheme::ALL.iter().any(|scheme| scheme.signature_bytes() == bytes.len()) {
            return Ok(Self(bytes));
        }
        Err(Malformed::new(
            "signature",
            format!("no scheme has signatures of {} bytes", bytes.len()),
        ))
    }

    /// Returns the bytes of the signature.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Signature {
    /// Shows only the length and the first four bytes, because a signature can have kilobytes.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Signature({} bytes, {}..)",
            self.0.len(),
            HEXLOWER.encode(self.0.get(..4).unwrap_or(&[]))
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_is_valid_only_for_its_message_and_key() {
        for scheme in Scheme::ALL {
            let key = SigningKey::generate(scheme).unwrap();
            let other = SigningKey::generate(scheme).unwrap();
            let signature = key.sign(b"message").unwrap();
            assert_eq!(signature.as_bytes().len(), scheme.signature_bytes());
            assert!(key.public().verify(b"message", &signature));
            assert!(!key.public().verify(b"massage", &signature));
            assert!(!other.public().verify(b"message", &signature));
            // A bit flip in any part invalidates the signature.
            for position in (0..signature.as_bytes().len()).step_by(7).chain([63, 64]) {
                let mut bytes = signature.as_bytes().to_vec();
                let Some(byte) = bytes.get_mut(position) else { continue };
                *byte ^= 1 << (position % 8);
                let corrupt = Signature::from_bytes(bytes.into()).unwrap();
                assert!(!key.public().verify(b"message", &corrupt), "{scheme}, byte {position}");
            }
        }
    }

    #[test]
    fn signature_of_another_scheme_is_rejected() {
        let keys = Scheme::ALL.map(|scheme| SigningKey::generate(scheme).unwrap());
        for key in &keys {
            for other in &keys {
                let signature = other.sign(b"message").unwrap();
                let same = key.scheme() == other.scheme();
                assert_eq!(key.public().verify(b"message", &signature), same);
            }
        }
        // One valid half of a hybrid signature is not enough.
        let [.., hybrid] = &keys;
        let signature = hybrid.sign(b"message").unwrap();
        for parts in [[true, false], [false, true]] {
            let (first, second) = signature.as_bytes().split_at(64);
            let part = |keep: bool, bytes: &[u8]| match keep {
                true => bytes.to_vec(),
                false => vec![0; bytes.len()],
            };
            let half = [part(parts[0], first), part(parts[1], second)].concat();
            let half = Signature::from_bytes(half.into()).unwrap();
            assert!(!hybrid.public().verify(b"message", &half), "{parts:?}");
        }
    }

    #[test]
    fn keys_round_trip() {
        for scheme in Scheme::ALL {
            let key = SigningKey::generate(scheme).unwrap();
            let again = SigningKey::from_bytes(&key.to_bytes()).unwrap();
            assert_eq!(again.public(), key.public());
            let file = key.to_text();
            assert_eq!(SigningKey::from_text(&file).unwrap().public(), key.public());
            assert_eq!(SigningKey::from_text(file.trim_end()).unwrap().public(), key.public());
            for text in ["", "-----BEGIN PRIVATE KEY-----", &file[..file.len() - 3], &file[9..]] {
                let problem = SigningKey::from_text(text).unwrap_err().to_string();
                assert!(!problem.contains(&HEXLOWER.encode(&key.to_bytes()[1..5])), "{problem}");
            }
            let text = String::from(key.public().clone());
            assert_eq!(&PublicKey::try_from(text).unwrap(), key.public());
            for length in 0..key.to_bytes().len() {
                assert!(SigningKey::from_bytes(&key.to_bytes()[..length]).is_err());
            }
            let long = [&key.to_bytes()[..], &[0]].concat();
            assert!(SigningKey::from_bytes(&long).is_err());
        }
    }

    #[test]
    fn ed25519_matches_rfc_8032() {
        // RFC 8032, 7.1, test 1.
        let seed = HEXLOWER
            .decode("9d61b19deffd5a60ba844af492ec2cc44449c5697b326919703bac031cae7f60".as_bytes())
            .ok();
        let public = "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a";
        let signature = "e5564300c360ac729086e2cc806e828a84877f1eb8e5d974d873e06522490155\
                         5fb8821590a33bacc61e39701cf9b46bd25bf5f0595bbe24655141438e7a100b";
        let key = SigningKey::from_bytes(&[&[1][..], &seed.unwrap()].concat()).unwrap();
        assert_eq!(String::from(key.public().clone()), format!("ed25519:{public}"));
        assert_eq!(HEXLOWER.encode(key.sign(b"").unwrap().as_bytes()), signature);
    }

    #[test]
    fn debug_output_omits_secret() {
        for scheme in Scheme::ALL {
            let key = SigningKey::generate(scheme).unwrap();
            let secret = HEXLOWER.encode(key.to_bytes().get(1..9).unwrap());
            assert!(!format!("{key:?} {key:#?}").contains(&secret));
        }
    }

    #[test]
    fn malformed_public_key_is_rejected_with_reason() {
        for (text, word) in [
            ("ed25519", "SCHEME:HEX"),
            ("rsa:00", "expected `ed25519`"),
            ("ed25519:0G", "hexadecimal"),
            ("ed25519:00", "have 32 bytes, not 1"),
        ] {
            let problem = PublicKey::try_from(text.to_owned()).unwrap_err().to_string();
            assert!(problem.contains(word), "{text}: {problem}");
        }
    }
}
