//! Fixtures: private PostgreSQL, MariaDB and OpenLDAP servers from Debian's packages, on loopback with TLS.

use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command};

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, User};
use tempfile::TempDir;

use crate::node::{CliOutput, eventually, write_file};
use crate::old_server::has_tool;

pub(super) const DB_PASSWORD: &str = "p@ss%41/word";

pub(super) struct DatabaseProcess {
    directory: TempDir,
    pub(super) port: u16,
    /// Shell commands that run the server, and a client for the SQL in `$1`.
    serve: &'static str,
    client: Option<&'static str>,
    child: Option<Child>,
}

impl DatabaseProcess {
    pub(super) fn postgres() -> Option<Self> {
        let serve = "exec $PG/postgres -D data -F -h 127.0.0.1 -p $PORT -k $PWD -c ssl=on \
            -c ssl_cert_file=$PWD/a-1.pem -c ssl_key_file=$PWD/a-1.key";
        let mut server = Self::new(
            "/usr/lib/postgresql",
            serve,
            Some("$PG/psql -Xq -h $PWD -p $PORT -U admin postgres -c \"$1\""),
        )?;
        server.run("$PG/initdb -N -D data -U admin -E UTF8 --locale=C --auth-local=trust --auth-host=scram-sha-256", "").ok();
        server.start();
        server.sql(&format!("CREATE USER roost PASSWORD '{DB_PASSWORD}' IN ROLE pg_read_all_data"));
        Some(server)
    }

    pub(super) fn mariadb() -> Option<Self> {
        let serve = "exec /usr/sbin/mariadbd --no-defaults --datadir=$PWD/data --socket=$PWD/socket --port=$PORT \
            --bind-address=127.0.0.1 --skip-name-resolve --innodb-log-file-size=8M --character-set-server=utf8mb4 \
            --ssl-cert=$PWD/a-1.pem --ssl-key=$PWD/a-1.key";
        let mut server = Self::new(
            "/usr/sbin/mariadbd",
            serve,
            Some("mariadb --no-defaults -S socket -u root mail -e \"$1\""),
        )?;
        let install = "mariadb-install-db --no-defaults --datadir=$PWD/data --skip-test-db --skip-name-resolve \
            --auth-root-authentication-method=normal --innodb-log-file-size=8M && mkdir data/mail";
        server.run(install, "").ok();
        server.start();
        server.sql(&format!("GRANT SELECT ON mail.* TO roost IDENTIFIED BY '{DB_PASSWORD}'"));
        Some(server)
    }

    /// Only `cn=roost,o=mail` may search. A bind with an empty password succeeds, as in Active Directory.
    pub(super) fn slapd(entries: &str) -> Option<Self> {
        let mut server = Self::new(
            "/usr/sbin/slapd",
            "exec /usr/sbin/slapd -d 0 -f slapd.conf -h ldap://127.0.0.1:$PORT",
            None,
        )?;
        let schemas = ["core", "cosine", "inetorgperson"]
            .map(|name| format!("include /etc/ldap/schema/{name}.schema\n"));
        let config = "modulepath /usr/lib/ldap\nmoduleload back_mdb\nallow bind_anon_dn\n\
            TLSCertificateFile a-1.pem\nTLSCertificateKeyFile a-1.key\nsizelimit size=500 size.prtotal=unlimited\n\
            database mdb\nsuffix o=mail\ndirectory .\naccess to * by dn=cn=roost,o=mail read by * auth\n";
        let base = format!(
            "dn: o=mail\nobjectClass: organization\n\ndn: cn=roost,o=mail\nobjectClass: person\nsn: x\nuserPassword: {DB_PASSWORD}\n\n"
        );
        write_file(server.directory.path(), "slapd.conf", &(schemas.concat() + config));
        write_file(server.directory.path(), "users.ldif", &(base + entries));
        server.run("/usr/sbin/slapadd -q -f slapd.conf -l users.ldif", "").ok();
        server.start();
        Some(server)
    }

    fn new(program: &str, serve: &'static str, client: Option<&'static str>) -> Option<Self> {
        has_tool(program).then(|| {
            let (directory, pki) = (tempfile::tempdir().unwrap(), crate::pair::pki(&["a"]));
            std::fs::set_permissions(directory.path(), std::fs::Permissions::from_mode(0o777)).unwrap();
            let server = Self { directory, port: testkit::reserve_port().port(), serve, client, child: None };
            server.run("cp \"$1\"/* . && chmod 600 a-1.key", pki.path().to_str().unwrap()).ok();
            server
        })
    }

    pub(super) fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    #[track_caller]
    pub(super) fn sql(&self, statements: &str) {
        self.run(self.client.unwrap(), statements).ok();
    }

    pub(super) fn start(&mut self) {
        self.child = Some(self.shell(self.serve).spawn().unwrap());
        eventually("the database starts", || {
            assert_eq!(self.child.as_mut().unwrap().try_wait().unwrap(), None);
            TcpStream::connect(("127.0.0.1", self.port)).ok()?;
            self.client.is_none_or(|client| self.run(client, "SELECT 1").code == 0).then_some(())
        });
    }

    pub(super) fn stop(&mut self) {
        let Some(mut child) = self.child.take() else { return };
        // After SIGTERM, PostgreSQL would wait for its clients.
        let signal = if self.serve.contains("postgres") { Signal::SIGINT } else { Signal::SIGTERM };
        let _ = kill(Pid::from_raw(child.id().cast_signed()), signal);
        child.wait().unwrap();
    }

    fn run(&self, script: &str, argument: &str) -> CliOutput {
        self.shell(script).arg(argument).output().unwrap().into()
    }

    fn shell(&self, script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", &format!("for PG in /usr/lib/postgresql/*/bin; do :; done; {script}"), "sh"]);
        command
            .current_dir(self.directory.path())
            .env("PORT", self.port.to_string())
            .env("TMPDIR", self.directory.path());
        if nix::unistd::geteuid().is_root() {
            let user = User::from_name("nobody").unwrap().unwrap();
            command.uid(user.uid.as_raw()).gid(user.gid.as_raw());
        }
        command
    }
}

impl Drop for DatabaseProcess {
    fn drop(&mut self) {
        self.stop();
    }
}
