//! The service files of `platform-linux/examples`, and a client for each.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::{ADDRESS, CLIENT, Site};
use crate::cluster::TEST_TIMEOUT;
use crate::failure::{Failure, Result};
use crate::processes::output;

/// Retry a connection after this time. The kernel would wait a second to retransmit.
const CONNECT_TIME: Duration = Duration::from_millis(10);

/// A request that takes longer has failed.
const RESPONSE_TIME: Duration = Duration::from_secs(2);

/// A service that stores numbers.
pub struct Recipe {
    /// The name of the service.
    pub name: &'static str,
    /// The service file.
    pub file: &'static str,
    /// A text in that file, and its replacement.
    pub edit: Option<(&'static str, &'static str)>,
    /// The programs that it needs.
    pub programs: &'static [&'static str],
    /// A script that prepares the empty filesystem.
    pub prepare: &'static str,
    /// Stores a number. Success is the acknowledgement.
    pub write: fn(u32) -> io::Result<()>,
    /// Lists the stored numbers, among other words.
    pub read: fn() -> io::Result<String>,
}

/// PostgreSQL.
pub const PG: Recipe = Recipe {
    name: "pg",
    file: include_str!("../../../../platform-linux/examples/pg.toml"),
    edit: None,
    programs: &["/usr/lib/postgresql/15/bin/postgres"],
    prepare: "chown postgres . && PATH=/usr/lib/postgresql/15/bin:$PATH
        runuser -u postgres -- initdb --no-sync -A trust data
        echo 'create table numbers (n text)' | runuser -u postgres -- postgres --single -D data postgres
        echo 'host all all 10.0.0.0/24 trust' >>data/pg_hba.conf",
    write: |number| query(&format!("insert into numbers values ('{number}')")).map(drop),
    read: || query("select concat(' ', string_agg(n, ' '), ' ') from numbers"),
};

/// One member of etcd. A key is a number with eight digits, which is valid base64.
pub const ETCD: Recipe = Recipe {
    name: "etcd",
    file: include_str!("../../../../platform-linux/examples/upstream-etcd.toml"),
    // The service's check uses TLS. This client has none, and gets a second port.
    edit: Some((
        r#""--listen-client-urls", ""#,
        r#""--listen-client-urls", "http://10.0.0.100:2378,"#,
    )),
    programs: &["/usr/bin/etcd", "/usr/bin/etcdctl", "/usr/bin/openssl"],
    prepare: "mkdir tls && cd tls
        new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
        $new -subj /CN=ca -keyout ca.key -out ca.pem
        for name in server check; do
            $new -subj /CN=$name -keyout $name.key -out $name.pem -CA ca.pem -CAkey ca.key \\
                -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:10.0.0.100
        done
        chown -R etcd ..",
    write: |number| post("put", &format!(r#"{{"key":"{number:08}"}}"#)).map(drop),
    read: || {
        let all = post("range", r#"{"key":"AA==","range_end":"AA==","keys_only":true}"#)?;
        Ok(all
            .split(r#""key":""#)
            .skip(1)
            .filter_map(|rest| rest.split('"').next())
            .collect::<Vec<_>>()
            .join(" "))
    },
};

/// Samba. A number is the name of a file.
pub const SAMBA: Recipe = Recipe {
    name: "samba",
    file: include_str!("../../../../platform-linux/examples/samba.toml"),
    edit: None,
    programs: &["/usr/sbin/smbd", "/usr/bin/smbclient"],
    prepare: concat!(
        "mkdir state files && cat >smb.conf <<'END'\n",
        include_str!("../../../../platform-linux/examples/smb.conf"),
        "END\nprintf 'secret\\nsecret\\n' | pdbedit --configfile=smb.conf --create --password-from-stdin root"
    ),
    write: |number| smbclient(&format!("put /etc/passwd n{number}")).map(drop),
    read: || {
        let listing = smbclient("ls")?;
        Ok(listing
            .split_whitespace()
            .filter_map(|word| word.strip_prefix('n'))
            .collect::<Vec<_>>()
            .join(" "))
    },
};

impl Recipe {
    /// Makes a site with this service. No host runs yet.
    pub fn site(&self, binary: &Path, parent: &Path) -> Result<Site> {
        if let Some(missing) = self.programs.iter().find(|program| !Path::new(program).exists()) {
            return Err(Failure::new(format!("{missing} is not installed")));
        }
        Site::new(binary, parent, self.name)
    }

    /// Installs the service, prepares its filesystem, and starts both hosts.
    pub fn start(&self, site: &mut Site) -> Result<()> {
        match self.edit {
            Some((text, replacement)) => site.install(&self.file.replace(text, replacement))?,
            None => site.install(self.file)?,
        }
        site.on_disk(self.prepare)?;
        site.start_both().map(drop)
    }

    /// The numbers that the service has.
    pub fn numbers(&self, site: &Site) -> Result<BTreeSet<u32>> {
        let started_at = Instant::now();
        loop {
            match site.as_client(self.read)? {
                Ok(words) => {
                    return Ok(words
                        .split_whitespace()
                        .filter_map(|word| word.parse().ok())
                        .collect());
                }
                Err(error) if started_at.elapsed() > TEST_TIMEOUT => {
                    return Err(site.failed(&format!("reading: {error}")));
                }
                Err(_) => std::thread::sleep(CONNECT_TIME),
            }
        }
    }
}

/// A client that writes one number after the other.
#[derive(Default)]
pub struct Writer {
    next: u32,
    /// The numbers that were acknowledged.
    pub acknowledged: BTreeSet<u32>,
}

impl Writer {
    /// Writes before, during and after `fault`, which returns when the service runs again. Returns
    /// the longest time between two acknowledgements.
    pub fn through(
        &mut self,
        site: &Site,
        write: fn(u32) -> io::Result<()>,
        fault: impl FnOnce() -> Result<()>,
    ) -> Result<Duration> {
        let is_over = AtomicBool::new(false);
        let lan = &site.lan;
        let (wrote, has_written) = std::sync::mpsc::channel();
        let client = || {
            lan.enter(CLIENT)?;
            let mut last = None;
            let mut longest = Duration::ZERO;
            let started_at = Instant::now();
            while last.unwrap_or(started_at).elapsed() < TEST_TIMEOUT {
                let is_last = is_over.load(Ordering::SeqCst);
                self.next += 1;
                if write(self.next).is_ok() {
                    self.acknowledged.insert(self.next);
                    longest = longest.max(
                        last.replace(Instant::now())
                            .map_or(Duration::ZERO, |at| at.elapsed()),
                    );
                    if is_last {
                        return Ok(longest);
                    }
                    let _ = wrote.send(());
                }
                std::thread::sleep(Duration::from_millis(2));
            }
            Err(Failure::new("the service accepts no write"))
        };
        std::thread::scope(|scope| {
            let client = scope.spawn(client);
            let done = has_written
                .recv_timeout(TEST_TIMEOUT)
                .map_or(Ok(()), |()| fault());
            is_over.store(true, Ordering::SeqCst);
            let longest = client
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            done.and(longest.map_err(|error| site.failed(&error.to_string())))
        })
    }
}

/// Connects to the service.
pub fn connect(port: u16) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&(ADDRESS, port).into(), CONNECT_TIME)?;
    stream.set_read_timeout(Some(RESPONSE_TIME))?;
    Ok(stream)
}

/// Sends a request, and reads until EOF.
fn exchange(port: u16, request: &[u8], success: &str) -> io::Result<String> {
    let mut stream = connect(port)?;
    let mut response = Vec::new();
    stream.write_all(request)?;
    stream.read_to_end(&mut response)?;
    let response = String::from_utf8_lossy(&response).into_owned();
    if response.contains(success) {
        Ok(response)
    } else {
        Err(io::Error::other(response))
    }
}

/// Sends PostgreSQL a startup message, one query and a termination message. The command tag arrives only
/// after the commit.
fn query(statement: &str) -> io::Result<String> {
    let message = |body: &[u8]| [&(body.len() as u32 + 4).to_be_bytes()[..], body].concat();
    let greeting = message(b"\0\x03\0\0user\0postgres\0\0");
    let request = [
        &greeting[..],
        b"Q",
        &message(format!("{statement}\0").as_bytes()),
        b"X",
        &message(b""),
    ]
    .concat();
    let response = exchange(5432, &request, &format!("{} ", statement[..6].to_uppercase()))?;
    Ok(response.rsplit("concat").next().unwrap_or_default().to_owned())
}

/// Calls etcd's gateway for JSON.
pub fn post(method: &str, json: &str) -> io::Result<String> {
    let request = format!(
        "POST /v3/kv/{method} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{json}",
        json.len()
    );
    exchange(2378, request.as_bytes(), " 200 OK")
}

fn smbclient(command: &str) -> io::Result<String> {
    // smbclient would wait for seconds if nobody has the address.
    connect(445)?;
    let mut client = Command::new("timeout");
    client.args([
        "2",
        "smbclient",
        &format!("//{ADDRESS}/files"),
        "--user=root%secret",
        "--command",
        command,
    ]);
    output(&mut client).map_err(|error| io::Error::other(error.to_string()))
}
