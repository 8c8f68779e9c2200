//! One HTML page that needs no other file and no script.

use anyhow::Result;

use super::section::Section;

const HEAD: &str = r#"<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>quorate benchmark</title>
<style>
body { font: 15px/1.45 sans-serif; max-width: 1600px; margin: 2em auto; padding: 0 1em; }
p { max-width: 55em; }
svg { max-width: 100%; }
table { border-collapse: collapse; display: block; overflow-x: auto; font-size: 14px; }
th, td { padding: 2px 8px; border-bottom: 1px solid #ddd; text-align: left; }
td:nth-child(n+3), th:nth-child(n+3) { text-align: right; }
td { white-space: nowrap; }
.problems { color: #b00020; }
</style>
<h1>quorate benchmark</h1>
<p>All systems and their clients share one machine. The systems of a row take turns, so that other
load affects them alike. Figures are medians of the turns. A ratio is the median of the ratios
within each turn. "Other cores" is the load from unrelated processes; distrust a row in which it is
not close to zero.</p>
"#;

pub(super) fn render(
    facts: &[(&str, String)],
    problems: &[String],
    sections: &[Section],
) -> Result<String> {
    let mut html = String::from(HEAD);
    html += "<table>\n";
    for (name, value) in facts {
        html += &format!("<tr>{}{}</tr>\n", element("th", name), element("td", value));
    }
    html += "</table>\n";
    if !problems.is_empty() {
        let items = elements("li", problems);
        html += &format!("<h2>Problems</h2>\n<ul class=\"problems\">{items}</ul>\n");
    }
    for Section { heading, lines, plots } in sections {
        html += &element("h2", heading.title);
        html += &elements("p", heading.method);
        for plot in plots {
            html += &plot.svg()?;
        }
        html += &format!("<table>\n<tr>{}</tr>\n", elements("th", heading.columns));
        for cells in lines {
            html += &format!("<tr>{}</tr>\n", elements("td", cells));
        }
        html += "</table>\n";
    }
    Ok(html + "</html>\n")
}

fn elements(tag: &str, texts: &[impl AsRef<str>]) -> String {
    texts.iter().map(|text| element(tag, text.as_ref())).collect()
}

fn element(tag: &str, text: &str) -> String {
    let escaped = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    format!("<{tag}>{escaped}</{tag}>")
}

#[cfg(test)]
mod tests {
    use super::super::plot::Axes;
    use super::super::section::Heading;
    use super::*;

    #[test]
    fn all_text_is_escaped() {
        const TEXT: &str = "<script>&";
        let mut section = Section::new(Heading { title: TEXT, method: &[TEXT], columns: &[TEXT] });
        section.lines.push(vec![TEXT.into()]);
        section.plot(Axes { title: TEXT, x: TEXT, y: TEXT }).add(TEXT, TEXT, 1.0);
        let html = render(&[(TEXT, TEXT.into())], &[TEXT.into()], &[section]).unwrap();
        assert!(!html.contains("<script"));
        assert_eq!(html.matches("&lt;script&gt;&amp;").count(), 12);
    }
}
