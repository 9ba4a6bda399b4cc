//! The page's chart, in SVG: the speed of each setup relative to one etcd member.

use super::figure::Column;
use super::system::Setup;

/// The colours differ in brightness too.
const SERIES: [(Setup, &str); 3] = [
    (Setup::OneDisk, "#0b4f8a"),
    (Setup::Replicas, "#56b4e9"),
    (Setup::ThreeMembers, "#e69f00"),
];

/// The axis is logarithmic, so that a loss looks as large as the same win. Longer bars are clipped.
const DOUBLINGS: i32 = 4;
const DOUBLING_WIDTH: f64 = 52.0;
const PARITY_X: f64 = 560.0;
const WIDTH: usize = 820;
const TOP: usize = 76;
const BAR_HEIGHT: usize = 10;
const GAP: usize = 10;

fn x_of(ratio: f64) -> f64 {
    PARITY_X + DOUBLING_WIDTH * ratio.log2().clamp((-DOUBLINGS).into(), DOUBLINGS.into())
}

fn text(x: f64, y: usize, attributes: &str, content: &str) -> String {
    format!("<text x='{x:.0}' y='{y}' {attributes}>{content}</text>\n")
}

fn rectangle(x: f64, y: usize, width: f64, height: usize, colour: &str) -> String {
    format!("<rect x='{x:.0}' y='{y}' width='{width:.0}' height='{height}' fill='{colour}'/>\n")
}

fn bar(ratio: f64, y: usize, colour: &str) -> String {
    let end = x_of(ratio);
    let (label_x, style) = if ratio < 1.0 {
        (end - 3.0, "font-size='10' text-anchor='end'")
    } else {
        (end + 3.0, "font-size='10'")
    };
    rectangle(
        end.min(PARITY_X),
        y,
        (end - PARITY_X).abs(),
        BAR_HEIGHT - 1,
        colour,
    ) + &text(label_x, y + BAR_HEIGHT - 2, style, &format!("{ratio:.2}"))
}

/// The title, the legend and the axis.
fn frame(height: usize) -> String {
    let title = "Speed relative to one etcd member: right is faster";
    let mut svg = rectangle(0.0, 0, WIDTH as f64, height, "white");
    svg += &text(10.0, 22, "font-size='16' font-weight='bold'", title);
    for ((setup, colour), x) in SERIES.into_iter().zip([10.0, 190.0, 390.0]) {
        svg += &(rectangle(x, 35, 12.0, 12, colour) + &text(x + 17.0, 46, "", setup.name()));
    }
    for doublings in -DOUBLINGS..=DOUBLINGS {
        let x = x_of(2.0_f64.powi(doublings));
        let label = format!(
            "{}{}",
            if doublings < 0 { "1/" } else { "" },
            1 << doublings.abs()
        );
        svg += &rectangle(
            x,
            TOP,
            1.0,
            height - TOP,
            if doublings == 0 { "black" } else { "#e4e4e4" },
        );
        svg += &text(x, TOP - 4, "text-anchor='middle'", &label);
    }
    svg
}

/// Takes each table's title, and its columns in the order of [`Setup::ALL`].
pub(super) fn draw(tables: &[(&str, [&Column; Setup::ALL.len()])]) -> String {
    let mut bars = String::new();
    let mut y = TOP;
    for (title, columns) in tables {
        for (index, reference) in columns[Setup::OneMember as usize].iter().enumerate() {
            let Some(parity) = reference.speed else { continue };
            if index == 0 {
                bars += &text(10.0, y + GAP, "font-weight='bold'", title);
                y += 2 * GAP;
            }
            bars += &text(20.0, y + 2 * BAR_HEIGHT, "", &reference.row);
            for (setup, colour) in SERIES {
                let speed = columns[setup as usize].get(index).and_then(|own| own.speed);
                bars.extend(speed.map(|speed| bar(speed / parity, y, colour)));
                y += BAR_HEIGHT;
            }
            y += GAP;
        }
    }
    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{WIDTH}' height='{y}' font-family='sans-serif' \
         font-size='13'>\n{}{bars}</svg>\n",
        frame(y)
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::figure::Figure;
    use super::*;

    #[test]
    fn chart_draws_worse_latency_leftward_and_omits_missing_values() {
        let column = |ms: u64| vec![Figure::latency("range", &[Duration::from_millis(ms)])];
        let svg = draw(&[("Reads", [&column(5), &column(20), &column(10), &Vec::new()])]);
        assert!(
            svg.contains("<rect x='560' y='96' width='52'") && svg.contains(">2.00<"),
            "{svg}"
        );
        assert!(
            svg.contains("<rect x='508' y='106' width='52'") && svg.contains(">0.50<"),
            "{svg}"
        );
        assert_eq!(svg.matches(SERIES[2].1).count(), 1, "only in the legend");
    }
}
