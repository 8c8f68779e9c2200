//! The genesis: a cluster's initial configuration, to which all its signatures are bound.

use std::fmt;
use std::num::NonZeroU64;

use data_encoding::HEXLOWER;
use serde::Deserialize;

use crate::codec::{Malformed, Reader, Writer, hash};
use crate::fault_model::FaultModel;
use crate::header::ValueId;
use crate::scheme::Scheme;
use crate::validator::{
    Validator, ValidatorSet, ValidatorSetError, read_validators, write_validators,
};

/// The initial validators and fixed parameters of a cluster.
///
/// An auditor must get the genesis from a trusted source, because everything else is verified
/// against it. The file format is TOML. The [`hash`](Self::hash) does not depend on how the file is
/// formatted.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "File")]
pub struct Genesis {
    cluster: [u8; 16],
    fault_model: FaultModel,
    log_time_drift_max_ms: u64,
    rotate_every: NonZeroU64,
    signed_frames: bool,
    validators: ValidatorSet,
}

impl Genesis {
    /// Creates the genesis of the cluster with the id `cluster`.
    ///
    /// Validators do not vote for a batch whose timestamp is more than `log_time_drift_max_ms`
    /// ahead of their clock.
    ///
    /// # Errors
    ///
    /// The validators do not form a valid set.
    pub fn new(
        cluster: [u8; 16],
        fault_model: FaultModel,
        scheme: Scheme,
        log_time_drift_max_ms: u64,
        validators: Vec<Validator>,
    ) -> Result<Self, ValidatorSetError> {
        let validators = ValidatorSet::new(0, scheme, validators)?;
        let (rotate_every, signed_frames) = (ROTATE_EVERY, false);
        Ok(Self {
            cluster,
            fault_model,
            log_time_drift_max_ms,
            rotate_every,
            signed_frames,
            validators,
        })
    }

    /// Sets the number of heights after which the proposer rotates. The default is 1,000.
    pub const fn with_rotate_every(mut self, heights: NonZeroU64) -> Self {
        self.rotate_every = heights;
        self
    }

    /// Requires clients to [sign](crate::verify_calls) the frames that they propose.
    pub const fn with_signed_frames(mut self) -> Self {
        self.signed_frames = true;
        self
    }

    /// Returns the cluster id.
    pub const fn cluster(&self) -> [u8; 16] {
        self.cluster
    }

    /// Returns the kind of faults that the validators tolerate.
    pub const fn fault_model(&self) -> FaultModel {
        self.fault_model
    }

    /// Returns how many milliseconds a batch's timestamp may be ahead of a voter's clock.
    pub const fn log_time_drift_max_ms(&self) -> u64 {
        self.log_time_drift_max_ms
    }

    /// Returns the number of heights after which the proposer rotates, even if it is healthy.
    ///
    /// This limits how long one proposer can censor frames.
    pub const fn rotate_every(&self) -> NonZeroU64 {
        self.rotate_every
    }

    /// Returns whether clients must [sign](crate::verify_calls) their frames.
    pub const fn signed_frames(&self) -> bool {
        self.signed_frames
    }

    /// Returns the oldest encoding version that can represent this genesis, so that new options do
    /// not change existing hashes.
    const fn version(&self) -> u8 {
        match self.signed_frames {
            _ if self.rotate_every.get() != ROTATE_EVERY.get() => ROTATION_VERSION,
            true => SIGNED_VERSION,
            false => VERSION,
        }
    }

    /// Returns the validators of epoch 0, which decide at least heights 1 and 2.
    pub const fn validators(&self) -> &ValidatorSet {
        &self.validators
    }

    /// Returns the hash that identifies this genesis.
    pub fn hash(&self) -> [u8; 32] {
        // The label is hashed and must not change.
        hash("quorate 1 genesis", &[&self.encode()])
    }

    /// Returns the chain id that the signatures of `group` are bound to.
    pub fn chain(&self, group: u32) -> ChainId {
        // The label is hashed and must not change.
        ChainId(hash("quorate 1 chain", &[&self.hash(), &group.to_le_bytes()]))
    }

    /// Returns the chain id that new validator keys are signed for.
    ///
    /// This is the chain id of group 0, because a node uses one key for all groups.
    pub fn key_chain(&self) -> ChainId {
        self.chain(0)
    }

    /// Returns the content of the genesis file, which serde can deserialize as TOML.
    pub fn to_toml(&self) -> String {
        let mut text = format!(
            "# Genesis of a quorum cluster. It must be the same on all nodes and never change.\n\n\
             format                = {}\ncluster               = \"{}\"\n\
             fault_model           = \"{}\"\n\
             scheme                = \"{}\"\nlog_time_drift_max_ms = {}\n",
            self.version(),
            HEXLOWER.encode(&self.cluster),
            self.fault_model,
            self.validators.scheme(),
            self.log_time_drift_max_ms,
        );
        if self.rotate_every != ROTATE_EVERY {
            let line = format!("rotate_every          = {}\n", self.rotate_every);
            text.push_str(&line);
        }
        if self.signed_frames {
            text.push_str("signed_frames         = true\n");
        }
        for Validator { node, power, key } in self.validators.validators() {
            let key = String::from(key.clone());
            let line =
                format!("\n[[validators]]\nnode  = {node}\npower = {power}\nkey   = \"{key}\"\n");
            text.push_str(&line);
        }
        text
    }

    /// Encodes the genesis for [`decode`](Self::decode).
    pub fn encode(&self) -> Vec<u8> {
        let version = self.version();
        let mut writer = Writer::default()
            .u8(version)
            .bytes(&self.cluster)
            .u8(self.fault_model.code())
            .u8(self.validators.scheme().code())
            .u64(self.log_time_drift_max_ms);
        if version == ROTATION_VERSION {
            writer = writer.u64(self.rotate_every.get()).u8(self.signed_frames.into());
        }
        write_validators(writer, self.validators.validators()).done()
    }

    /// Decodes a genesis from its canonical encoding.
    ///
    /// # Errors
    ///
    /// The bytes are not a valid encoding.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new("genesis", bytes);
        let version = reader.u8()?;
        if !(VERSION..=ROTATION_VERSION).contains(&version) {
            let known = format!("{VERSION} to {ROTATION_VERSION}");
            return Err(reader.wrong(format!("unsupported version {version}; expected {known}")));
        }
        let cluster = reader.array()?;
        let (model, scheme) = (reader.u8()?, reader.u8()?);
        let fault_model = FaultModel::from_code(model)
            .ok_or_else(|| reader.wrong(format!("unknown fault model {model}")))?;
        let scheme = Scheme::from_code(scheme)
            .ok_or_else(|| reader.wrong(format!("unknown signature scheme {scheme}")))?;
        let log_time_drift_max_ms = reader.u64()?;
        let (rotate_every, signed_frames) = match version {
            ROTATION_VERSION => {
                let heights = NonZeroU64::new(reader.u64()?);
                let other = heights.filter(|heights| *heights != ROTATE_EVERY);
                let signed = reader.u8()?;
                match (other, signed) {
                    (Some(heights), 0 | 1) => (heights, signed == 1),
                    _ => return Err(reader.wrong("the encoding is not canonical")),
                }
            }
            _ => (ROTATE_EVERY, version == SIGNED_VERSION),
        };
        let validators = read_validators(&mut reader, scheme)?;
        reader.end()?;
        let genesis = Self::new(cluster, fault_model, scheme, log_time_drift_max_ms, validators)
            .map_err(|error| Malformed::new("genesis", error.to_string()))?;
        Ok(Self { rotate_every, signed_frames, ..genesis })
    }
}

const VERSION: u8 = 1;

/// Version of a genesis that requires signed frames. The layout is the same as in version 1.
const SIGNED_VERSION: u8 = 2;

/// Version that encodes `rotate_every` and `signed_frames` explicitly.
const ROTATION_VERSION: u8 = 3;

/// Default number of heights per proposer. A rotation costs nothing if the next proposer is up.
const ROTATE_EVERY: NonZeroU64 = NonZeroU64::new(1000).unwrap();

/// The id that binds signatures to one group of one cluster, so that they are invalid elsewhere.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct ChainId([u8; 32]);

impl ChainId {
    /// Returns the bytes of the id.
    pub const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// Returns the id that the first header links to after a driver switch.
    ///
    /// The previous driver decided everything up to `index`, with the history hash `state`. Through
    /// this link, the validators also sign the inherited state.
    pub fn origin(&self, index: u64, state: &[u8; 32]) -> ValueId {
        // The label is hashed and must not change.
        hash("quorate 1 origin", &[&self.0, &index.to_le_bytes(), state])
    }
}

impl fmt::Display for ChainId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&HEXLOWER.encode(&self.0))
    }
}

impl fmt::Debug for ChainId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ChainId({self})")
    }
}

/// The fields of a genesis file. Their names must not change.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    format: u8,
    cluster: String,
    fault_model: FaultModel,
    scheme: Scheme,
    log_time_drift_max_ms: u64,
    #[serde(default = "rotate_every")]
    rotate_every: NonZeroU64,
    #[serde(default)]
    signed_frames: bool,
    validators: Vec<Validator>,
}

const fn rotate_every() -> NonZeroU64 {
    ROTATE_EVERY
}

/// Why a parsed genesis file is invalid.
#[derive(Debug, thiserror::Error)]
enum FileError {
    #[error("cluster must have 32 lower-case hexadecimal digits")]
    Cluster,
    #[error(transparent)]
    Validators(#[from] ValidatorSetError),
    /// The file states the format number `format`, but its settings require the number `version`.
    #[error(
        "format {format} is not {version}, the format required for rotate_every = {rotate_every} \
         and signed_frames = {signed_frames}"
    )]
    Format { format: u8, version: u8, rotate_every: NonZeroU64, signed_frames: bool },
}

impl TryFrom<File> for Genesis {
    type Error = FileError;

    fn try_from(file: File) -> Result<Self, Self::Error> {
        let cluster = HEXLOWER
            .decode(file.cluster.as_bytes())
            .ok()
            .and_then(|bytes| <[u8; 16]>::try_from(bytes).ok())
            .ok_or(FileError::Cluster)?;
        let drift = file.log_time_drift_max_ms;
        let genesis = Self::new(cluster, file.fault_model, file.scheme, drift, file.validators)?;
        let (rotate_every, signed_frames) = (file.rotate_every, file.signed_frames);
        let genesis = Self { rotate_every, signed_frames, ..genesis };
        let version = genesis.version();
        if file.format != version {
            let format = file.format;
            return Err(FileError::Format { format, version, rotate_every, signed_frames });
        }
        Ok(genesis)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_keys::key;

    fn validators(scheme: Scheme) -> Vec<Validator> {
        let validator =
            |node| Validator { node, power: 1, key: key(scheme, node as u8).public().clone() };
        (1..=4).map(validator).collect()
    }

    fn genesis() -> Genesis {
        let validators = validators(Scheme::Ed25519);
        Genesis::new([7; 16], FaultModel::Byzantine, Scheme::Ed25519, 500, validators).unwrap()
    }

    fn heights(count: u64) -> NonZeroU64 {
        NonZeroU64::new(count).unwrap()
    }

    #[test]
    fn hash_covers_every_field() {
        let new = |cluster, model, scheme, drift, count: usize| {
            let mut validators = validators(scheme);
            validators.truncate(count);
            Genesis::new(cluster, model, scheme, drift, validators).unwrap()
        };
        let base = new([7; 16], FaultModel::Byzantine, Scheme::Ed25519, 500, 4);
        assert_eq!(base, genesis());
        for other in [
            new([8; 16], FaultModel::Byzantine, Scheme::Ed25519, 500, 4),
            new([7; 16], FaultModel::Crash, Scheme::Ed25519, 500, 4),
            new([7; 16], FaultModel::Byzantine, Scheme::MlDsa65, 500, 4),
            new([7; 16], FaultModel::Byzantine, Scheme::Ed25519, 501, 4),
            new([7; 16], FaultModel::Byzantine, Scheme::Ed25519, 500, 3),
        ] {
            assert_ne!(base.hash(), other.hash());
            assert_ne!(base.chain(0), other.chain(0));
        }
        assert_ne!(base.chain(0), base.chain(1));
        assert_ne!(base.hash(), base.clone().with_signed_frames().hash());
        assert_ne!(base.hash(), base.clone().with_rotate_every(heights(20)).hash());
        assert_eq!(base.hash(), base.clone().with_rotate_every(heights(1000)).hash());
    }

    #[test]
    fn genesis_round_trips_through_bytes_and_toml() {
        let signed = genesis().with_signed_frames();
        let turns = genesis().with_rotate_every(heights(20));
        for genesis in [signed.clone(), turns, signed.with_rotate_every(heights(1))] {
            assert_eq!(Genesis::decode(&genesis.encode()).unwrap(), genesis);
            assert_eq!(toml::from_str::<Genesis>(&genesis.to_toml()).unwrap(), genesis);
        }
        let bytes = genesis().encode();
        assert_eq!(Genesis::decode(&bytes).unwrap(), genesis());
        for length in 0..bytes.len() {
            assert!(Genesis::decode(&bytes[..length]).is_err(), "{length}");
        }
        let file = genesis().to_toml();
        assert_eq!(toml::from_str::<Genesis>(&file).unwrap(), genesis());
        for (from, to, word) in [
            ("= 1", "= 2", "format 2"),
            ("\"byzantine\"", "\"bizarre\"", "bizarre"),
            ("\"07", "\"", "32 lower-case"),
            ("power = 1", "power = 0", "power of node 1"),
            ("node  = 2", "node  = 1", "twice"),
            ("\"ed25519\"", "\"hybrid\"", "uses scheme ed25519"),
            ("= 1", "= 1\nformer = 2", "former"),
            ("= 500", "= 500\nsigned_frames = true", "format 1"),
            ("= 500", "= 500\nrotate_every = 20", "format 1 is not 3"),
            ("= 500", "= 500\nrotate_every = 0", "nonzero"),
        ] {
            let problem = toml::from_str::<Genesis>(&file.replacen(from, to, 1)).unwrap_err();
            assert!(problem.to_string().contains(word), "{to}: {problem}");
        }
    }

    #[test]
    fn any_bit_flip_in_genesis_is_detected() {
        for genesis in [genesis(), genesis().with_rotate_every(heights(20))] {
            let bytes = genesis.encode();
            for bit in 0..bytes.len() * 8 {
                let mut flipped = bytes.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                if let Ok(other) = Genesis::decode(&flipped) {
                    assert_ne!(other.hash(), genesis.hash(), "bit {bit}");
                }
            }
        }
    }
}
