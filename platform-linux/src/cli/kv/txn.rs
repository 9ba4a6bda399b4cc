//! `ostrakon kv txn`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use super::lease::parse_lease;
use super::print::Style;
use super::session::{Stop, Target, read_value};
use crate::cli::Exit;
use crate::kv::{Compare, Field, Keys, Op, Range, Relation, Request};
use crate::untrusted::printable;

/// Carry out several operations at once, if some conditions hold.
///
/// Example: ostrakon kv txn DEVICE --if value town = Delphi --then put town Athens --else get town
///
/// The keys that were read are printed as a list. The exit code is 7 if a condition does not hold.
#[derive(clap::Args, Debug)]
pub(in crate::cli) struct Args {
    #[command(flatten)]
    target: Target,
    /// A condition. FIELD is value, version, created, modified or lease. RELATION is =, !=, lt or
    /// gt. A key that does not exist has version 0. May be repeated
    #[arg(long = "if", num_args = 4, value_names = ["FIELD", "KEY", "RELATION", "OPERAND"], allow_hyphen_values = true)]
    compares: Vec<OsString>,
    /// An operation if all conditions hold: put KEY VALUE, put-stdin KEY, get KEY, get-prefix KEY,
    /// del KEY or del-prefix KEY. May be repeated
    #[arg(long, num_args = 2..=3, value_names = ["OPERATION", "KEY", "VALUE"], allow_negative_numbers = true)]
    then: Vec<OsString>,
    /// An operation if a condition does not hold. May be repeated
    #[arg(long = "else", num_args = 2..=3, value_names = ["OPERATION", "KEY", "VALUE"], allow_negative_numbers = true)]
    otherwise: Vec<OsString>,
}

pub(super) fn run(args: &Args) -> Result<Exit, Stop> {
    let wrong = |why| Stop::Because(Exit::Usage, why);
    let (compares, then, otherwise) = (words(&args.compares), words(&args.then), words(&args.otherwise));
    let compares = compares.as_chunks().0.iter().map(compare);
    let compares = compares.collect::<Result<Vec<_>, _>>().map_err(wrong)?;
    let mut reads_stdin = false;
    for list in [&then, &otherwise] {
        operations(list, &mut || {
            reads_stdin = true;
            &[]
        })
        .map_err(wrong)?;
    }
    let input = if reads_stdin { read_value()? } else { Vec::new() };
    let request = Request::Txn {
        compares: &compares,
        then: &operations(&then, &mut || &input).map_err(wrong)?,
        otherwise: &operations(&otherwise, &mut || &input).map_err(wrong)?,
    };
    Ok(args.target.ask(&request, Style::List)?.exit())
}

fn words(arguments: &[OsString]) -> Vec<&[u8]> {
    arguments.iter().map(|word| word.as_bytes()).collect()
}

fn compare<'a>(&[field, key, relation, operand]: &[&'a [u8]; 4]) -> Result<Compare<'a>, String> {
    let unknown = |word, expected| format!("--if has `{}`; expected {expected}", printable(word));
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

/// `input` gives the value of `put-stdin`.
fn operations<'a>(
    mut words: &[&'a [u8]],
    input: &mut dyn FnMut() -> &'a [u8],
) -> Result<Vec<Op<'a>>, String> {
    let delete = |keys| Op::Delete {
        keys,
        previous: false,
    };
    let mut ops = Vec::new();
    while let Some(first) = words.first() {
        let (op, length) = match *words {
            [b"put", key, value, ..] => (Op::put(key, value), 3),
            [b"put-stdin", key, ..] => (Op::put(key, input()), 2),
            [b"get", key, ..] => (Op::get(key), 2),
            [b"get-prefix", key, ..] => (Op::Range(Range::of(Keys::Prefix(key))), 2),
            [b"del", key, ..] => (delete(Keys::One(key)), 2),
            [b"del-prefix", key, ..] => (delete(Keys::Prefix(key)), 2),
            _ => {
                return Err(format!(
                    "`{}` begins no whole operation; expected put KEY VALUE, or put-stdin, get, get-prefix, del or \
                     del-prefix with a KEY",
                    printable(first)
                ));
            }
        };
        ops.push(op);
        words = &words[length..];
    }
    Ok(ops)
}
