//! Fixtures: private PostgreSQL, MariaDB, OpenLDAP and Redis servers from Debian's packages, and MinIO.
//!
//! The TLS certificates are signed by `ca.pem` in the server's directory.
#![expect(clippy::unwrap_used, reason = "a fixture panics on failure")]

use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Child, Command};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

use crate::process::as_mail_user;
use crate::wait;

pub const DB_PASSWORD: &str = "p@ss%41/word";

const START_TIMEOUT: Duration = Duration::from_secs(60);
const CERTIFICATES: &str = "new='openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256' && \
    $new -subj /CN=ca -keyout ca.key -out ca.pem && \
    $new -subj /CN=db -keyout a-1.key -out a-1.pem -CA ca.pem -CAkey ca.key \
    -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1";

pub struct DatabaseProcess {
    directory: TempDir,
    pub port: u16,
    /// Shell commands that run the server, and a client for the SQL in `$1`.
    serve: &'static str,
    client: Option<&'static str>,
    child: Option<Child>,
}

impl DatabaseProcess {
    pub fn postgres() -> Option<Self> {
        let serve = "exec $PG/postgres -D data -F -h 127.0.0.1 -p $PORT -k $PWD -c ssl=on \
            -c ssl_cert_file=$PWD/a-1.pem -c ssl_key_file=$PWD/a-1.key";
        let mut server = Self::new(
            "/usr/lib/postgresql",
            serve,
            Some("$PG/psql -XqAt -h $PWD -p $PORT -U admin postgres -c \"$1\""),
        )?;
        server.run(
            "$PG/initdb -N -D data -U admin -E UTF8 --locale=C --auth-local=trust --auth-host=scram-sha-256",
            "",
        );
        server.start();
        server.sql(&format!(
            "CREATE USER roost PASSWORD '{DB_PASSWORD}' IN ROLE pg_read_all_data, pg_write_all_data"
        ));
        Some(server)
    }

    pub fn mariadb() -> Option<Self> {
        let serve = "exec /usr/sbin/mariadbd --no-defaults --datadir=$PWD/data --socket=$PWD/socket --port=$PORT \
            --bind-address=127.0.0.1 --skip-name-resolve --innodb-log-file-size=8M --character-set-server=utf8mb4 \
            --ssl-cert=$PWD/a-1.pem --ssl-key=$PWD/a-1.key $(cat options)";
        let mut server = Self::new(
            "/usr/sbin/mariadbd",
            serve,
            Some("mariadb --no-defaults -N -S socket -u root mail -e \"$1\""),
        )?;
        let install = "mariadb-install-db --no-defaults --datadir=$PWD/data --skip-test-db --skip-name-resolve \
            --auth-root-authentication-method=normal --innodb-log-file-size=8M && mkdir data/mail && touch options";
        server.run(install, "");
        server.start();
        server.sql(&format!("GRANT SELECT, INSERT, UPDATE ON mail.* TO roost IDENTIFIED BY '{DB_PASSWORD}'"));
        Some(server)
    }

    /// Only `cn=roost,o=mail` may search. A bind with an empty password succeeds, as in Active Directory.
    /// Its start runs the shell commands in the file `environment`.
    pub fn slapd(entries: &str) -> Option<Self> {
        let mut server = Self::new(
            "/usr/sbin/slapd",
            "test ! -e environment || . ./environment; exec /usr/sbin/slapd -d 0 -f slapd.conf -h ldap://127.0.0.1:$PORT",
            None,
        )?;
        let schemas = ["core", "cosine", "inetorgperson"]
            .map(|name| format!("include /etc/ldap/schema/{name}.schema\n"));
        let config = "modulepath /usr/lib/ldap\nmoduleload back_mdb\nallow bind_anon_dn\n\
            TLSCertificateFile a-1.pem\nTLSCertificateKeyFile a-1.key\nsizelimit size=500 size.prtotal=unlimited\n\
            database mdb\nsuffix o=mail\ndirectory .\nmaxsize 1000000000\n\
            index objectClass,mail eq\naccess to * by dn=cn=roost,o=mail read by * auth\n";
        let base = format!(
            "dn: o=mail\nobjectClass: organization\n\ndn: cn=roost,o=mail\nobjectClass: person\nsn: x\nuserPassword: {DB_PASSWORD}\n\n"
        );
        std::fs::write(server.path("slapd.conf"), schemas.concat() + config).unwrap();
        std::fs::write(server.path("users.ldif"), base + entries).unwrap();
        server.run("/usr/sbin/slapadd -q -f slapd.conf -l users.ldif", "");
        server.start();
        Some(server)
    }

    pub fn redis() -> Option<Self> {
        let serve = "exec redis-server --bind 127.0.0.1 --port $PORT --appendonly yes --logfile log";
        let mut server = Self::new("/usr/bin/redis-server", serve, Some("redis-cli -e -p $PORT $1"))?;
        server.start();
        Some(server)
    }

    /// An S3 server with the bucket `mail`. It listens on loopback, unless the caller has a private network.
    pub fn minio(in_private_network: bool) -> Option<Self> {
        let program = crate::storage::minio_program()?;
        let serve = "HOME=$PWD MINIO_UPDATE=off MINIO_BROWSER=off MINIO_ROOT_USER=roost MINIO_ROOT_PASSWORD=roost-secret \
            exec ./minio server --quiet --address $(cat host):$PORT data";
        let mut server = Self::new(
            "/usr/bin/curl",
            serve,
            Some(
                "curl -sfk --noproxy '*' http$(test -e .minio/certs/public.crt && echo s)://127.0.0.1:$PORT/minio/health/cluster",
            ),
        )?;
        std::fs::copy(program, server.path("minio")).unwrap();
        server.run(
            "mkdir -p data/mail && echo $1 > host",
            if in_private_network { "0.0.0.0" } else { "127.0.0.1" },
        );
        server.start();
        Some(server)
    }

    fn new(program: &str, serve: &'static str, client: Option<&'static str>) -> Option<Self> {
        if !std::path::Path::new(program).exists() {
            crate::skip(&format!("{program} is missing"));
            return None;
        }
        let directory = tempfile::tempdir().unwrap();
        std::fs::set_permissions(directory.path(), std::fs::Permissions::from_mode(0o777)).unwrap();
        let server = Self { directory, port: crate::reserve_port().port(), serve, client, child: None };
        server.run(CERTIFICATES, "");
        Some(server)
    }

    pub fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    #[track_caller]
    pub fn sql(&self, statements: &str) -> String {
        self.run(self.client.unwrap(), statements)
    }

    pub fn start(&mut self) {
        self.child = Some(self.shell(self.serve).spawn().unwrap());
        let answers = |client| self.shell(client).arg("SELECT 1").output().unwrap().status.success();
        let is_up =
            || TcpStream::connect(("127.0.0.1", self.port)).is_ok() && self.client.is_none_or(answers);
        assert!(wait::until(START_TIMEOUT, || is_up().then_some(())).is_some(), "the database did not start");
    }

    pub fn stop(&mut self) {
        let Some(mut child) = self.child.take() else { return };
        // After SIGTERM, PostgreSQL would wait for its clients.
        let signal = if self.serve.contains("postgres") {
            Signal::SIGINT
        } else if self.serve.contains("minio") {
            Signal::SIGKILL
        } else {
            Signal::SIGTERM
        };
        let _ = kill(Pid::from_raw(child.id().cast_signed()), signal);
        child.wait().unwrap();
    }

    /// Restarts the server with the certificate that `command` prints. It can use the variables below.
    pub fn renew_certificate(&mut self, command: &str) {
        let variables =
            "REQUEST='openssl req -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -keyout a-1.key'
            SIGN='openssl x509 -req -CA ca.pem -CAkey ca.key'
            SELF_SIGNED=\"$REQUEST -x509\"
            ISSUED=\"$SELF_SIGNED -CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE\"";
        self.stop();
        self.run(&format!("{variables}; {command} > a-1.pem"), "");
        self.start();
    }

    /// Runs a script in the server's directory, as the server's user.
    pub fn run(&self, script: &str, argument: &str) -> String {
        let ran = self.shell(script).arg(argument).output().unwrap();
        assert!(ran.status.success(), "{ran:?}");
        String::from_utf8_lossy(&ran.stdout).trim().to_owned()
    }

    fn shell(&self, script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", &format!("for PG in /usr/lib/postgresql/*/bin; do :; done; {script}"), "sh"]);
        command
            .current_dir(self.directory.path())
            .env("PORT", self.port.to_string())
            .env("TMPDIR", self.directory.path());
        as_mail_user(&mut command);
        command
    }
}

impl Drop for DatabaseProcess {
    fn drop(&mut self) {
        self.stop();
    }
}
