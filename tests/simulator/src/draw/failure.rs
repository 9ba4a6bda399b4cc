//! Draws a failure: a red line at its time, a flag with its description, and a ring around each
//! process that it names.

use super::{Drawing, TITLE, TOP, WIDTH};

/// Letters that fit into the flag's line. The tooltip has the whole text.
const CHARS_MAX: usize = 150;

const RED: &str = r##"fill="#c00""##;

impl Drawing<'_> {
    /// Marks the failure at the end of the drawing.
    pub(super) fn failure(&mut self, what: &str) {
        let x = self.scale.x(self.world.now);
        let bottom = TOP + self.rows as f64 * super::ROW;
        let top = TITLE + 3.0;
        let line = r##"stroke="#c00" stroke-width="2""##;
        self.svg.line((x, top), (x, bottom), line, what);
        for proc in self.named(what) {
            let host = self.host(proc);
            let description = format!("{}: {what}", self.world.procs[proc].name);
            if host < self.rows {
                let y = self.y(host);
                self.svg.mark(x - 7.0, y - 4.0, "l7 4l-7 4z", RED, &description);
            }
        }
        let words = shortened(what);
        // Place the flag on the side that has space for it.
        let (anchor, pole, to) = if x > WIDTH / 2.0 {
            ("end", "h-6v9h6z", x - 9.0)
        } else {
            ("start", "h6v9h-6z", x + 9.0)
        };
        self.svg.mark(x, top, pole, RED, what);
        let style = format!(r#"{RED} class="b" text-anchor="{anchor}""#);
        self.svg.text(to, top + 9.0, &style, &words);
    }

    /// Processes whose names occur in this text.
    fn named(&self, what: &str) -> Vec<usize> {
        let words: Vec<&str> = what
            .split(|letter: char| !(letter.is_alphanumeric() || letter == '.'))
            .map(|word| word.trim_end_matches('.'))
            .collect();
        let procs = self.world.procs.iter().enumerate();
        procs
            .filter(|(_, proc)| words.contains(&proc.name.as_str()))
            .map(|(id, _)| id)
            .collect()
    }
}

/// The first line of this text, shortened if necessary.
fn shortened(what: &str) -> String {
    let line = what.lines().next().unwrap_or_default();
    let mut words: String = line.chars().take(CHARS_MAX).collect();
    if words.len() < what.len() {
        words.push('…');
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_reason_is_shortened() {
        assert_eq!(shortened("two leaders"), "two leaders");
        assert_eq!(shortened("two\nleaders"), "two…");
        assert_eq!(shortened(&"é".repeat(400)).chars().count(), CHARS_MAX + 1);
    }
}
