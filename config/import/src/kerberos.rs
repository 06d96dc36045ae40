//! Translates the keytab of GSSAPI logins, and that of LDAP's `sasl_bind`.

use crate::Importer;
use crate::homes::dovecot_file;
use crate::output::Put as _;
use crate::values::pairs;

const SYSTEM_KEYTAB: &str = "/etc/krb5.keytab";

impl Importer {
    pub(crate) fn kerberos(&mut self) {
        let listed = pairs(self.conf.get("import_environment").unwrap_or_default());
        let blocks = self.conf.blocks.iter().filter(|block| block.kind == "import_environment");
        let environment: Vec<_> = blocks.flat_map(|block| block.settings.clone()).chain(listed).collect();
        let file_in = |name: &str| {
            let (_, value) = environment
                .iter()
                .find(|(key, value)| key.eq_ignore_ascii_case(name) && value.contains('/'))?;
            Some(value.trim_start_matches("FILE:").to_owned())
        };

        let keytab = self.conf.take("auth_krb5_keytab").or_else(|| file_in("KRB5_KTNAME"));
        if self.out.at("auth.mechanisms").is_some_and(|list| list.to_string().contains("GSSAPI")) {
            self.out.put("auth.gssapi.keytab", keytab.as_deref().unwrap_or(SYSTEM_KEYTAB));
            self.note(
                "auth_mechanisms: gssapi",
                "users of other realms than the service's need auth.gssapi.realms",
            );
        }

        let own_keytab = file_in("KRB5_CLIENT_KTNAME");
        let mut binds = false;
        for entry in self.database_entries() {
            let setting = entry.text_at("settings.sasl_bind").map(str::to_owned);
            if setting
                .as_deref()
                .or(dovecot_file(entry).get("sasl_bind"))
                .is_some_and(|value| value.eq_ignore_ascii_case("yes"))
            {
                binds = true;
                entry.put_some("settings.sasl_keytab", own_keytab.as_deref());
            }
        }
        if binds {
            self.note("sasl_bind", "for GSSAPI, node.run_as needs credentials; see docs/features/logins.md");
        }
    }
}
