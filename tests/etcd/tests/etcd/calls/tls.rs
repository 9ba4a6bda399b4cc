//! TLS, with `kv import --from-etcd` as client.

use std::io::{Read, Write};
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

use ostrakon_harness::processes::{is_installed, output};
use ostrakon_harness::skipped;

use super::client::encoded;
use super::gateway::{Gateway, store};
use super::users;
use ostrakon_harness::fixture::namespace::within;
use ostrakon_harness::fixture::{Fixture, Node};
use ostrakon_harness::wait::until;

/// Certificates from `openssl`, in the directory of a fixture.
struct Certificates(PathBuf);

impl Certificates {
    fn new(fixture: &Fixture) -> Option<Self> {
        if !is_installed("openssl") {
            skipped::note("etcd with TLS", "openssl is missing");
            return None;
        }
        let certs = Self(fixture.image().with_file_name(""));
        for name in ["ca", "other-ca"] {
            certs.openssl(&format!("req -x509 {} -out {name}", Self::new_key(name)));
        }
        Some(certs)
    }

    fn new_key(name: &str) -> String {
        format!("-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} -keyout {name}.key")
    }

    fn openssl(&self, line: &str) {
        output(Command::new("openssl").current_dir(&self.0).args(line.split(' '))).unwrap();
    }

    /// Without an address, the certificate has no extension.
    fn sign(&self, name: &str, authority: &str, ip: Option<&str>) {
        self.openssl(&format!("req {} -out request", Self::new_key(name)));
        std::fs::write(
            self.path("extensions"),
            format!("subjectAltName=IP:{}", ip.unwrap_or_default()),
        )
        .unwrap();
        let extensions = ip.map_or("", |_| " -extfile extensions");
        self.openssl(&format!(
            "x509 -req -in request -CA {authority} -CAkey {authority}.key -out {name}{extensions}"
        ));
    }

    /// Runs jobs of `openssl ca`, such as a revocation.
    fn authority(&self) -> impl Fn(&str) {
        let config = "[ca]\ndefault_ca=a\n[a]\ndatabase=index\ndefault_md=sha256\n";
        std::fs::write(self.path("index"), "").unwrap();
        std::fs::write(self.path("config"), config).unwrap();
        |job: &str| self.openssl(&format!("ca -config config -cert ca -keyfile ca.key {job}"))
    }

    fn path(&self, name: &str) -> String {
        self.0.join(name).display().to_string()
    }

    fn rewrite(&self, name: &str, change: impl Fn(String) -> Vec<u8>) {
        std::fs::write(
            self.path(name),
            change(std::fs::read_to_string(self.path(name)).unwrap()),
        )
        .unwrap();
    }
}

#[test]
#[ignore = "needs root"]
fn status_reports_a_network_url_that_refuses_every_client() {
    if !rustix::process::geteuid().is_root() {
        return skipped::note("a gateway in a network namespace", "it needs root");
    }
    let fixture = store("8M");
    let Some(certs) = Certificates::new(&fixture) else {
        return;
    };
    certs.sign("server", "ca", Some("127.0.0.1"));
    let gateway = |seat: u8| {
        let line = format!(
            "etcd IMAGE --json --server-addr 127.0.0.1:479{seat} --listen-client-urls https://0.0.0.0:237{seat} \
             --cert-file {} --key-file {}",
            certs.path("server"),
            certs.path("server.key")
        );
        let mut command = fixture.command(&line.split(' ').collect::<Vec<_>>());
        command.args(["--fence", "agent:ostrakon fence-kill"]);
        command
    };

    let isolate = [
        "unshare",
        "--net",
        "sh",
        "-c",
        "ip link set lo up && exec \"$@\"",
        "sh",
    ];
    let mut leader = Node::start(within(&isolate, &gateway(1)));
    leader.wait("store_ready");
    let enter = ["nsenter", "--net", "--target", &leader.pid().to_string()];
    let _standby = Node::start(within(&enter, &gateway(2)));

    // The standby can still take over.
    let status = fixture.command(&["status", "IMAGE", "--require-successor"]);
    until("the advice for both hosts", || {
        output(within(&enter, &status).stdout(Stdio::piped())).is_ok_and(|text| {
            text.contains(": degraded\n") && text.matches("refuses the clients of other hosts").count() == 2
        })
    });
}

#[test]
fn requires_trusted_client_ca_and_reloads_certificates() {
    let fixture = store("8M");
    let target = store("8M");
    let Some(certs) = Certificates::new(&fixture) else {
        return;
    };
    let path = |name| certs.path(name);
    for (name, ca) in &[("server", "ca"), ("client", "ca"), ("stranger", "other-ca")] {
        certs.sign(name, ca, Some("127.0.0.1"));
    }
    certs.rewrite("ca", |text| {
        format!("\u{feff}{}", text.replace('\n', "\r\n"))
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect::<Vec<_>>()
    });
    let files = [
        "--cert-file",
        &path("server"),
        "--key-file",
        &path("server.key"),
        "--trusted-ca-file",
        &path("ca"),
    ];
    let gateway = Gateway::with_voter(&fixture, &files);
    let _voter = target.voter(&[]);
    fixture.expect(0, &["kv", "put", "IMAGE", "town", "Delphi"]);
    let import = |authority: &str, client: Option<&str>| -> Output {
        let mut command = target.command(&[
            "kv",
            "import",
            "IMAGE",
            "--from-etcd",
            &format!("https://{}", gateway.addr),
        ]);
        command.args(["--cacert", &certs.path(authority)]);
        command.args(client.into_iter().flat_map(|name| {
            [
                format!("--cert={}", certs.path(name)),
                format!("--key={}.key", certs.path(name)),
            ]
        }));
        command.output().unwrap()
    };
    assert!(String::from_utf8_lossy(&import("ca", Some("client")).stderr).contains("not valid for name"));
    certs.sign("server", "other-ca", gateway.addr.split(':').next());
    for client in [None, Some("stranger")] {
        assert_eq!(import("other-ca", client).status.code(), Some(1), "{client:?}");
    }
    assert_eq!(
        import("other-ca", Some("client")).status.code(),
        Some(0),
        "{}",
        gateway.log()
    );
    assert_eq!(
        target.expect(0, &["kv", "get", "IMAGE", "town"]).0.trim(),
        "Delphi"
    );
}

#[test]
fn invalid_tls_file_error_names_file_and_cause() {
    let fixture = store("8M");
    let Some(certs) = Certificates::new(&fixture) else {
        return;
    };
    certs.sign("server", "ca", Some("127.0.0.1"));
    certs.sign("cut", "ca", Some("127.0.0.1"));
    certs.rewrite("cut", |text| text[..200].into());
    certs.openssl("x509 -in server -outform der -out der");
    certs.openssl("pkey -in server.key -aes128 -passout pass:secret -out locked.key");
    for (cert, key, words) in [
        ("missing", "server.key", "No such file"),
        ("server.key", "server", "found no certificate"),
        ("server", "server", "found no complete private key"),
        ("server", "ca.key", "does not match"),
        ("server", "locked.key", "is encrypted"),
        ("der", "server.key", "expected PEM"),
        ("cut", "cut.key", "truncated or corrupt"),
    ] {
        let files = ["--cert-file", &certs.path(cert), "--key-file", &certs.path(key)];
        let (_, error) = fixture.expect(
            1,
            &[
                &["etcd", "IMAGE", "--listen-client-urls", "https://127.0.0.1:0"][..],
                &files,
            ]
            .concat(),
        );
        assert!(error.contains(words), "{cert} {key}: {error}");
    }
}

impl Certificates {
    /// A gateway that trusts `ca`.
    fn gateway(&self, fixture: &Fixture, more: &[&str]) -> Gateway {
        self.sign("server", "ca", Some("127.0.0.1"));
        let cert = self.path("server");
        let key = self.path("server.key");
        let authority = self.path("ca");
        let files = [
            "--cert-file",
            &cert,
            "--key-file",
            &key,
            "--trusted-ca-file",
            &authority,
        ];
        Gateway::standalone(fixture, &[&files, more].concat())
    }

    /// Sends an HTTP/1 request with this certificate. The response is empty after a refusal.
    fn send(&self, gateway: &Gateway, name: &str, options: &str, request: &str) -> String {
        std::fs::write(self.path("asked"), request).unwrap();
        let line = format!(
            "s_client -quiet -connect {} -cert {name} -key {name}.key {options}",
            gateway.addr
        );
        let mut client = Command::new("openssl");
        client.current_dir(&self.0).args(line.split_whitespace());
        let printed = client
            .stdin(std::fs::File::open(self.path("asked")).unwrap())
            .output()
            .unwrap();
        String::from_utf8(printed.stdout).unwrap()
    }

    fn is_accepted(&self, gateway: &Gateway, name: &str, options: &str) -> bool {
        self.send(gateway, name, options, "GET /version HTTP/1.0\r\n\r\n")
            .contains("etcdserver")
    }
}

#[test]
fn accepts_and_validates_go_compatible_certificates() {
    let fixture = store("8M");
    let Some(certs) = Certificates::new(&fixture) else {
        return;
    };
    // Before 3.2, openssl gives a certificate without extensions version 1.
    certs.sign("old", "ca", None);
    certs.sign("old-stranger", "other-ca", None);
    certs.sign("leaf", "ca", Some("127.0.0.1"));
    certs.sign("of-a-leaf", "leaf", None);
    certs.sign("new-of-a-leaf", "leaf", Some("127.0.0.1"));
    certs.openssl(&format!(
        "req -x509 {} -out twin",
        Certificates::new_key("twin").replace("CN=twin", "CN=ca")
    ));
    certs.sign("forged", "twin", None);
    std::fs::write(
        certs.path("for-servers"),
        "basicConstraints=CA:TRUE\nextendedKeyUsage=serverAuth",
    )
    .unwrap();
    for (name, options) in [("expired", "-days -1"), ("no-client", "-extfile for-servers")] {
        certs.openssl(&format!("req {} -out request", Certificates::new_key(name)));
        certs.openssl(&format!(
            "x509 -req -in request -CA ca -CAkey ca.key -out {name} {options}"
        ));
    }
    let leaf = std::fs::read_to_string(certs.path("leaf")).unwrap();
    certs.rewrite("ca", |text| (text + &leaf).into());
    let gateway = certs.gateway(&fixture, &[]);
    assert!(!certs.is_accepted(&gateway, "expired", ""));
    gateway.wait_for_log("has expired");
    for version in ["-tls1_2", "-tls1_3"] {
        for name in ["ca", "old"] {
            assert!(
                certs.is_accepted(&gateway, name, version),
                "{name} {version}: {}",
                gateway.log()
            );
        }
    }
    for name in [
        "other-ca",
        "twin",
        "old-stranger",
        "forged",
        "of-a-leaf",
        "new-of-a-leaf",
        "no-client",
    ] {
        assert!(!certs.is_accepted(&gateway, name, ""), "{name}");
    }
}

#[test]
fn accepts_critical_policies_and_names_what_it_cannot_verify() {
    const POLICIES: &str = "certificatePolicies=critical,1.2.3.4";
    let fixture = store("8M");
    let Some(certs) = Certificates::new(&fixture) else {
        return;
    };
    let sign = |name: &str, authority: &str, digest: &str, extensions: &str| {
        std::fs::write(certs.path("more"), extensions).unwrap();
        certs.openssl(&format!("req {} -out request", Certificates::new_key(name)));
        certs.openssl(&format!(
            "x509 -req -in request -CA {authority} -CAkey {authority}.key -{digest} -extfile more -out {name}"
        ));
    };
    sign("policies", "ca", "sha256", POLICIES);
    sign("stranger", "other-ca", "sha256", POLICIES);
    sign("sha512", "ca", "sha512", "keyUsage=digitalSignature");
    sign(
        "netscape",
        "ca",
        "sha256",
        &format!("{POLICIES}\nnsCertType=critical,client"),
    );

    let gateway = certs.gateway(&fixture, &[]);
    for version in ["-tls1_2", "-tls1_3"] {
        assert!(
            certs.is_accepted(&gateway, "policies", version),
            "{}",
            gateway.log()
        );
    }

    // The log limits the rate of refusals, so each has its own gateway.
    for (name, options, cause) in [
        ("stranger", &[][..], "must itself be in --trusted-ca-file"),
        ("sha512", &[], "is signed with ECDSA and SHA-512"),
        ("netscape", &[], "critical extension 2.16.840.1.113730.1.1"),
        (
            "policies",
            &["--client-cert-allowed-hostname=db"],
            "cannot be checked",
        ),
    ] {
        let gateway = certs.gateway(&fixture, options);
        assert!(!certs.is_accepted(&gateway, name, ""), "{name}");
        gateway.wait_for_log(cause);
    }

    let [cert, key] = ["policies", "policies.key"].map(|name| certs.path(name));
    let url = "--listen-client-urls=https://127.0.0.1:0";
    let (_, error) = fixture.expect(
        1,
        &["etcd", "IMAGE", url, "--cert-file", &cert, "--key-file", &key],
    );
    assert!(error.contains("Reissue it without `critical`"), "{error}");
}

#[test]
fn enforces_tls_restriction_options() {
    let fixture = store("8M");
    let Some(certs) = Certificates::new(&fixture) else {
        return;
    };
    certs.sign("near", "ca", Some("127.0.0.7"));
    certs.sign("far", "ca", Some("127.0.0.8"));
    let as_authority = certs.authority();
    as_authority("-gencrl -crldays 1 -out list");
    let options = [
        &format!("--client-crl-file={}", certs.path("list")),
        "--client-cert-allowed-hostname=db.example,127.0.0.7",
        "--tls-max-version=TLS1.2",
        "--cipher-suites=TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305,TLS_RSA_WITH_AES_128_CBC_SHA",
    ];
    let gateway = certs.gateway(&fixture, &options);
    assert!(certs.is_accepted(&gateway, "near", ""), "{}", gateway.log());
    for (name, options) in [("far", ""), ("near", "-tls1_3"), ("near", "-cipher AESGCM")] {
        assert!(!certs.is_accepted(&gateway, name, options), "{name} {options}");
    }
    as_authority("-revoke near");
    as_authority("-gencrl -crldays 1 -out as-text");
    certs.openssl("crl -in as-text -outform der -out list");
    assert!(!certs.is_accepted(&gateway, "near", ""));
    let gateway = certs.gateway(&fixture, &["--tls-min-version=TLS1.3"]);
    assert!(certs.is_accepted(&gateway, "far", "") && !certs.is_accepted(&gateway, "far", "-tls1_2"));
}

#[test]
fn revocation_takes_effect_while_other_files_are_unusable() {
    let fixture = store("8M");
    let Some(certs) = Certificates::new(&fixture) else {
        return;
    };
    for name in ["app", "other"] {
        certs.sign(name, "ca", Some("127.0.0.1"));
    }
    let as_authority = certs.authority();
    as_authority("-gencrl -crldays 1 -out list");
    let gateway = certs.gateway(&fixture, &[&format!("--client-crl-file={}", certs.path("list"))]);

    let line = format!("s_client -quiet -connect {} -cert app -key app.key", gateway.addr);
    let mut open = Command::new("openssl")
        .current_dir(&certs.0)
        .args(line.split(' '))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    open.stdin
        .take()
        .unwrap()
        .write_all(b"GET /version HTTP/1.1\r\n\r\n")
        .unwrap();
    open.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();

    std::fs::copy(certs.path("other.key"), certs.path("server.key")).unwrap();
    as_authority("-revoke app");
    as_authority("-gencrl -crldays 1 -out new-list");
    certs.rewrite("ca", |text| text[..200].into());
    std::fs::rename(certs.path("new-list"), certs.path("list")).unwrap();

    assert!(!certs.is_accepted(&gateway, "app", ""));
    assert!(certs.is_accepted(&gateway, "other", ""), "{}", gateway.log());
    gateway.wait_for_log("was disconnected: its certificate is now revoked");
    open.wait().unwrap();
}

#[test]
fn directly_trusted_client_cannot_sign_other_names() {
    let fixture = store("8M");
    let Some(certs) = Certificates::new(&fixture) else {
        return;
    };
    certs.sign("app", "other-ca", Some("127.0.0.1"));
    certs.sign("root", "app", Some("127.0.0.1"));
    certs.sign("unlisted", "other-ca", Some("127.0.0.1"));
    let read = |name| std::fs::read_to_string(certs.path(name)).unwrap();
    certs.sign("server", "ca", Some("127.0.0.1"));
    std::fs::write(certs.path("trusted"), read("app") + &read("unlisted")).unwrap();
    let [cert, key, trusted] = ["server", "server.key", "trusted"].map(|name| certs.path(name));
    let allowed = "--client-cert-allowed-cn=app,root";
    let gateway = Gateway::standalone(
        &fixture,
        &[
            "--cert-file",
            &cert,
            "--key-file",
            &key,
            "--trusted-ca-file",
            &trusted,
            allowed,
        ],
    );
    assert_eq!(
        ["app", "root", "unlisted"].map(|name| certs.is_accepted(&gateway, name, "")),
        [true, false, false]
    );
}

#[test]
fn gateway_starts_with_kubeadm_command_line() {
    let fixture = store("8M");
    let Some(certs) = Certificates::new(&fixture) else {
        return;
    };
    let line = format!(
        "--advertise-client-urls=https://10.0.0.1:2379 --client-cert-auth=true --data-dir=/var/lib/etcd \
         --experimental-initial-corrupt-check=true --experimental-watch-progress-notify-interval=5s \
         --feature-gates=InitialCorruptCheck=true --initial-advertise-peer-urls=https://10.0.0.1:2380 \
         --initial-cluster=first=https://10.0.0.1:2380 --listen-metrics-urls=http://{} \
         --listen-peer-urls=https://10.0.0.1:2380 --name=first --peer-cert-file=peer.crt \
         --peer-client-cert-auth=true --peer-key-file=peer.key --peer-trusted-ca-file=ca.crt --snapshot-count=10000",
        ostrakon_harness::fixture::free_addr()
    );
    let gateway = certs.gateway(&fixture, &line.split(' ').collect::<Vec<_>>());
    assert!(certs.is_accepted(&gateway, "ca", ""));
    assert_eq!(gateway.log().matches("--peer-client-cert-auth").count(), 1);
}

#[tokio::test]
async fn certificate_name_authenticates_only_with_client_cert_auth() {
    let fixture = store("8M");
    let Some(certs) = Certificates::new(&fixture) else {
        return;
    };
    let plain = Gateway::with_voter(&fixture, &[users::QUICK_HASHES]);
    users::enable(&plain.client().await).await;
    for name in &["app", "unknown"] {
        certs.sign(name, "ca", Some("127.0.0.1"));
    }
    let counting = certs.gateway(&fixture, &["--client-cert-auth"]);
    let other = certs.gateway(&fixture, &[]);
    for (gateway, name, key, words) in [
        (&counting, "app", "app/a", "revision"),
        (&counting, "app", "other", "permission denied"),
        (&counting, "unknown", "app/a", "permission denied"),
        (&other, "app", "app/a", "user name is empty"),
    ] {
        let body = format!(r#"{{"key":"{}"}}"#, encoded(key));
        let request = format!(
            "POST /v3/kv/put HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let response = certs.send(gateway, name, "", &request);
        assert!(response.contains(words), "{name} {key}: {response}");
    }
}
