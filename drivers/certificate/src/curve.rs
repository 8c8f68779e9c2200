//! Validation of Ed25519 public keys, of which aws-lc checks only the length.

use curve25519_dalek::edwards::CompressedEdwardsY;

use crate::scheme::ED25519_KEY_BYTES;

/// Checks that `key` is the canonical encoding of a point whose order is not small.
pub(crate) fn check_point(key: &[u8; ED25519_KEY_BYTES]) -> Result<(), &'static str> {
    let Some(point) = CompressedEdwardsY(*key).decompress() else {
        return Err("it is not a point on the Ed25519 curve, so it verifies no signature");
    };
    // Decoding reduces y modulo the prime, which changes its lowest byte if it was too large.
    if point.compress().as_bytes()[0] != key[0] {
        return Err("it is not a canonical encoding of an Ed25519 point");
    }
    if point.is_small_order() {
        return Err("it is an Ed25519 point of small order, so anyone can forge its signatures");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use data_encoding::HEXLOWER;

    use super::*;
    use crate::{PublicKey, Scheme, SigningKey};

    #[test]
    fn keys_derived_from_secrets_are_usable() {
        for seed in 0..=u8::MAX {
            let key = SigningKey::from_bytes(&[&[1][..], &[seed; 32]].concat()).unwrap();
            assert_eq!(key.public().check_usable(), Ok(()), "seed {seed}");
        }
        for scheme in Scheme::ALL {
            assert_eq!(SigningKey::generate(scheme).unwrap().public().check_usable(), Ok(()));
        }
    }

    /// The expected values come from Euler's criterion, computed with arbitrary precision.
    #[test]
    fn only_points_on_the_curve_are_accepted() {
        let is_accepted = |y: &u8| {
            let mut key = [0; 32];
            key[0] = *y;
            check_point(&key).is_ok()
        };
        let accepted: Vec<_> = (2..32).filter(is_accepted).collect();
        assert_eq!(
            accepted,
            [3, 4, 5, 6, 9, 10, 14, 15, 16, 18, 19, 21, 23, 24, 25, 26, 27, 28, 29, 30]
        );
        assert_eq!((1..255).filter(|byte| check_point(&[*byte; 32]).is_ok()).count(), 128);
    }

    #[test]
    fn weak_and_non_canonical_keys_decode_but_are_unusable() {
        let ml_dsa = SigningKey::generate(Scheme::MlDsa65).unwrap();
        for (digits, reason) in [
            ("0000000000000000000000000000000000000000000000000000000000000000", "small order"),
            ("0100000000000000000000000000000000000000000000000000000000000000", "small order"),
            ("ecffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f", "small order"),
            ("26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05", "small order"),
            ("c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a", "small order"),
            ("edffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f", "canonical"),
            ("f0ffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f", "canonical"),
        ] {
            for sign in [0, 0x80] {
                let mut bytes = HEXLOWER.decode(digits.as_bytes()).ok().unwrap();
                bytes[31] |= sign;
                let hybrid = [&bytes[..], ml_dsa.public().as_bytes()].concat();
                for (scheme, bytes) in [(Scheme::Ed25519, bytes), (Scheme::Hybrid, hybrid)] {
                    let key = PublicKey::from_bytes(scheme, &bytes).unwrap();
                    let error = key.check_usable().unwrap_err().to_string();
                    assert!(error.contains(reason), "{digits}: {error}");
                }
            }
        }
    }
}
