//! The operator's map from victims to parameters of fence agents.
//!
//! Each line is a victim, followed by `key=value` pairs, separated by white space. The victim is a
//! server address (`10.0.0.7` or `10.0.0.7:7000`), a rid, or `param:` and the text that the victim
//! published with `--fence-param`. The addresses of one host are separated by commas. The first
//! line that matches counts. Two hosts cannot have the same plug. Empty lines and lines that begin
//! with `#` are skipped.
//!
//! The pairs of `*` apply to every victim, unless its own line has the same key. A victim needs its
//! own line, unless it published its plug or the map has only `*`.
//!
//! The file contains passwords, and decides what runs as root. So it must belong to root or to this
//! user, and nobody else may read or write it.

use std::fmt;
use std::fs::File;
use std::io::Read;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use ostrakon_core::format::LogEntry;
use ostrakon_core::format::ids::Rid;

use super::params::{Claim, Pairs, pair, pair_for_all, published};

/// Largest map, in bytes.
const MAP_BYTES_MAX: u64 = 1 << 20;

/// The operator's parameters for a victim.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Told {
    /// Pairs of the victim's own line. Empty if it has none.
    pub(super) line: Pairs,
    /// Pairs for every victim, without the keys of its own line.
    pub(super) common: Pairs,
}

/// A map file. It is read again for each fence, so that the operator can correct it between two
/// tries.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FenceMap(PathBuf);

#[derive(Clone, PartialEq, Eq, Debug)]
enum Who {
    Everybody,
    Rid(Rid),
    /// Addresses of one host. `None` stands for any port.
    Host(Vec<(IpAddr, Option<u16>)>),
    Param(String),
}

/// Keys by which an agent finds a host.
const TARGET_KEYS: [&str; 5] = ["ip", "ipaddr", "plug", "port", "nodename"];

impl FenceMap {
    /// Opens a map, and checks that it can be read.
    ///
    /// # Errors
    /// The error and its line.
    pub fn open(path: &Path) -> Result<Self, String> {
        let map = Self(path.to_owned());
        // The first check is strict. Later a file that others can read does not prevent a fence,
        // but one that others can write does.
        map.lines(0o077).map(|_| map)
    }

    /// The parameters for this victim.
    ///
    /// # Errors
    /// If the file cannot be read, or has no line for the victim. The error says which line to add.
    pub(super) fn find(&self, victim: &LogEntry) -> Result<Told, String> {
        let (everybody, each): (Vec<_>, Vec<_>) = self
            .lines(0o022)?
            .into_iter()
            .partition(|(who, _)| *who == Who::Everybody);
        // If other hosts have lines, this one was forgotten. An agent that needs no plug would then
        // switch off another host.
        let guesses = each.is_empty() || !Claim::of(published(&victim.fence_param)).text.is_empty();
        let own = each.into_iter().find(|(who, _)| who.matches(victim));
        if own.is_none() && (everybody.is_empty() || !guesses) {
            let remedy = line_to_add(Some(self), victim.addr.ip());
            return Err(format!(
                "no line for the victim, mount {}: {remedy}",
                victim.ballot.rid
            ));
        }
        let line = own.map_or(Pairs::new(), |(_, pairs)| pairs);
        let mut common: Pairs = everybody.into_iter().flat_map(|(_, pairs)| pairs).collect();
        common.retain(|(key, _)| !line.iter().any(|(set, _)| set == key));
        Ok(Told { line, common })
    }

    /// Parses all lines. Refuses a file that gives others any of the permissions in `mode`.
    fn lines(&self, mode: u32) -> Result<Vec<(Who, Pairs)>, String> {
        let named = |what: &dyn fmt::Display| format!("{}: {what}", self.0.display());
        let mut file = File::open(&self.0).map_err(|error| named(&error))?;
        let meta = file.metadata().map_err(|error| named(&error))?;
        let own = rustix::process::geteuid().as_raw();
        if ![0, own].contains(&meta.uid()) {
            let found = format!("belongs to user {}, expected root or user {own}", meta.uid());
            return Err(named(&format!("{found}: chown it")));
        }
        if meta.mode() & mode != 0 {
            let found = format!("others may read or write it (mode {:04o})", meta.mode() & 0o7777);
            return Err(named(&format!(
                "{found}, but it holds passwords: run chmod 600 on it"
            )));
        }
        let length = meta.len();
        if length > MAP_BYTES_MAX {
            return Err(named(&format_args!(
                "{length} bytes, expected at most {MAP_BYTES_MAX}"
            )));
        }
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes).map_err(|error| named(&error))?;
        let text = crate::text_file::decode(&bytes).map_err(|error| named(&error))?;
        let lines = text.lines().enumerate();
        let filled = lines.filter(|(_, line)| !line.trim().is_empty() && !line.starts_with('#'));
        let mut found: Vec<(Who, Pairs)> = Vec::new();
        let mut numbers = Vec::new();
        for (at, text) in filled {
            let refused = |why: String| named(&format_args!("line {}: {why}", at + 1));
            let line = parse(text).map_err(refused)?;
            if let Some(other) = found.iter().position(|other| collide(other, &line)) {
                return Err(refused(format!(
                    "the same ip= and plug as in line {}, for another host: an agent would switch off the wrong one. Give each host \
                     its own. If it is one host, write its addresses into one line, separated by commas",
                    numbers[other]
                )));
            }
            found.push(line);
            numbers.push(at + 1);
        }
        Ok(found)
    }
}

/// Describes which line to add to which file, if agents do not find a victim.
pub(super) fn line_to_add(map: Option<&FenceMap>, who: impl fmt::Display) -> String {
    let file = match map {
        Some(FenceMap(path)) => path.display().to_string(),
        None => "a file of mode 600, and name that with --fence-map".to_owned(),
    };
    format!("add the line \"{who} plug=NAME\", or what else your agent needs to find that host, to {file}")
}

fn parse(line: &str) -> Result<(Who, Pairs), String> {
    let mut words = line.split_whitespace();
    let who = Who::parse(words.next().unwrap_or_default())?;
    let one = if who == Who::Everybody { pair_for_all } else { pair };
    let pairs = words.map(one).collect::<Result<_, _>>()?;
    Ok((who, pairs))
}

/// Whether the lines of two different hosts name the same target.
fn collide((one, one_pairs): &(Who, Pairs), (other, other_pairs): &(Who, Pairs)) -> bool {
    let (Who::Host(one), Who::Host(other)) = (one, other) else {
        return false;
    };
    let same_host = one
        .iter()
        .any(|(ip, _)| other.iter().any(|(theirs, _)| ip == theirs));
    let target_of_one = target(one_pairs);
    !same_host && target_of_one.iter().any(Option::is_some) && target_of_one == target(other_pairs)
}

/// The pairs of a line that say what to switch off.
fn target(pairs: &Pairs) -> [Option<&(String, String)>; TARGET_KEYS.len()] {
    TARGET_KEYS.map(|key| pairs.iter().find(|pair| pair.0 == key))
}

impl Told {
    /// Whether both lines have the same keys for finding a host.
    pub(super) fn has_target_of(&self, other: &Self) -> bool {
        target(&self.line) == target(&other.line)
    }

    /// Whether the victim's line says what to switch off.
    pub(super) fn names_target(&self) -> bool {
        target(&self.line).iter().any(Option::is_some)
    }
}

impl Who {
    fn parse(text: &str) -> Result<Self, String> {
        if text == "*" {
            return Ok(Self::Everybody);
        }
        if let Some(param) = text.strip_prefix("param:") {
            return Ok(Self::Param(param.to_owned()));
        }
        let address = |text: &str| {
            let with_port = text
                .parse()
                .map(|addr: SocketAddr| (addr.ip(), Some(addr.port())));
            with_port.or_else(|_| text.parse().map(|ip| (ip, None)))
        };
        if let Ok(addresses) = text.split(',').map(address).collect() {
            return Ok(Self::Host(addresses));
        }
        let rid = u64::from_str_radix(text, 16).ok().filter(|_| text.len() == 16);
        rid.and_then(Rid::new).map(Self::Rid).ok_or_else(|| {
            // A word with = may be a password that slipped into this line.
            let found = text.split_once('=').map_or(text, |(key, _)| key);
            format!("{found:?}: expected an address, a rid of 16 hexadecimal digits, param:TEXT or *")
        })
    }

    fn matches(&self, victim: &LogEntry) -> bool {
        match self {
            Self::Everybody => true,
            Self::Rid(rid) => *rid == victim.ballot.rid,
            Self::Host(addresses) => addresses.iter().any(|&(ip, port)| {
                ip == victim.addr.ip() && port.is_none_or(|port| port == victim.addr.port())
            }),
            Self::Param(param) => Claim::of(published(&victim.fence_param)).text == *param,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use super::super::bench::victim;
    use super::*;

    fn map(text: &str) -> (tempfile::NamedTempFile, Result<FenceMap, String>) {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), text).unwrap();
        let map = FenceMap::open(file.path());
        (file, map)
    }

    const MAP: &str = "# rack 7\n\
        000000000000001f\tplug=1 ip=a=b\n\n\
        10.0.0.7:7000 plug=2\n\
        10.0.0.7 plug=3\n\
        fe80::1 plug=4\n\
        param:node-9 plug=5\n";

    #[test]
    fn the_first_line_that_matches_counts() {
        let (file, map) = map(MAP);
        let map = map.unwrap();
        let plug = |addr: &str, param: &str| map.find(&victim(addr, param)).unwrap().line[0].1.clone();
        assert_eq!(plug("10.0.0.7:7000", ""), "1", "a rid of its own comes first");
        assert_eq!(
            map.find(&victim("10.9.9.9:1", "")).unwrap().line[1],
            ("ip".into(), "a=b".into())
        );
        fs::write(file.path(), MAP.replace("001f", "002f")).unwrap();
        assert_eq!(plug("10.0.0.7:7000", ""), "2", "the map is read anew");
        assert_eq!(plug("10.0.0.7:7001", ""), "3");
        assert_eq!(plug("[fe80::1]:9", ""), "4");
        assert_eq!(plug("10.0.0.8:9", "node-9"), "5");
        let error = map.find(&victim("10.0.0.8:9", "node-8")).unwrap_err();
        let path = file.path().to_str().unwrap();
        for word in [
            "no line",
            "000000000000001f",
            "add the line \"10.0.0.8 plug=NAME\"",
            path,
        ] {
            assert!(error.contains(word), "{error}");
        }
    }

    #[test]
    fn what_is_the_same_for_every_host_is_said_once() {
        let (_file, map) = map("* user=fence password=x lanplus=0\n10.0.0.1 ip=10.1.0.1 lanplus=1\n");
        let map = map.unwrap();
        let told = |addr: &str, param: &str| {
            let told = map.find(&victim(addr, param)).unwrap();
            let pairs = told.line.iter().chain(&told.common);
            pairs
                .map(|(key, value)| format!("{key}={value} "))
                .collect::<String>()
        };
        assert_eq!(
            told("10.0.0.1:1", ""),
            "ip=10.1.0.1 lanplus=1 user=fence password=x "
        );
        assert_eq!(told("10.0.0.2:1", "node-2"), "user=fence password=x lanplus=0 ");
    }

    #[test]
    fn a_host_that_the_map_forgot_is_not_fenced_by_what_is_said_of_every_host() {
        let (file, map) = map("* ip=10.1.0.2\n10.0.0.1 ip=10.1.0.1\n");
        let map = map.unwrap();
        for param in ["", "ip=10.6.6.6"] {
            let error = map.find(&victim("10.0.0.3:1", param)).unwrap_err();
            assert!(error.contains("add the line \"10.0.0.3 "), "{error}");
        }
        assert!(
            map.find(&victim("10.0.0.3:1", "plug=3")).is_ok(),
            "it says so itself"
        );
        fs::write(file.path(), "* ip=10.1.0.2\n").unwrap();
        assert!(map.find(&victim("10.0.0.3:1", "")).is_ok(), "nobody has a line");
    }

    #[test]
    fn a_file_that_others_read_is_refused_at_the_start_and_one_that_they_write_always() {
        let (file, map) = map("* user=fence");
        let map = map.unwrap();
        let set_mode = |mode| fs::set_permissions(file.path(), Permissions::from_mode(mode)).unwrap();
        let victim = victim("10.0.0.1:1", "");
        for (mode, starts, fences) in [
            (0o640, false, true),
            (0o604, false, true),
            (0o620, false, false),
            (0o400, true, true),
        ] {
            set_mode(mode);
            let opened = FenceMap::open(file.path());
            assert_eq!(opened.is_ok(), starts, "{mode:o}");
            assert!(opened.err().is_none_or(|error| error.contains("chmod 600")));
            assert_eq!(map.find(&victim).is_ok(), fences, "{mode:o}");
        }
        if rustix::process::geteuid().is_root() {
            std::os::unix::fs::chown(file.path(), Some(4_711), None).unwrap();
            assert!(map.find(&victim).unwrap_err().contains("belongs to user 4711"));
        }
    }

    #[test]
    fn one_host_may_have_several_addresses_and_lines() {
        let (_file, map) = map("10.0.0.1:7,fd00::1 ip=10.1.0.1\n10.0.0.1:8 ip=10.1.0.1\n\
            param:n1 ip=10.1.0.1\n10.0.0.2 ip=10.1.0.1 plug=2\n10.0.0.3 user=x\n10.0.0.4 user=x\n");
        let map = map.unwrap();
        for addr in ["10.0.0.1:7", "[fd00::1]:9"] {
            assert_eq!(map.find(&victim(addr, "")).unwrap().line[0].1, "10.1.0.1");
        }
        assert!(map.find(&victim("10.0.0.1:9", "")).is_err());
    }

    #[test]
    fn what_is_wrong_is_told_with_its_line() {
        for (text, why) in [
            ("10.0.0.1 plug=1\nhost-7 plug=2", "line 2: \"host-7\""),
            ("10.0.0.1 password=a secret", "line 1: found a word without key"),
            ("1f plug=1", "16 hexadecimal"),
            ("* action=status", "line 1: \"action=status\""),
            ("10.0.0.1 plug=1\n* ip=10.1.0.9 plug=1", "line 2: \"plug=1\""),
            (
                "10.0.0.1 ip=10.1.0.1\n\n10.0.0.2:7 password=x ip=10.1.0.1",
                "line 3: the same ip= and plug as in line 1",
            ),
            (
                "* ip=10.1.0.9\n10.0.0.1 plug=1\n10.0.0.2 plug=2\nfd00::3 plug=1",
                "line 4: the same ip= and plug as in line 2",
            ),
        ] {
            let error = map(text).1.unwrap_err();
            assert!(error.contains(why), "{error}");
        }
        assert!(
            FenceMap::open(Path::new("/nonexistent"))
                .unwrap_err()
                .contains("/nonexistent")
        );
    }
}
