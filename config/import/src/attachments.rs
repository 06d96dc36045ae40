//! Translates `fts_tika` and `fts_decoder` into `[[search.extract]]`.

use std::path::Path;

use crate::Importer;
use crate::output::{Put as _, table};

const PDFTOTEXT: &str = "/usr/bin/pdftotext";

impl Importer {
    pub(crate) fn extractors(&mut self) {
        if !self.has_plugin("fts") {
            return;
        }

        let driver = self.conf.take("fts_decoder_driver");
        if let Some(url) = self.conf.take_any(&["fts_tika", "fts_decoder_tika_url"]) {
            let mut entry = table([("url", url)]);
            entry.put("types", vec!["application/*"]);
            return self.out.push("search.extract", entry);
        }

        let socket = self.conf.take_any(&["fts_decoder", "fts_decoder_script_socket_path"]);
        if socket.is_none() && driver.is_none_or(|driver| driver != "script") {
            return;
        }
        let has_program = Path::new(PDFTOTEXT).is_file();
        if has_program {
            let mut entry = table([("types", vec!["application/pdf"])]);
            entry.put("command", vec![PDFTOTEXT, "-", "-"]);
            self.out.push("search.extract", entry);
        }

        let lost = if has_program { "of attachments, only PDF files are" } else { "attachments are not" };
        self.unsupported(
            "fts_decoder",
            format!(
                "{lost} searched; add a [[search.extract]] for each other type, as in docs/features/search.md"
            ),
        );
    }
}
