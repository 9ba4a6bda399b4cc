//! Rejects the idioms for which clippy has no lint. `clippy.toml` and the workspace's lints reject the others.

/// Modules that only tests use, although their names do not say so.
const TEST_SUPPORT: [&str; 4] = [
    "platform-linux/src/fence/fixtures.rs",
    "platform-linux/src/fence/reservation/fake",
    "platform-linux/src/fence/reservation/search",
    "platform-linux/src/offline/store/search",
];

/// Where an idiom begins in the code, and what to write instead.
type Finding = (usize, &'static str);

/// Returns the violations in one source file.
pub(super) fn check(name: &str, text: &str) -> Vec<String> {
    let code = without_comments_and_strings(text);
    let mut findings = in_all_code(&code);
    if is_product(name) {
        let before_tests = code.split("#[cfg(test)]\nmod tests {").next();
        findings.extend(in_product_code(before_tests.unwrap_or_default()));
    }
    findings.sort_unstable();
    let line = |at: usize| code[..at].matches('\n').count() + 1;
    findings
        .into_iter()
        .map(|(at, advice)| format!("{name}:{}: {advice}", line(at)))
        .collect()
}

fn is_product(name: &str) -> bool {
    let is_test = |word: &str| matches!(word, "tests" | "testing");
    !name.split(['/', '_', '.']).any(is_test) && !TEST_SUPPORT.iter().any(|path| name.starts_with(path))
}

fn in_all_code(code: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (at, arguments, _) in calls(code, ".filter").chain(calls(code, ".take_if")) {
        if arguments
            .trim_start()
            .trim_start_matches("move ")
            .starts_with("|_|")
        {
            findings.push((
                at,
                "a filter ignores its item; use `if`, or `then` if the result is an `Option`",
            ));
        }
    }
    for (at, _) in code.match_indices(": bool =") {
        if statement_before(code, at).starts_with("let ") {
            findings.push((at, "a `let` has the type `bool`; leave it to inference"));
        }
    }
    findings
}

fn in_product_code(code: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (at, _) in code.match_indices(") =") {
        if assigns_unrelated_values(code, at) {
            findings.push((
                at,
                "a tuple assigns unrelated values; write one statement for each",
            ));
        }
    }
    for (at, _) in code.match_indices("it") {
        if !code[..at].ends_with(is_word) && !code[at + 2..].starts_with(is_word) {
            findings.push((at, "a value is named `it`; say what it is"));
        }
    }
    for (at, arguments, rest) in calls(code, ".then_some") {
        if arguments == "()" && rest.trim_start().starts_with(['.', '?']) {
            findings.push((at, "`then_some(())` is a guard; use `if`"));
        }
    }
    for (at, arguments, rest) in calls(code, ".inspect") {
        let statement = statement_before(code, at);
        let uses_result = statement.starts_with("return ") || statement.contains(" = ");
        if !arguments.is_empty() && rest.starts_with(';') && !uses_result {
            findings.push((at, "`inspect` is a statement; use `if let`"));
        }
    }
    for (at, arguments, _) in calls(code, ".extend") {
        let argument = arguments.trim_end().trim_end_matches(',');
        let mut conditions = calls(argument, ".then").chain(calls(argument, ".then_some"));
        if conditions.any(|(_, _, rest)| rest.is_empty()) {
            findings.push((at, "`extend` takes a condition; use `if`"));
        }
    }
    findings
}

/// Whether the parenthesis at `close` ends the left side of `(a, b) = (x, y)`. A swap or a rotation is
/// allowed, and so is a pattern that can fail.
fn assigns_unrelated_values(code: &str, close: usize) -> bool {
    let mut groups = code[..close]
        .rmatch_indices('(')
        .filter_map(|(at, _)| Some((at, parenthesized(&code[at..])?)));
    let Some((open, (left, _))) = groups.find(|(at, (inner, _))| at + 1 + inner.len() == close) else {
        return false;
    };
    let Some((right, rest)) = parenthesized(code[close + ") =".len()..].trim_start()) else {
        return false;
    };
    let left = sorted_elements(left);
    let right = sorted_elements(right);
    !code[..open].ends_with(is_word)
        && rest.trim_start().starts_with([';', ',', ')', '}'])
        && right.len() > 1
        && left != right
}

/// Each call of `method`: its position, its arguments, and the code after it.
fn calls<'a>(code: &'a str, method: &'a str) -> impl Iterator<Item = (usize, &'a str, &'a str)> {
    code.match_indices(method).filter_map(|(at, _)| {
        let (arguments, rest) = parenthesized(&code[at + method.len()..])?;
        Some((at, arguments, rest))
    })
}

/// Splits code that begins with a parenthesis into what that encloses, and what follows.
fn parenthesized(code: &str) -> Option<(&str, &str)> {
    let inner = code.strip_prefix('(')?;
    let end = find_outside_brackets(inner, ')')?;
    Some((&inner[..end], &inner[end + 1..]))
}

fn find_outside_brackets(code: &str, wanted: char) -> Option<usize> {
    let mut depth: isize = 0;
    for (at, letter) in code.char_indices() {
        match letter {
            letter if letter == wanted && depth == 0 => return Some(at),
            '(' | '[' | '{' => depth += 1,
            ')' | ']' | '}' => depth -= 1,
            _ => {}
        }
    }
    None
}

fn sorted_elements(mut list: &str) -> Vec<&str> {
    let mut elements = Vec::new();
    while let Some(comma) = find_outside_brackets(list, ',') {
        elements.push(list[..comma].trim());
        list = &list[comma + 1..];
    }
    elements.push(list.trim());
    elements.retain(|element| !element.is_empty());
    elements.sort_unstable();
    elements
}

/// The part of a statement that precedes `at`.
fn statement_before(code: &str, at: usize) -> &str {
    let start = code[..at].rfind([';', '{', '}']).map_or(0, |end| end + 1);
    code[start..at].trim_start()
}

fn is_word(letter: char) -> bool {
    letter.is_alphanumeric() || letter == '_'
}

/// Removes line comments, and replaces each string or character literal by `""`. Line numbers stay.
fn without_comments_and_strings(mut text: &str) -> String {
    let mut code = String::new();
    while let Some(letter) = text.chars().next() {
        let length = if text.starts_with("//") {
            text.find('\n').unwrap_or(text.len())
        } else if let Some(length) = literal_length(text) {
            code.push_str("\"\"");
            code.extend(text[..length].matches('\n'));
            length
        } else {
            code.push(letter);
            letter.len_utf8()
        };
        text = &text[length..];
    }
    code
}

/// The length of the literal with which `text` begins. `None` for anything else, such as a lifetime.
fn literal_length(text: &str) -> Option<usize> {
    if let Some(raw) = text.strip_prefix("r#\"") {
        return Some(text.len() - raw.split_once("\"#")?.1.len());
    }
    let mut letters = text.char_indices();
    let (_, quote) = letters
        .next()
        .filter(|(_, letter)| matches!(letter, '"' | '\''))?;
    if quote == '\'' && !text[1..].starts_with('\\') && text.chars().nth(2) != Some(quote) {
        return None;
    }
    while let Some((at, letter)) = letters.next() {
        if letter == quote {
            return Some(at + 1);
        }
        if letter == '\\' {
            letters.next();
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    const IN_PRODUCT_ONLY: [&str; 9] = [
        "(a, self.b) = (f(1, 2), 2);",
        "let (a, b) =\n(\nx,\ny,\n);",
        "match a { 1 => (b, c) = (1, 2), }",
        "a.map(|it| 1)",
        "a.find(|(_, it)| true)",
        "a.then_some(()).ok_or(e)",
        "a\n.inspect(|b| f(b));",
        "a.extend(b.then(|| c));",
        "a.extend(\n(b > 0).then_some(','),\n);",
    ];

    #[test]
    fn detects_unusual_idioms() {
        for text in IN_PRODUCT_ONLY {
            assert_eq!(check("core/src/a.rs", text).len(), 1, "{text}");
            assert!(check("core/src/tests/a.rs", text).is_empty());
            assert!(check("core/src/a.rs", &format!("#[cfg(test)]\nmod tests {{{text}")).is_empty());
        }
        let found = check("tests/a.rs", "let mut a: bool = \"\n\";\nc.filter(|_| a)");
        assert!(found[0].starts_with("tests/a.rs:1: ") && found[1].starts_with("tests/a.rs:3: "));
    }

    #[test]
    fn accepts_ordinary_code() {
        for text in [
            "let a = |b: bool| c.filter(|d| b);\nis_set: bool,",
            "(a, b, c) = (b, c, a);",
            "let (Some(a), Some(b)) = (x, y) else { return };",
            "if let (Some(a), None) = (x, y) {}",
            "let (a, b) = (0..5).map(f).unzip();",
            "*a.get(b, c) = (1, 2);",
            "f('\"', \"it \\\" it\"); // it",
            "let a = b.inspect(|c| f(c));",
            "f(|a| a.then_some(()))",
            "a.extend(b.filter_map(|c| c.then(|| d)));",
        ] {
            assert_eq!(check("core/src/a.rs", text), [""; 0], "{text}");
        }
    }
}
