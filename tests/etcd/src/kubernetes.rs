//! API servers of Kubernetes: on two hosts through failovers, and on a move from etcd and back.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use ostrakon_etcd_tests::real::{self, Etcd};
use ostrakon_harness::cargo::target_dir;
use ostrakon_harness::cluster::{Cluster, NodeId, Options};
use ostrakon_harness::failure::{During, Result, ensure};
use ostrakon_harness::gateways::{Fault, Gateways, Role};
use ostrakon_harness::processes::output;
use ostrakon_harness::wait::retry;
use serde_json::{Value, json};

/// Each fault, and whether it strikes the leader.
const ROUNDS: [(Fault, bool); 3] = [(Fault::Kill, true), (Fault::Freeze, true), (Fault::Kill, false)];

/// kubectl creates at least this many objects before a fault, and as many after the host's return.
const OBJECTS: usize = 5;

/// Each host has a voter, a gateway and an API server. kubectl uses the host that survives.
pub(crate) fn run(binary: &Path, bin: &Path) -> Result<()> {
    let mut gateways = Gateways::start(binary, &target_dir(), "256M", &[Role::Both, Role::Both])?;
    let played = play(&mut gateways, bin);
    gateways.with_logs(played)
}

fn play(gateways: &mut Gateways, bin: &Path) -> Result<()> {
    let dir = gateways.cluster.dir().to_owned();
    let token = make_secrets(&dir)?;
    let [first, second] = [0, 1].map(|host| gateways.addr(host));
    let servers = [
        Server::start(&mut gateways.cluster, "apiserver0", first, Cache::On, bin, &token)?,
        // This server has no cache, so that its lists and watches reach the gateway.
        Server::start(
            &mut gateways.cluster,
            "apiserver1",
            second,
            Cache::Off,
            bin,
            &token,
        )?,
    ];
    for (round, (fault, targets_leader)) in ROUNDS.into_iter().enumerate() {
        let leader = gateways.leader()?;
        let victim = if targets_leader { leader } else { 1 - leader };
        let survivor = &servers[1 - victim];
        let namespace = format!("round{round}");
        output(&mut survivor.kubectl(&format!("create namespace {namespace}")))?;
        let list = format!("get configmaps --namespace {namespace} --output name --chunk-size 3");

        let watched = dir.join(&namespace);
        let mut watch = survivor.kubectl(&format!("{list} --watch"));
        watch.stdout(File::create(&watched).during(watched.display())?);
        let watch = gateways.cluster.start(&namespace, Options::default(), watch)?;

        let count = create_through(survivor, &namespace, || {
            gateways.inject(victim, fault)?;
            gateways.restart_after_fault(victim)
        })?;
        let expected: Vec<_> = (0..count)
            .map(|number| format!("configmap/{}", name(number)))
            .collect();
        let is_complete = |text: String| {
            ensure(text.lines().eq(&expected), || {
                format!("expected {count} objects, found:\n{text}")
            })
        };
        is_complete(output(&mut survivor.kubectl(&list))?)?;
        retry("the watch", || {
            is_complete(fs::read_to_string(&watched).during("reading")?)
        })?;
        gateways.cluster.kill(watch)?;
        servers[victim].wait_ready()?;
        is_complete(output(&mut servers[victim].kubectl(&list))?)?;
        let target = if targets_leader { "leader" } else { "other voter" };
        println!("{fault:?} of the {target}: {count} objects created, watched and listed, without an error");
    }
    Ok(())
}

/// Writes the files that each API server needs, and returns the token of its user.
fn make_secrets(dir: &Path) -> Result<String> {
    let token = output(Command::new("openssl").args(["rand", "-hex", "16"]))?;
    fs::write(dir.join("tokens.csv"), format!("{token},test,1,system:masters\n"))
        .during("writing a token")?;
    output(
        Command::new("openssl")
            .args(["genrsa", "-out", "accounts.key", "2048"])
            .current_dir(dir),
    )?;
    Ok(token)
}

/// Takes the objects of an API server from etcd to the gateway and back, by snapshots.
pub(crate) fn move_in_and_out(binary: &Path, bin: &Path) -> Result<()> {
    let mut gateways = Gateways::start(binary, &target_dir(), "256M", &[Role::Both])?;
    let moved = migrate(&mut gateways, bin);
    gateways.with_logs(moved)
}

fn migrate(gateways: &mut Gateways, bin: &Path) -> Result<()> {
    let gateway = gateways.addr(0);
    let cluster = &mut gateways.cluster;
    let token = make_secrets(cluster.dir())?;
    let snapshot = cluster.dir().join("snap.db");
    let mut migration = Migration {
        bin,
        token,
        objects: String::new(),
        revision: 0,
    };
    let old = Etcd::start(cluster, "old", None)?;
    migration.run_on(cluster, "etcd", old.addr)?;
    cluster.kill(old.process)?;
    let mut import = cluster.tool().command(&["kv", "import"]);
    println!("{}", output(import.arg(cluster.image()).arg(&snapshot))?);
    migration.run_on(cluster, "gateway", gateway)?;
    let new = Etcd::start(cluster, "new", Some(&snapshot))?;
    migration.run_on(cluster, "etcd-again", new.addr)
}

struct Migration<'a> {
    bin: &'a Path,
    token: String,
    /// The objects from the previous store, without their revisions.
    objects: String,
    /// The revision of the last list.
    revision: u64,
}

impl Migration<'_> {
    /// Runs an API server on this store. It must have the objects from the previous store, and changes them.
    /// Then it ends, and the store is saved as `snap.db`.
    fn run_on(&mut self, cluster: &mut Cluster, place: &str, store: SocketAddr) -> Result<()> {
        // Events have leases.
        const LIST: &str = "get configmaps,secrets,events,clusterroles --all-namespaces --chunk-size 7 --output \
            jsonpath={range.items[*]}{.kind},{.metadata.name},{.metadata.uid},{.metadata.labels},{.data},{.rules}{\"\\n\"}{end}";
        let server = Server::start(
            cluster,
            &format!("apiserver-{place}"),
            store,
            Cache::On,
            self.bin,
            &self.token,
        )?;
        let kubectl = |line: &str| output(&mut server.kubectl(line));
        let revision_now = || {
            let list: Value = kubectl("get --raw /api/v1/namespaces?limit=1")?
                .parse()
                .during("a list")?;
            let revision = list["metadata"]["resourceVersion"].as_str().unwrap_or_default();
            revision.parse::<u64>().during("the revision of a list")
        };
        let found = kubectl(LIST)?;
        let revision = revision_now()?;
        ensure(self.objects.is_empty() || found == self.objects, || {
            format!("{place} has:\n{found}\nexpected:\n{}", self.objects)
        })?;
        ensure(revision >= self.revision, || {
            format!("the revision {revision} follows {}", self.revision)
        })?;

        let event = cluster.dir().join("event.json");
        let object = json!({ "apiVersion": "v1", "kind": "Event", "metadata": { "name": place },
                             "involvedObject": { "namespace": "default" } });
        fs::write(&event, object.to_string()).during("writing an event")?;
        output(server.kubectl("create --filename").arg(&event))?;
        kubectl(&format!(
            "create secret generic {place} --from-literal=place={place}"
        ))?;
        kubectl(&format!("label secrets --all --overwrite seen={place}"))?;
        kubectl("delete configmaps --all")?;
        kubectl(&format!("create configmap {place} --from-literal=place={place}"))?;
        (self.objects, self.revision) = (kubectl(LIST)?, revision_now()?);
        ensure(self.objects.contains(&format!("Event,{place},")), || {
            self.objects.clone()
        })?;
        cluster.kill(server.process)?;

        let leased = "etcdctl snapshot save snap.db >&2; etcdctl get /registry/events/default/etcd -w fields | grep Lease";
        let lease = real::script(cluster, store, leased)?;
        ensure(!lease.ends_with(": 0"), || {
            format!("the first event has no lease in {place}")
        })?;
        println!(
            "{place}: found {} objects, at revision {revision}",
            found.lines().count()
        );
        Ok(())
    }
}

/// Names sort in the order of their numbers.
fn name(number: usize) -> String {
    format!("object{number:06}")
}

/// Creates one object after the other while `fault` runs. Returns their number.
fn create_through(server: &Server, namespace: &str, fault: impl FnOnce() -> Result<()>) -> Result<usize> {
    let count = AtomicUsize::new(0);
    let stops = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let creator = scope.spawn(|| {
            while !stops.load(SeqCst) {
                let name = name(count.load(SeqCst));
                output(&mut server.kubectl(&format!("create configmap {name} --namespace {namespace}")))?;
                count.fetch_add(1, SeqCst);
            }
            Ok(count.load(SeqCst))
        });
        let wait_for_objects = || {
            let goal = count.load(SeqCst) + OBJECTS;
            let is_over = || count.load(SeqCst) >= goal || creator.is_finished();
            retry("kubectl", || ensure(is_over(), || "too few objects".to_owned()))
        };
        let played = wait_for_objects()
            .and_then(|()| fault())
            .and_then(|()| wait_for_objects());
        stops.store(true, SeqCst);
        played.and(creator.join().expect("the creator does not panic"))
    })
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Cache {
    On,
    Off,
}

/// An API server.
struct Server {
    process: NodeId,
    addr: SocketAddr,
    bin: PathBuf,
    dir: PathBuf,
    token: String,
}

impl Server {
    fn start(
        cluster: &mut Cluster,
        name: &str,
        etcd: SocketAddr,
        cache: Cache,
        bin: &Path,
        token: &str,
    ) -> Result<Self> {
        let addr = cluster.free_addr()?;
        let ip = addr.ip();
        let port = addr.port();
        let has_cache = cache == Cache::On;
        let arguments = format!(
            "--etcd-servers=http://{etcd} --watch-cache={has_cache} --etcd-compaction-interval=30s \
             --bind-address={ip} --advertise-address={ip} --external-hostname={ip} --secure-port={port} \
             --endpoint-reconciler-type=none --service-cluster-ip-range=127.0.1.0/24 \
             --cert-dir={name} --token-auth-file=tokens.csv --authorization-mode=RBAC \
             --service-account-issuer=https://{ip} --service-account-key-file=accounts.key \
             --service-account-signing-key-file=accounts.key"
        );
        let mut command = Command::new(bin.join("kube-apiserver"));
        command.args(arguments.split(' ')).current_dir(cluster.dir());
        command.stdin(Stdio::null()).stdout(Stdio::null());
        let server = Self {
            process: cluster.start(name, Options::default(), command)?,
            addr,
            bin: bin.to_owned(),
            dir: cluster.dir().join(name),
            token: token.to_owned(),
        };
        // Startup is CPU-heavy, so it gets twice the usual timeout.
        server
            .wait_ready()
            .or_else(|_| server.wait_ready())
            .map(|()| server)
    }

    fn wait_ready(&self) -> Result<()> {
        retry("an API server", || {
            std::thread::sleep(std::time::Duration::from_millis(500));
            output(&mut self.kubectl("get --raw /readyz")).map(drop)
        })
    }

    /// kubectl with space-separated arguments. It ignores the user's configuration.
    fn kubectl(&self, arguments: &str) -> Command {
        let mut command = Command::new(self.bin.join("kubectl"));
        command
            .env_clear()
            .env("HOME", &self.dir)
            .args([
                "--server",
                &format!("https://{}", self.addr),
                "--token",
                &self.token,
            ])
            .arg("--certificate-authority")
            .arg(self.dir.join("apiserver.crt"))
            .args(arguments.split(' '))
            .stdin(Stdio::null());
        command
    }
}
