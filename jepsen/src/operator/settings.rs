//! The part of the configuration that the seed picks.

use super::layout::Layout;
use super::rules::Rules;
use super::space::KEEP_DELETED;
use super::volumes::Volume;
use crate::rng::SeedRng;

pub(super) const OBJECTS: &str = "objects";
pub(super) const FILE_FORMATS: [&str; 3] = ["maildir", "mdbox", "sdbox"];

#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    /// Whether the user database names each home, as a panel's does.
    pub(super) has_named_homes: bool,
    pub(super) sites: [SiteSettings; 2],
}

#[derive(Clone, Copy, Debug)]
pub(super) struct SiteSettings {
    pub(super) nodes: usize,
    pub(super) format: &'static str,
    pub(super) is_encrypted: bool,
    pub(super) is_standby: bool,
    /// Unset for a site that did not take over from Dovecot.
    pub(super) layout: Option<Layout>,
    pub(super) rules: Rules,
    pub(super) keep_deleted: Option<&'static str>,
    /// The volumes beside that of `mail.root`.
    pub(super) further_volumes: &'static [Volume],
}

impl Settings {
    pub(super) fn pick(rng: &mut SeedRng, further_volumes: &'static [Volume]) -> Self {
        let rules = Rules::pick(rng);
        let keep_deleted = rng.once_in(2).then_some(KEEP_DELETED);
        let mut sites = [(); 2].map(|()| SiteSettings {
            nodes: 1,
            format: FILE_FORMATS[rng.index(FILE_FORMATS.len())],
            is_encrypted: rng.once_in(2),
            is_standby: false,
            layout: None,
            rules,
            keep_deleted,
            further_volumes,
        });

        if rng.once_in(5) {
            sites[0].nodes = 3;
        }
        sites[1].is_standby = rng.once_in(4);

        let with_bucket = rng.index(sites.len());
        if rng.once_in(5) && testkit::storage::minio_program().is_some() {
            sites[with_bucket].format = OBJECTS;
        }

        let has_named_homes = rng.once_in(3);
        for site in &mut sites {
            let layout = Layout::pick(rng, has_named_homes);
            site.layout = (!rng.once_in(4) && site.format != OBJECTS).then_some(layout);
        }
        Self { has_named_homes, sites }
    }
}
