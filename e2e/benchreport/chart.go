package benchreport

import (
	"cmp"
	"fmt"
	"html"
	"strings"
)

// Dimensions of the chart in pixels. It has one panel per row, in two columns.
const (
	margin     = 20
	panelWidth = 440
	labelWidth = 120 // the names of the sides
	barWidth   = 220 // the longest bar of a panel
	lineHeight = 20
)

// chartStyle gives the chart its own background, so that it is readable on a page of any color.
const chartStyle = `<style>
text { font: 13px sans-serif; fill: #1f2328 }
.title { font-weight: bold }
.note { font-size: 12px; fill: #59636e }
.background { fill: #ffffff; stroke: #8c959f }
.cohort { fill: #1f6feb }
.other { fill: #8c959f }
</style>
`

// chart returns the medians of the rows as an SVG bar chart. Each panel has its own scale, starting at zero.
func chart(rows []Row) string {
	var body strings.Builder
	top, bottom := margin, margin
	for i, r := range rows {
		if i%2 == 0 {
			top = bottom
		}
		fmt.Fprintf(&body, "<g transform=\"translate(%d %d)\">\n%s</g>\n", margin+i%2*panelWidth, top, panel(r))
		bottom = max(bottom, top+(len(r.published())+3)*lineHeight)
	}

	width := 2*panelWidth + margin
	return fmt.Sprintf(`<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" viewBox="0 0 %[1]d %[2]d" role="img">
<title>Benchmark results of cohort and other products</title>
%s<rect class="background" x="0.5" y="0.5" width="%d" height="%d" rx="6"/>
%s</svg>
`, width, bottom, chartStyle, width-1, bottom-1, body.String())
}

// panel draws one bar per side.
func panel(r Row) string {
	var b strings.Builder
	fmt.Fprintf(&b, "<text class=\"title\" y=\"12\">%s</text>\n", html.EscapeString(r.Title))
	fmt.Fprintf(&b, "<text class=\"note\" y=\"30\">%s is better</text>\n", r.better())

	var longest float64
	for _, s := range r.published() {
		longest = max(longest, median(s.Values))
	}

	scale := barWidth / cmp.Or(longest, 1)
	for i, s := range r.published() {
		y, length := (i+2)*lineHeight, median(s.Values)*scale
		class := "other"
		if s.Name == Cohort {
			class = s.Name
		}
		fmt.Fprintf(&b, "<text y=\"%d\">%s</text>\n", y+12, html.EscapeString(s.Name))
		fmt.Fprintf(&b, "<rect class=\"%s\" x=\"%d\" y=\"%d\" width=\"%.1f\" height=\"14\"/>\n", class, labelWidth, y, length)
		fmt.Fprintf(&b, "<text x=\"%d\" y=\"%d\">%s</text>\n", labelWidth+barWidth+8, y+12, html.EscapeString(r.medianText(s.Name)))
	}
	return b.String()
}
