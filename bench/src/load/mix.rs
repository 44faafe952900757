//! Operation mixes, key distributions, and the YCSB presets (Cooper et al., "Benchmarking Cloud Serving
//! Systems with YCSB", SoCC 2010).

use clap::ValueEnum;

/// One kind of operation, as it is counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Reads a key.
    Get,
    /// Overwrites an existing key.
    Set,
    /// Writes a new key.
    Insert,
    /// Reads a range of keys in order.
    Scan,
    /// Reads a key, then writes it: one operation.
    Rmw,
}

impl Kind {
    /// All of them, in the order they are printed.
    pub(crate) const ALL: [Self; 5] = [Self::Get, Self::Set, Self::Insert, Self::Scan, Self::Rmw];

    /// Returns the display name.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::Set => "set",
            Self::Insert => "insert",
            Self::Scan => "scan",
            Self::Rmw => "rmw",
        }
    }
}

/// The key distribution.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Distribution {
    /// All keys are equally likely.
    Uniform,
    /// A few hot keys, scattered over the key space.
    Zipfian,
    /// The newest keys are the hottest.
    Latest,
}

impl Distribution {
    /// Returns the display name.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Zipfian => "zipfian",
            Self::Latest => "latest",
        }
    }
}

/// Percentages of the kinds; they add up to 100.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Mix {
    percents: [f64; Kind::ALL.len()],
}

impl Mix {
    /// Creates a mix of gets and sets only, in which the fraction `ratio` are gets.
    pub(crate) fn of_reads(ratio: f64) -> Self {
        Self { percents: [100.0 * ratio, 100.0 - 100.0 * ratio, 0.0, 0.0, 0.0] }
    }

    /// Returns the kind at `point` (from 0 to below 100) of the cumulative distribution.
    pub(crate) fn at(&self, point: f64) -> Kind {
        let mut end = 0.0;
        for (kind, percent) in Kind::ALL.into_iter().zip(self.percents) {
            end += percent;
            if point < end {
                return kind;
            }
        }
        // Rounding errors can leave the sum of the shares just below 100, so fall back to the last kind.
        self.kinds().last().map_or(Kind::Set, |(kind, _)| kind)
    }

    /// Returns the kinds that occur, with their percentages.
    pub(crate) fn kinds(&self) -> impl Iterator<Item = (Kind, f64)> {
        Kind::ALL.into_iter().zip(self.percents).filter(|(_, percent)| *percent > 0.0)
    }

    /// Returns whether a kind occurs.
    pub(crate) fn has(&self, expected: Kind) -> bool {
        self.kinds().any(|(kind, _)| kind == expected)
    }

    /// Returns whether the mix reads, so that keys must be written first.
    pub(crate) fn reads(&self) -> bool {
        [Kind::Get, Kind::Scan, Kind::Rmw].into_iter().any(|kind| self.has(kind))
    }
}

/// YCSB's core workloads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Ycsb {
    /// Update heavy: 50 % get, 50 % set, zipfian.
    A,
    /// Read mostly: 95 % get, 5 % set, zipfian.
    B,
    /// Read only, zipfian.
    C,
    /// Read the latest: 95 % get, 5 % insert, latest.
    D,
    /// Short ranges: 95 % scan, 5 % insert, zipfian.
    E,
    /// 50 % get, 50 % read-modify-write, zipfian.
    F,
}

impl Ycsb {
    /// Returns the operation mix.
    pub(crate) fn mix(self) -> Mix {
        let percents = match self {
            Self::A => [50.0, 50.0, 0.0, 0.0, 0.0],
            Self::B => [95.0, 5.0, 0.0, 0.0, 0.0],
            Self::C => [100.0, 0.0, 0.0, 0.0, 0.0],
            Self::D => [95.0, 0.0, 5.0, 0.0, 0.0],
            Self::E => [0.0, 0.0, 5.0, 95.0, 0.0],
            Self::F => [50.0, 0.0, 0.0, 0.0, 50.0],
        };
        Mix { percents }
    }

    /// Returns the key distribution.
    pub(crate) fn distribution(self) -> Distribution {
        if self == Self::D { Distribution::Latest } else { Distribution::Zipfian }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn points_fall_into_their_shares() {
        let mix = Ycsb::D.mix();
        assert_eq!((mix.at(0.0), mix.at(94.9), mix.at(95.0)), (Kind::Get, Kind::Get, Kind::Insert));
        assert_eq!(mix.at(100.0), Kind::Insert);
        assert_eq!(Mix::of_reads(0.0).at(0.0), Kind::Set);
        assert_eq!(Mix::of_reads(1.0).at(99.999), Kind::Get);
    }

    #[test]
    fn every_preset_adds_up_and_says_whether_it_reads() {
        for preset in Ycsb::value_variants() {
            let sum: f64 = preset.mix().kinds().map(|(_, percent)| percent).sum();
            assert_eq!(sum, 100.0, "{preset:?}");
            assert!(preset.mix().reads());
        }
        assert!(!Mix::of_reads(0.0).reads() && Mix::of_reads(0.1).reads());
    }
}
