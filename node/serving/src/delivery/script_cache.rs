//! Keeps compiled Sieve scripts, by their text and by whether they are the operator's.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use sieve::Script;

/// Maximum memory for the cached scripts.
const BYTES_MAX: usize = 256 << 20;
/// What a compiled script is charged for each byte of its text, besides its regular expressions.
const BYTES_PER_SOURCE_BYTE: usize = 16;

pub(super) struct ScriptCache {
    state: Mutex<CacheState>,
    bytes_max: usize,
    pub(super) user_extensions: Arc<[String]>,
}

/// A script's text, and whether it is the operator's.
type ScriptKey = (Arc<[u8]>, bool);

#[derive(Default)]
struct CachedScript {
    compiled: Arc<OnceLock<Result<Script, String>>>,
    bytes: usize,
}

#[derive(Default)]
struct CacheState {
    scripts: HashMap<ScriptKey, CachedScript>,
    bytes: usize,
}

impl CacheState {
    /// The victims are arbitrary. Mail for a list visits its users in a cycle, which would defeat eviction by age.
    fn shrink_to(&mut self, bytes: usize) {
        self.scripts.retain(|_, script| {
            let is_kept = self.bytes <= bytes;
            if !is_kept {
                self.bytes -= script.bytes;
            }
            is_kept
        });
    }
}

impl ScriptCache {
    pub(super) fn new(user_extensions: &[String]) -> Self {
        Self { state: Mutex::default(), bytes_max: BYTES_MAX, user_extensions: user_extensions.into() }
    }

    /// Fails with the script's first error. Deliveries that need the same script at once share one compilation.
    pub(super) fn get(&self, text: &Arc<[u8]>, is_trusted: bool) -> Result<Script, String> {
        let key = (Arc::clone(text), is_trusted);
        let compiled = Arc::clone(&self.state.lock().scripts.entry(key.clone()).or_default().compiled);
        let compile = || {
            let script = if is_trusted {
                sieve::check_trusted(text)
            } else {
                sieve::check_with(text, &self.user_extensions)
            };

            let bytes = text.len() * BYTES_PER_SOURCE_BYTE + script.as_ref().map_or(0, Script::regex_bytes);
            self.insert(key, CachedScript { compiled: Arc::clone(&compiled), bytes });
            script.map_err(|errors| errors.iter().next().map(ToString::to_string).unwrap_or_default())
        };
        compiled.get_or_init(compile).clone()
    }

    fn insert(&self, key: ScriptKey, script: CachedScript) {
        let mut state = self.state.lock();
        if state.bytes + script.bytes > self.bytes_max {
            // Shrinking visits every script, so it makes room for many.
            state.shrink_to((self.bytes_max / 16 * 15).saturating_sub(script.bytes));
        }

        state.bytes += script.bytes;
        let replaced = state.scripts.insert(key, script);
        state.bytes -= replaced.map_or(0, |replaced| replaced.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_cache_keeps_most_of_its_scripts_and_stays_within_its_limit() {
        let text = |number: usize| Arc::<[u8]>::from(format!("keep; # {number:04}\r\n").as_bytes());
        let bytes_max = 100 * text(0).len() * BYTES_PER_SOURCE_BYTE;
        let cache = ScriptCache { bytes_max, ..ScriptCache::new(&[]) };

        for number in 0..1000 {
            cache.get(&text(number), false).unwrap();
            let kept = cache.state.lock().scripts.len();
            assert!((number.min(90)..=100).contains(&kept), "{kept} after {number}");
        }
    }
}
