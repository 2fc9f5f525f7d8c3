//! How the count of a bucket decays when another item hits it: each hit lowers it by 1 with the probability `decay ^ count`.
//!
//! An increment of n is n hits, but the work does not grow with n. The number of hits up to the next success is drawn from its
//! geometric distribution, and after [`DRAWN_MAX`] successes the remaining hits have their expected effect.

use crate::random::Random;

const DRAWN_MAX: usize = 16;

#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Outcome {
    /// The bucket keeps its item, with this count.
    Kept(u32),
    /// The count has reached 0. The bucket goes to the other item, and counts the last successful hit and all later ones.
    Taken(u32),
}

/// `count` is at least 1, and `decay` is above 0 and at most 1.
#[inline]
pub(crate) fn hit(mut count: u32, mut hits: u32, decay: f64, random: &mut Random) -> Outcome {
    for _ in 0..DRAWN_MAX {
        if hits == 0 {
            return Outcome::Kept(count);
        }
        let (chance, draw) = (decay.powf(count.into()), random.unit());
        let misses = match draw {
            _ if draw < chance => 0,
            // The chance of any success is at most this product. Single hits therefore need no logarithms.
            _ if draw >= chance * f64::from(hits) => hits,
            _ => ((-draw).ln_1p() / (-chance).ln_1p()) as u32,
        };
        if misses >= hits {
            return Outcome::Kept(count);
        }
        if count == 1 {
            return Outcome::Taken(hits - misses);
        }
        (count, hits) = (count - 1, hits - misses - 1);
    }
    expected(count, hits, decay)
}

/// On average a count of c withstands `decay^-1 + … + decay^-c` hits.
fn expected(count: u32, hits: u32, decay: f64) -> Outcome {
    if decay == 1.0 {
        return if hits < count { Outcome::Kept(count - hits) } else { Outcome::Taken(hits - count + 1) };
    }
    let rate = -decay.ln();
    let lacking = (f64::from(count) * rate).exp_m1() / (1.0 - decay) - f64::from(hits);
    if lacking < 0.5 {
        Outcome::Taken((1.0 - lacking).round() as u32)
    } else {
        Outcome::Kept((((lacking * (1.0 - decay)).ln_1p() / rate).round() as u32).clamp(1, count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one_by_one(mut count: u32, hits: u32, decay: f64, random: &mut Random) -> Outcome {
        for left in (1..=hits).rev() {
            count -= u32::from(random.unit() < decay.powf(count.into()));
            if count == 0 {
                return Outcome::Taken(left);
            }
        }
        Outcome::Kept(count)
    }

    #[test]
    fn many_hits_have_the_mean_effect_of_single_ones() {
        let cases =
            [(5, 1, 0.9), (10, 12, 0.9), (30, 400, 0.9), (50, 500, 0.9), (300, 200, 0.999), (90, 200, 0.99), (40, 40, 1.0)];
        for (count, hits, decay) in cases {
            let mut random = Random::new(1);
            let [fast, slow] = [hit, one_by_one].map(|method| {
                let effects = (0..10_000).map(|_| match method(count, hits, decay, &mut random) {
                    Outcome::Kept(left) => count - left,
                    Outcome::Taken(gained) => count + gained,
                });
                f64::from(effects.sum::<u32>())
            });
            assert!((fast / slow - 1.0).abs() < 0.04, "{count} {hits} {decay}: {fast} and {slow}");
        }
    }
}
