//! Mount options of the simulated NFS client.

use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NfsVersion {
    V3,
    V4,
}

/// The `lookupcache` mount option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LookupCache {
    All,
    Positive,
    None,
}

/// Mount options and simulation settings for one host.
#[derive(Clone, Copy, Debug)]
pub struct NfsOptions {
    pub version: NfsVersion,
    pub lookup_cache: LookupCache,
    /// `acregmin` and `acregmax`. Zero disables caching, as `noac` does.
    pub files: (Duration, Duration),
    /// `acdirmin` and `acdirmax`.
    pub directories: (Duration, Duration),
    /// The `sync` option, which `noac` implies: a write reaches the server before it returns.
    pub is_sync: bool,
    /// The simulated duration of each request.
    pub round_trip: Duration,
    /// True if the host booted identically to another, with the same process ids. On NFS 3 their exclusive
    /// creates then have the same verifier.
    pub boots_alike: bool,
    /// Simulates a long-running host: each attribute timeout starts at a random value up to its maximum.
    pub has_been_up_for_long: bool,
}

impl NfsOptions {
    /// The defaults of `mount` for an NFS version.
    pub fn default_of(version: NfsVersion) -> Self {
        let seconds = Duration::from_secs;
        Self {
            version,
            lookup_cache: LookupCache::All,
            files: (seconds(3), seconds(60)),
            directories: (seconds(30), seconds(60)),
            is_sync: false,
            round_trip: Duration::ZERO,
            boots_alike: false,
            has_been_up_for_long: false,
        }
    }

    /// Parses options in `mount` syntax, such as `vers=3,actimeo=5,lookupcache=none`.
    pub fn parse(words: &str) -> Result<Self, String> {
        let mut options = Self::default_of(NfsVersion::V4);
        for word in words.split(',').filter(|word| !word.is_empty()) {
            let (name, value) = word.split_once('=').unwrap_or((word, ""));
            let seconds = || {
                value
                    .parse()
                    .map(Duration::from_secs)
                    .map_err(|_| format!("{word}: expected a number of seconds"))
            };

            match (name, value) {
                ("vers" | "nfsvers", "3") => options.version = NfsVersion::V3,
                ("vers" | "nfsvers", "4" | "4.0" | "4.1" | "4.2") => options.version = NfsVersion::V4,
                ("lookupcache", "all") => options.lookup_cache = LookupCache::All,
                ("lookupcache", "pos" | "positive") => options.lookup_cache = LookupCache::Positive,
                ("lookupcache", "none") => options.lookup_cache = LookupCache::None,
                ("noac", "") => options = Self { is_sync: true, ..options.timeouts(Duration::ZERO) },
                ("sync", "") => options.is_sync = true,
                ("actimeo", _) => options = options.timeouts(seconds()?),
                ("acregmin", _) => options.files.0 = seconds()?,
                ("acregmax", _) => options.files.1 = seconds()?,
                ("acdirmin", _) => options.directories.0 = seconds()?,
                ("acdirmax", _) => options.directories.1 = seconds()?,
                _ => return Err(format!("{word}: the simulated client has no such option")),
            }
        }

        let is_ordered = |(least, most): (Duration, Duration)| least <= most;
        if !is_ordered(options.files) || !is_ordered(options.directories) {
            return Err(format!("{words}: a minimum timeout is longer than its maximum"));
        }
        Ok(options)
    }

    /// Sets all four attribute timeouts, as `actimeo` does.
    pub fn timeouts(self, timeout: Duration) -> Self {
        Self { files: (timeout, timeout), directories: (timeout, timeout), ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_read_as_mount_reads_them() {
        let options = NfsOptions::parse("vers=3,acregmax=9,lookupcache=pos,sync").unwrap();
        assert_eq!((options.version, options.lookup_cache), (NfsVersion::V3, LookupCache::Positive));
        assert_eq!(options.files, (Duration::from_secs(3), Duration::from_secs(9)));
        assert!(options.is_sync);
        let options = NfsOptions::parse("noac").unwrap();
        assert!(options.is_sync && options.directories == (Duration::ZERO, Duration::ZERO));
        assert!(NfsOptions::parse("nocto").unwrap_err().contains("nocto"));
        assert!(NfsOptions::parse("acregmax=1").unwrap_err().contains("longer"));
    }
}
