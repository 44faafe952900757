//! The default random seed: taken from the environment if set, otherwise random.

use std::io::Write;

/// The environment variable that sets the seed.
pub const VARIABLE: &str = "QUORATE_SEED";

/// The seed in `QUORATE_SEED`, or a random one.
pub fn from_env_or_random() -> u64 {
    match std::env::var(VARIABLE) {
        Ok(text) => parse(&text).unwrap_or_else(rand::random),
        Err(_) => rand::random(),
    }
}

/// Parses a seed. Warns if it is invalid, since the user intended a specific one.
fn parse(text: &str) -> Option<u64> {
    let seed = text.trim().parse().ok();
    if seed.is_none() {
        // Nothing can be done about a broken stderr.
        let _ = writeln!(std::io::stderr(), "{VARIABLE} is not a number: {text:?}; using a random seed");
    }
    seed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_parses_from_a_number() {
        assert_eq!(parse("17"), Some(17));
        assert_eq!(parse(" 18446744073709551615\n"), Some(u64::MAX));
        assert_eq!(parse("seventeen"), None);
    }
}
