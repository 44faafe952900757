//! Suggestions for misspelt names.

/// Returns the candidate that `word` most likely stands for: one within a few typing errors or, failing that,
/// one of which `word` is an abbreviation or an extension. Ignores case, and treats `_` as `-`.
pub fn closest<'a>(word: &str, candidates: &[&'a str]) -> Option<&'a str> {
    let word = word.to_ascii_lowercase().replace('_', "-");
    let errors_max = (word.len() / 3).clamp(1, 3);
    let distance = |candidate: &&str| strsim::damerau_levenshtein(&word, candidate);
    let shares_prefix = |name: &&str| word.len() >= 3 && (word.starts_with(name) || name.starts_with(&word));
    let misspelt =
        candidates.iter().copied().min_by_key(distance).filter(|name| distance(name) <= errors_max);
    misspelt.or_else(|| candidates.iter().copied().filter(shares_prefix).min_by_key(distance))
}
