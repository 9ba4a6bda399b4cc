//! Validates what the programs wrote. Only this file decides whether two programs wrote at once, and whether
//! an acknowledged record is lost.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use ostrakon_harness::failure::{During, Failure, Result, ensure};

/// The program. It appends records to a log on the shared disk, and acknowledges each of them in
/// the witness `$W` once it is durable. A record is its term and a number that counts up, through
/// all programs. The last program may have died within a record, so a record ends with a dot.
///
/// Each program also leaves data that is not durable, which the kernel writes some time later.
///
/// A fault may kill any child, so there is no pipeline, which would hide that failure.
pub(super) const SCRIPT: &str = r#"
exec 2>>$W.err
echo "$OSTRAKON_TERM begins on $HOST" >>$W
if [ "$DISK" ]; then mount $DISK $FOLDER || exit 9; fi
log=$FOLDER/log
echo >>$log || exit 8
n=$(sed -n '/\.$/h; ${x; s/^[0-9]* //; s/ \.$//p}' $log) || exit 5
while n=$((n + 1)); do
    echo "$OSTRAKON_TERM $n ." >>$log && sync $log && echo "$OSTRAKON_TERM $n ." >>$W || exit 7
    head -c 100000 /dev/zero >$FOLDER/$((n % 100)) || exit 6
done
"#;

/// A record of a program: its term and its number.
type Record = (u64, u64);

/// The acknowledgements of all programs, and how far they were validated.
pub(super) struct Witness {
    path: PathBuf,
    file: File,
    rest: String,
    /// The last record. Number 0 if its program has only begun.
    last: Record,
    acknowledged: BTreeSet<Record>,
    programs: u32,
    /// The host of the last program.
    leader: usize,
}

impl Witness {
    pub(super) fn create(dir: &Path) -> Result<Self> {
        let path = dir.join("witness");
        std::fs::write(&path, "").during("creating the witness")?;
        let file = File::open(&path).during("opening the witness")?;
        Ok(Self {
            path,
            file,
            rest: String::new(),
            last: (0, 0),
            acknowledged: BTreeSet::new(),
            programs: 0,
            leader: 0,
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Number of programs that have begun.
    pub(super) const fn programs(&self) -> u32 {
        self.programs
    }

    /// Number of acknowledged records.
    pub(super) fn records(&self) -> usize {
        self.acknowledged.len()
    }

    /// The host where the last program began.
    pub(super) const fn leader(&self) -> usize {
        self.leader
    }

    /// What the programs wrote to their standard error.
    pub(super) fn program_errors(&self) -> String {
        std::fs::read_to_string(self.path.with_extension("err")).unwrap_or_default()
    }

    /// Validates the new lines.
    pub(super) fn validate(&mut self) -> Result<()> {
        self.file
            .read_to_string(&mut self.rest)
            .during("reading the witness")?;
        let whole = self.rest.rfind('\n').map_or(0, |end| end + 1);
        let lines = self.rest[..whole].to_owned();
        self.rest.drain(..whole);
        lines.lines().try_for_each(|line| self.validate_line(line))
    }

    fn validate_line(&mut self, line: &str) -> Result<()> {
        let reported = |what: &str| format!("{what}: {line:?} follows {:?}", self.last);
        if let Some((term, host)) = line.split_once(" begins on ") {
            let (Ok(term), Ok(host)) = (term.parse(), host.parse()) else {
                return Err(Failure::new(reported("NOT A TERM AND A HOST")));
            };
            // Under a lease that ran short, a leader ends its program, and starts it again later.
            let again = (term, host) == (self.last.0, self.leader);
            ensure(again || term > self.last.0, || reported("TWO PROGRAMS"))?;
            self.programs += 1;
            (self.last.0, self.leader) = (term, host);
            return Ok(());
        }
        let record = parse(line).ok_or_else(|| Failure::new(reported("NOT A RECORD")))?;
        ensure(record.0 == self.last.0, || reported("TWO WRITERS"))?;
        ensure(record.1 > self.last.1, || reported("LOST WRITE"))?;
        self.acknowledged.insert(record);
        self.last = record;
        Ok(())
    }

    /// Checks that this log has every acknowledged record.
    pub(super) fn compare(&self, log: &str) -> Result<()> {
        let found: BTreeSet<Record> = log.lines().filter_map(parse).collect();
        let lost = self.acknowledged.difference(&found).next();
        ensure(lost.is_none(), || {
            format!("LOST WRITE: the log does not have {lost:?}, which was acknowledged")
        })
    }
}

fn parse(line: &str) -> Option<Record> {
    let (term, number) = line.strip_suffix(" .")?.split_once(' ')?;
    Some((term.parse().ok()?, number.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::process::Command;

    use ostrakon_harness::cluster::sandbox::Sandbox;

    use super::*;

    /// Writes these lines piece by piece, and validates after each piece.
    fn validated(lines: &[&str]) -> Result<Witness> {
        let text = lines.join("\n") + "\n";
        let name = format!("ostrakon-witness-{}-{}", std::process::id(), text.len());
        let dir = std::env::temp_dir().join(name);
        std::fs::create_dir_all(&dir).expect("a directory");
        let mut witness = Witness::create(&dir).expect("a file");
        let mut file = File::options()
            .append(true)
            .open(witness.path())
            .expect("the file");
        let result = text.as_bytes().chunks(3).try_for_each(|piece| {
            file.write_all(piece).expect("written");
            witness.validate()
        });
        std::fs::remove_dir_all(dir).expect("removed");
        result.map(|()| witness)
    }

    const VALID: [&str; 7] = [
        "1 begins on 0",
        "1 1 .",
        "1 2 .",
        "4 begins on 2",
        "7 begins on 1",
        "7 begins on 1",
        "7 4 .",
    ];

    /// Runs the program on a log with 29 records, until it has acknowledged one more. Its child
    /// number `victim` is killed.
    fn run_with_killed_child(victim: usize) -> Result<Witness> {
        // Functions replace the commands. `mkdir` numbers them, also within a pipeline.
        const KILLER: &str = r#"
            child() {
                number=0
                until mkdir $FOLDER/child$number 2>/dev/null; do number=$((number + 1)); done
                [ $number != $VICTIM ] && command "$@" || return 137
            }
            for name in cut grep sed sync tail; do eval "$name() { child $name \"\$@\"; }"; done
            head() { exit; }"#;
        let sandbox = Sandbox::create(&std::env::temp_dir(), "witness")?;
        let mut witness = Witness::create(sandbox.dir())?;
        std::fs::write(witness.path(), "3 begins on 0\n3 29 .\n").during("writing the witness")?;
        std::fs::write(sandbox.dir().join("log"), "3 28 .\n3 29 .\n3 3").during("writing the log")?;
        Command::new("sh")
            .args(["-c", &format!("{KILLER}{SCRIPT}")])
            .envs([("OSTRAKON_TERM", "4"), ("HOST", "1"), ("DISK", "")])
            .envs([("W", witness.path()), ("FOLDER", sandbox.dir())])
            .env("VICTIM", victim.to_string())
            .status()
            .during("running the program")?;
        witness.validate().map(|()| witness)
    }

    #[test]
    fn killed_child_of_program_is_not_mistaken_for_lost_write() {
        let last_numbers = [0, 1, 2].map(|victim: usize| {
            let witness = run_with_killed_child(victim).expect("no false alarm");
            witness.last.1
        });
        assert_eq!(last_numbers, [29, 29, 30]);
    }

    #[test]
    fn accepts_sequential_writers() {
        let witness = validated(&VALID).expect("fine");
        assert_eq!(
            (witness.programs(), witness.records(), witness.leader()),
            (4, 3, 1)
        );
        witness
            .compare("1 1 .\n1 2 .\n4 3 .\n7\n7 4 .\n")
            .expect("all are there");
        let error = witness.compare("1 1 .\n4 3 .\n7 4 .\n").expect_err("one is lost");
        assert!(error.to_string().contains("(1, 2)"), "{error}");
    }

    #[test]
    fn detects_concurrent_writers_and_lost_records() {
        for (line, word) in [
            ("4 5 .", "TWO WRITERS"),
            ("6 begins on 0", "TWO PROGRAMS"),
            ("7 begins on 2", "TWO PROGRAMS"),
            ("7 4 .", "LOST WRITE"),
            ("7 5", "NOT A RECORD"),
        ] {
            let error = validated(&[&VALID[..], &[line]].concat()).err().expect(line);
            assert!(error.to_string().contains(word), "{error}");
        }
    }
}
