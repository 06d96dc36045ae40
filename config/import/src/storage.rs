//! Translates compression, encryption and `lazy_expunge`.

use dovecot_conf::Block;

use crate::Importer;
use crate::output::Put as _;

impl Importer {
    pub(crate) fn storage(&mut self) {
        self.compression();
        self.attachments();
        if self.has_plugin("mail_crypt") {
            self.encryption();
        } else {
            self.drop_unused("mail_crypt");
            self.drop_unused("crypt_");
        }

        if self.has_plugin("lazy_expunge")
            && self.conf.take_any(&["lazy_expunge", "lazy_expunge_mailbox"]).is_some()
        {
            self.out.put("mail.hold_expunged", "30d");
            self.note("lazy_expunge", "expunged mail is kept for `roost undelete` instead of in a folder; mail.hold_expunged sets the time");
        }
        self.drop_unused("lazy_expunge");
    }

    fn attachments(&mut self) {
        let directory = self.conf.take_any(&["mail_attachment_dir", "mail_ext_attachment_path"]);
        if directory.is_none() || self.out.text_at("mail.format") == Some("maildir") {
            self.drop_unused("mail_attachment_");
            return self.drop_unused("mail_ext_attachment");
        }
        self.out.put_some("mail.attachment_dir", directory);

        if self.conf.get("mail_attachment_fs").is_some_and(|driver| driver.ends_with("posix")) {
            self.conf.remove("mail_attachment_fs");
        }
        for prefix in ["mail_attachment", "mail_ext_attachment"] {
            self.drop_unused(&format!("{prefix}_hash"));
            self.drop_unused(&format!("{prefix}_min_size"));
        }
    }

    fn compression(&mut self) {
        if !self.has_plugin("zlib") && !self.has_plugin("mail_compress") {
            return self.drop_unused("mail_compress");
        }
        match self
            .conf
            .take_any(&["zlib_save", "mail_compress_write_method"])
            .map(|method| method.to_ascii_lowercase())
            .as_deref()
        {
            None => {}
            Some(method @ ("zstd" | "lz4" | "gz")) => self.out.put("mail.compression", method),
            Some(_) => {
                self.out.put("mail.compression", "zstd");
                self.note("zlib_save", "Roost reads bz2 and xz, but compresses new mail with zstd");
            }
        }
    }

    /// A key that is not in a file stays behind, and is reported with the other leftovers.
    fn encryption(&mut self) {
        let mut conf = std::mem::take(&mut self.conf);
        let is_read_only = conf.take("mail_crypt_save_version").as_deref() == Some("0")
            || conf.remove("crypt_write_algorithm").as_deref() == Some("");
        let public = self
            .key_file(&mut conf, "mail_crypt_global_public_key")
            .or_else(|| self.key_file(&mut conf, "crypt_global_public_key_file"));
        if !is_read_only {
            self.out.put_some("mail.encryption.public_key", public);
        }

        let numbered = std::iter::once(String::new()).chain((2..).map(|number: u32| number.to_string()));
        let mut private: Vec<String> = numbered
            .map_while(|number| self.key_file(&mut conf, &format!("mail_crypt_global_private_key{number}")))
            .collect();
        let blocks = conf.blocks.iter_mut().filter(|block| block.kind == "crypt_global_private_key");
        private.extend(blocks.filter_map(|block| self.key_file(block, "crypt_private_key_file")));
        for path in private {
            self.out.push("mail.encryption.private_keys", path);
        }
        self.conf = conf;
    }

    fn key_file(&self, block: &mut Block, key: &str) -> Option<String> {
        let value = block.get(key)?;
        let path = if key.ends_with("_file") && !value.starts_with("inline:") {
            value
        } else {
            value.strip_prefix('<')?
        };
        let path = self.absolute(path.trim());
        block.take(key).map(|_| path)
    }
}
