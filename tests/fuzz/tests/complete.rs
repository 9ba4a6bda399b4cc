//! Checks that the targets call every public function of core or of the mirror that decodes bytes.

#![forbid(unsafe_code)]

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};

const FUZZ: &str = env!("CARGO_MANIFEST_DIR");

/// The directories that decode bytes of a device or of a peer.
const DIRECTORIES: [&str; 4] = [
    "../../core/src/durable",
    "../../core/src/format",
    "../../core/src/session/handshake",
    "../../core/mirror/src",
];

fn sources(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).expect("a source directory") {
        let path = entry.expect("an entry of it").path();
        let name = path.file_name().and_then(|name| name.to_str()).expect("a name");
        if path.is_dir() && name != "tests" {
            found.extend(sources(&path));
        } else if name.ends_with(".rs") && name != "tests.rs" {
            found.push(path);
        }
    }
    found
}

/// A public function that decodes bytes.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Decoder {
    /// `function(`.
    Function(String),
    /// `Type::function(`.
    Associated(String, String),
    /// `.method(` of a value of a type.
    Method(String, String),
}

impl fmt::Display for Decoder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Function(name) => write!(f, "{name}"),
            Self::Associated(subject, name) => write!(f, "{subject}::{name}"),
            Self::Method(subject, name) => write!(f, "{name} of a value of {subject}"),
        }
    }
}

impl Decoder {
    /// Whether a target calls it. `code` is a file, as [`code`] returns it.
    fn is_called(&self, code: &str) -> bool {
        match self {
            // `Other::name(` is another function, because targets import the functions that they
            // call.
            Self::Function(name) => contains_call(code, &format!("{name}("), &['.', ':']),
            Self::Associated(subject, name) => contains_call(code, &format!("{subject}::{name}("), &[]),
            Self::Method(subject, name) => values(code, subject)
                .iter()
                .any(|value| contains_call(code, &format!("{value}.{name}("), &['.'])),
        }
    }
}

/// Whether the code contains this call. A definition does not count, nor does the end of a longer
/// name or of a path with one of the characters in `joined`.
fn contains_call(code: &str, call: &str, joined: &[char]) -> bool {
    code.match_indices(call).any(|(at, _)| {
        let before = &code[..at];
        let longer = |last: char| last.is_alphanumeric() || last == '_' || joined.contains(&last);
        !before.ends_with(longer) && !before.ends_with("fn ")
    })
}

/// Names of values of this type: `let mut NAME = TYPE::`, or `let NAME = TYPE {`.
fn values<'a>(code: &'a str, subject: &str) -> Vec<&'a str> {
    let made = [format!(" = {subject}::"), format!(" = {subject} {{")];
    let lines = code
        .lines()
        .filter_map(|line| made.iter().find_map(|made| line.split_once(made)));
    let names = lines.filter_map(|(left, _)| left.trim_start().strip_prefix("let "));
    names.map(|name| name.trim_start_matches("mut ")).collect()
}

/// The text without comments and without its own tests.
fn code(text: &str) -> String {
    let text = text.split("#[cfg(test)]").next().unwrap_or_default();
    let lines = text.lines().filter(|line| !line.trim_start().starts_with("//"));
    lines
        .map(|line| line.split(" // ").next().unwrap_or_default().to_owned() + "\n")
        .collect()
}

/// The public functions of a file that decode bytes.
fn decoders(text: &str) -> Vec<Decoder> {
    let mut found = Vec::new();
    let mut of_type = None;
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        if let Some(head) = line.strip_prefix("impl") {
            let subject = head.rsplit(" for ").next().unwrap_or(head);
            let subject = subject.trim_start_matches(|letter| letter != ' ').trim();
            of_type = subject.split(['<', ' ']).next();
        } else if line == "}" {
            of_type = None;
        }
        let Some(item) = line.trim_start().strip_prefix("pub ") else {
            continue;
        };
        let Some(item) = item.trim_start_matches("const ").strip_prefix("fn ") else {
            continue;
        };
        let mut signature = item.to_owned();
        while !signature.contains('{') {
            signature += lines.next().expect("a function has a body");
        }
        let (signature, _) = signature.split_once("->").unwrap_or((&signature, ""));
        // A callback's parameters are output.
        let (signature, _) = signature.split_once("impl FnMut(").unwrap_or((signature, ""));
        // Types of input parameters. A function that encodes writes to `out`, to a block or to a
        // buffer.
        let read = ["&[u8", "&'a [u8", "bytes: &'a mut [u8"];
        if read.iter().any(|bytes| signature.contains(bytes)) {
            let name = signature.split(['<', '(']).next().expect("a name").to_owned();
            found.push(match of_type {
                Some(subject) if signature.contains("self") => Decoder::Method(subject.to_owned(), name),
                Some(subject) => Decoder::Associated(subject.to_owned(), name),
                None => Decoder::Function(name),
            });
        }
    }
    found
}

fn function(name: &str) -> Decoder {
    Decoder::Function(name.to_owned())
}

fn associated(subject: &str, name: &str) -> Decoder {
    Decoder::Associated(subject.to_owned(), name.to_owned())
}

fn method(subject: &str, name: &str) -> Decoder {
    Decoder::Method(subject.to_owned(), name.to_owned())
}

#[test]
fn every_decoder_has_a_fuzz_target() {
    let read = |path: PathBuf| fs::read_to_string(path).expect("a text");
    let targets: Vec<String> = sources(&Path::new(FUZZ).join("src"))
        .into_iter()
        .map(|path| code(&read(path)))
        .collect();
    let mut known = Vec::new();
    for dir in DIRECTORIES {
        for path in sources(&Path::new(FUZZ).join(dir)) {
            known.extend(decoders(&read(path)));
        }
    }
    // These only hold an application's bytes.
    known.retain(|it| *it != method("Buffer", "extend") && *it != associated("Request", "new"));
    // Checks that well-known decoders were found, so that this test searches the right places.
    for decoder in [
        associated("SuperBlock", "decode"),
        associated("Message", "decode"),
        function("hello"),
        function("read_label"),
        method("Initiator", "take"),
        method("Codec", "read_label"),
    ] {
        assert!(known.contains(&decoder), "{decoder} is not among {known:?}");
    }
    let missed = known
        .iter()
        .filter(|decoder| !targets.iter().any(|code| decoder.is_called(code)));
    let missed: Vec<String> = missed.map(Decoder::to_string).collect();
    assert!(missed.is_empty(), "no target calls {missed:?}");
    println!("{known:?}");
}

#[test]
fn decoder_call_scan_ignores_comments_definitions_and_similar_names() {
    let called = |decoder: &Decoder, text: &str| decoder.is_called(&code(text));
    let hello = function("hello");
    assert!(called(&hello, "let said = hello(&bytes);") && called(&hello, "drop(hello(&bytes))"));
    for text in [
        "fn hello(bytes: &[u8]) {",
        "0 => read_hello(u),",
        "client.hello(&secret)",
        "Initiator::hello(&secret)",
        "// hello(&bytes)",
        "    /// hello(&bytes)",
        "let bytes = []; // for hello(&bytes)",
        "#[cfg(test)]\nmod tests { hello(&bytes) }",
    ] {
        assert!(!called(&hello, text), "{text}");
    }
    let decode = associated("Block", "decode");
    assert!(called(&decode, "let block = format::Block::decode(&bytes);"));
    assert!(!called(&decode, "let block = SuperBlock::decode(&bytes);"));
    let take = method("Initiator", "take");
    assert!(called(
        &take,
        "let mut client = Initiator::new(offer);\nclient.take(&mut bytes)"
    ));
    for text in [
        "let client = Initiator::new(offer);\nconnecting.take()",
        "let client = Responder::new(offer);\nclient.take(&mut bytes)",
        "let client = Initiator::new(offer);\nself.client.take(&mut bytes)",
    ] {
        assert!(!called(&take, text), "{text}");
    }
}
