//! `ostrakon kv txn`: parses `--if`, `--then` and `--else` into one etcd-style transaction, and sends it
//! to the leader.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use clap::{Arg, ArgAction, ArgMatches, Command};
use ostrakon_host::kv::{Compare, Field, Keys, LeaseId, Op, Range, Relation, Request};
use ostrakon_linux_shim::untrusted::printable;

use super::lease::parse_lease;
use super::print::Style;
use super::session::{CommandError, Target, read_value};
use crate::Exit;

/// Run a transaction: apply operations atomically if conditions hold.
///
/// Example: ostrakon kv txn DEVICE --if value town = Delphi --then put town Athens --else get town
///
/// Keys that were read are printed as a list. The exit code is 7 if a condition is false.
#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    #[command(flatten)]
    target: Target,
    /// A condition. FIELD is value, version, created, modified or lease. RELATION is =, !=, lt or
    /// gt. Values are compared as bytes. A key that does not exist has version 0, and fails each
    /// condition on its value. May be repeated
    #[arg(long = "if", num_args = 4, value_names = ["FIELD", "KEY", "RELATION", "OPERAND"], allow_hyphen_values = true)]
    compares: Vec<OsString>,
    #[command(flatten)]
    lists: Branches,
    /// Attach the written keys to this lease
    #[arg(long, value_name = "ID", value_parser = parse_lease)]
    lease: Option<LeaseId>,
}

/// The arguments of each `--then` and each `--else`. Parsed by hand, because a derived parser would
/// flatten them into one list.
#[derive(Debug)]
struct Branches([Vec<Vec<OsString>>; 2]);

const BRANCHES: [(&str, &str); 2] = [
    (
        "then",
        "An operation to apply if all conditions hold: put KEY VALUE, put-stdin KEY, get KEY, get-prefix \
         KEY, del KEY or del-prefix KEY. A VALUE that begins with a hyphen needs put-stdin. May be repeated",
    ),
    (
        "else",
        "An operation to apply if a condition does not hold. May be repeated",
    ),
];

impl clap::Args for Branches {
    fn augment_args(command: Command) -> Command {
        command.args(BRANCHES.map(|(name, help)| {
            let option = Arg::new(name).long(name).help(help).action(ArgAction::Append);
            let option = option.value_names(["OPERATION", "KEY", "VALUE"]).num_args(2..=3);
            option
                .allow_negative_numbers(true)
                .value_parser(clap::value_parser!(OsString))
        }))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl clap::FromArgMatches for Branches {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self(BRANCHES.map(|(name, _)| {
            let options = matches.get_occurrences(name).into_iter().flatten();
            options.map(|words| words.cloned().collect()).collect()
        })))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|lists| *self = lists)
    }
}

pub(super) fn run(args: &Args) -> Result<Exit, CommandError> {
    let wrong = |why| CommandError::Because(Exit::Usage, why);
    let compares = byte_slices(&args.compares);
    let [then, otherwise] = &args.lists.0;
    // clap has flattened all `--if` options into one list, with four words for each.
    let compares = compares.as_chunks().0.iter().map(compare);
    let compares = compares.collect::<Result<Vec<_>, _>>().map_err(wrong)?;
    let lease = args.lease.unwrap_or_default();

    // Reject an invalid operation before blocking on stdin.
    operations(then, &[], lease)
        .and(operations(otherwise, &[], lease))
        .map_err(wrong)?;

    let reads_stdin = then.iter().chain(otherwise).any(|words| words[0] == "put-stdin");
    let input = if reads_stdin { read_value()? } else { Vec::new() };
    let request = Request::Txn {
        compares: &compares,
        then: &operations(then, &input, lease).map_err(wrong)?,
        otherwise: &operations(otherwise, &input, lease).map_err(wrong)?,
    };
    Ok(args.target.execute(&request, Style::List)?.exit())
}

fn byte_slices(arguments: &[OsString]) -> Vec<&[u8]> {
    arguments.iter().map(|word| word.as_bytes()).collect()
}

fn compare<'a>(&[field, key, relation, operand]: &[&'a [u8]; 4]) -> Result<Compare<'a>, String> {
    let unknown = |word, expected| format!("--if: found `{}`; expected {expected}", printable(word));
    let text = String::from_utf8_lossy(operand);
    let number = || text.parse().map_err(|_| unknown(operand, "a number"));
    Ok(Compare {
        keys: Keys::One(key),
        field: match field {
            b"value" => Field::Value(operand),
            b"version" => Field::Version(number()?),
            b"created" => Field::Created(number()?),
            b"modified" => Field::Modified(number()?),
            b"lease" => Field::Lease(parse_lease(&text)?),
            _ => return Err(unknown(field, "value, version, created, modified or lease")),
        },
        relation: match relation {
            b"=" => Relation::Equal,
            b"!=" => Relation::NotEqual,
            b"lt" => Relation::Less,
            b"gt" => Relation::Greater,
            _ => return Err(unknown(relation, "=, !=, lt or gt")),
        },
    })
}

/// `input` is the value of `put-stdin`.
fn operations<'a>(list: &'a [Vec<OsString>], input: &'a [u8], lease: LeaseId) -> Result<Vec<Op<'a>>, String> {
    list.iter()
        .map(|option| operation(&byte_slices(option), input, lease))
        .collect()
}

fn operation<'a>(words: &[&'a [u8]], input: &'a [u8], lease: LeaseId) -> Result<Op<'a>, String> {
    let delete = |keys| Op::Delete {
        keys,
        previous: false,
    };

    match words[..] {
        [b"put", key, value] => Ok(put(key, value, lease)),
        [b"put-stdin", key] => Ok(put(key, input, lease)),
        [b"get", key] => Ok(Op::get(key)),
        [b"get-prefix", key] => Ok(Op::Range(Range::of(Keys::Prefix(key)))),
        [b"del", key] => Ok(delete(Keys::One(key))),
        [b"del-prefix", key] => Ok(delete(Keys::Prefix(key))),
        _ => Err(format!(
            "`{}` is not a complete operation; expected put KEY VALUE, or put-stdin, get, get-prefix, del \
             or del-prefix with a KEY",
            printable(words.join(&b' '))
        )),
    }
}

const fn put<'a>(key: &'a [u8], value: &'a [u8], lease: LeaseId) -> Op<'a> {
    Op::Put {
        key,
        value,
        lease,
        previous: false,
    }
}
