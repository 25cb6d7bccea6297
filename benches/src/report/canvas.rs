//! Draws the text, lines and legend of an SVG chart. Positions are in pixels from the top left corner.

use plotters::coord::Shift;
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use super::text;

/// A colorblind-safe palette for a white background (Okabe and Ito, "Color Universal Design", 2008).
pub const COLORS: [RGBColor; 6] = [
    RGBColor(0, 114, 178),
    RGBColor(213, 94, 0),
    RGBColor(0, 158, 115),
    RGBColor(170, 68, 153),
    RGBColor(230, 159, 0),
    RGBColor(86, 180, 233),
];
/// The color of text.
pub const TEXT_COLOR: RGBColor = RGBColor(40, 40, 40);
/// The color of secondary elements, such as axes and event markers.
pub const GRAY: RGBColor = RGBColor(130, 130, 130);
/// The height of a line of text, in pixels.
pub const LINE_HEIGHT: i32 = 16;
/// The approximate character width of [`draw_text`], in pixels. The exact width depends on the viewer's fonts.
pub const CHAR_WIDTH: f64 = 6.4;

const FONT_SIZE: f64 = 12.0;
const TITLE_SIZE: f64 = 15.0;
/// Plotters divides font sizes by this factor when it writes the SVG.
const FONT_FACTOR: f64 = 1.24;
const LEGEND_CHARS_MAX: usize = 20;
const LEGEND_LINES_MAX: usize = 3;

/// The drawing area of an SVG.
pub type Canvas<'a> = DrawingArea<SVGBackend<'a>, Shift>;

/// Renders an SVG of the given size. Its background is white, so that it is also legible on a dark page.
pub fn draw(size: (u32, u32), on: impl FnOnce(&Canvas) -> anyhow::Result<()>) -> anyhow::Result<String> {
    let mut svg = String::new();
    {
        let canvas = SVGBackend::with_string(&mut svg, size).into_drawing_area();
        canvas.fill(&WHITE)?;
        on(&canvas)?;
        canvas.present()?;
    }
    Ok(svg)
}

/// The horizontal alignment of text relative to its position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Anchor {
    Start,
    Middle,
}

pub fn font(size: f64) -> TextStyle<'static> {
    ("sans-serif", size * FONT_FACTOR).into_font().color(&TEXT_COLOR)
}

pub fn label_font() -> TextStyle<'static> {
    font(FONT_SIZE)
}

/// Draws one line of text.
pub fn draw_text(canvas: &Canvas, text: &str, at: (i32, i32), anchor: Anchor) -> anyhow::Result<()> {
    let horizontal = match anchor {
        Anchor::Start => HPos::Left,
        Anchor::Middle => HPos::Center,
    };
    let style = label_font().pos(Pos::new(horizontal, VPos::Center));
    Ok(canvas.draw_text(&text::one_line(text), &style, at)?)
}

/// Draws the chart title, truncated to the width of the canvas.
pub fn draw_title(canvas: &Canvas, title: &str) -> anyhow::Result<()> {
    let width = f64::from(canvas.dim_in_pixel().0);
    let chars_max = (width / (CHAR_WIDTH * TITLE_SIZE / FONT_SIZE)) as usize;
    let style = font(TITLE_SIZE).pos(Pos::new(HPos::Left, VPos::Center));
    Ok(canvas.draw_text(&text::shortened(title, chars_max), &style, (12, 18))?)
}

/// The marker for the points of a line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mark {
    Nothing,
    Circle,
    Triangle,
    Cross,
}

/// The style of a line.
#[derive(Debug, Clone, Copy)]
pub struct Pen {
    pub color: RGBColor,
    /// The stroke width in pixels.
    pub width: u32,
    pub mark: Mark,
}

/// Draws a line through `points`. A single point is drawn as a marker.
pub fn draw_line(canvas: &Canvas, points: &[(i32, i32)], pen: Pen) -> anyhow::Result<()> {
    let style = pen.color.stroke_width(pen.width);
    match points {
        [] => return Ok(()),
        // Without a marker, a single point would be invisible.
        [only] if pen.mark == Mark::Nothing => canvas.draw(&Circle::new(*only, pen.width, pen.color.filled()))?,
        [_] => {}
        _ => canvas.draw(&PathElement::new(points.to_vec(), style))?,
    }
    for at in points {
        match pen.mark {
            Mark::Nothing => break,
            Mark::Circle => canvas.draw(&Circle::new(*at, 3, pen.color.filled()))?,
            Mark::Triangle => canvas.draw(&TriangleMarker::new(*at, 5, pen.color.filled()))?,
            Mark::Cross => canvas.draw(&Cross::new(*at, 4, pen.color.stroke_width(2)))?,
        }
    }
    Ok(())
}

/// Draws a filled rectangle between two corners. It is at least two pixels wide, so that it stays visible.
pub fn draw_bar(canvas: &Canvas, from: (i32, i32), to: (i32, i32), color: RGBColor) -> anyhow::Result<()> {
    let to = (to.0.max(from.0 + 2), to.1);
    Ok(canvas.draw(&Rectangle::new([from, to], color.filled()))?)
}

/// One entry of a legend.
#[derive(Debug, Clone)]
pub struct Entry {
    pub pen: Pen,
    pub sample: Sample,
    pub text: String,
}

/// The symbol in front of a legend entry's text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sample {
    Line,
    Bar,
}

/// Draws a legend, given its top left corner.
pub fn draw_legend(canvas: &Canvas, (left, top): (i32, i32), entries: &[Entry]) -> anyhow::Result<()> {
    let mut y = top + LINE_HEIGHT / 2;
    for Entry { pen, sample, text } in entries {
        match sample {
            Sample::Line => {
                draw_line(canvas, &[(left, y), (left + 24, y)], Pen { mark: Mark::Nothing, ..*pen })?;
                if pen.mark != Mark::Nothing {
                    draw_line(canvas, &[(left + 12, y)], *pen)?;
                }
            }
            Sample::Bar => draw_bar(canvas, (left + 8, y - 5), (left + 16, y + 5), pen.color)?,
        }
        for line in text::wrapped(text, LEGEND_CHARS_MAX, LEGEND_LINES_MAX) {
            draw_text(canvas, &line, (left + 32, y), Anchor::Start)?;
            y += LINE_HEIGHT;
        }
        y += LINE_HEIGHT / 4;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn external_text_is_escaped() {
        let entry = Entry {
            pen: Pen { color: TEXT_COLOR, width: 1, mark: Mark::Cross },
            sample: Sample::Line,
            text: "</svg>\u{0}\u{1b}".into(),
        };
        let svg = draw((300, 200), |canvas| {
            draw_title(canvas, "<script>&\"")?;
            draw_legend(canvas, (10, 40), &[entry])
        });
        let svg = svg.unwrap();
        assert!(svg.contains("&lt;script&gt;&amp;&quot;") && svg.contains("&lt;/svg&gt;"), "{svg}");
        assert_eq!(svg.matches("</svg>").count(), 1);
        assert!(!svg.contains(|c: char| c.is_control() && c != '\n'), "no XML has other control characters");
    }

    #[test]
    fn the_background_is_white() {
        let svg = draw((300, 200), |_| Ok(())).unwrap();
        assert!(svg.contains("<rect x=\"0\" y=\"0\" width=\"300\" height=\"200\""), "{svg}");
        assert!(svg.contains("fill=\"#FFFFFF\""), "{svg}");
    }
}
