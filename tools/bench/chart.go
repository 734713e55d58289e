package main

import (
	"fmt"
	"html"
	"math"
	"slices"
	"strings"
)

// A panel has the ratios of one kind of load, with a line for each figure.
type panel struct {
	title string
	lines []line
}

// A line has a bar for each cluster size.
type line struct {
	label  string
	ratios map[int]float64
}

// A headline is a figure that the chart shows. Smaller is better for all of them.
type headline struct {
	label, row string
	column     column
}

var kubernetesHeadlines = []headline{
	{"CPU to create", "create", cpuTime},
	{"CPU to update", "update", cpuTime},
	{"CPU to get", "get", cpuTime},
	{"CPU to list by 500", "list by 500", cpuTime},
	{"CPU to count", "count 20 times", cpuTime},
	{"time to list after a restart", "list after the restart", elapsed},
	{"time to add a member", "new member", elapsed},
	{"time for HashKV", "HashKV", elapsed},
	{"time for a backup", "backup", elapsed},
	{"time for a restore", "restore", elapsed},
	{"anonymous memory", "anonymous memory", mebibytes},
	{"peak resident memory", "peak resident memory", mebibytes},
}

var everydayHeadlines = []headline{
	{"CPU", "all", cpuTime},
	{"bytes written", "all", writtenTotal},
	{"resident memory", "all", residentMemory},
	{"CPU", "quiet day", cpuRate},
	{"CPU while idle", "idle", cpuRate},
	{"bytes written", "quiet day", writtenRate},
	{"resident memory", "quiet day", residentMemory},
}

func chartPanels(summaries []*summary) (panels []*panel) {
	// Setups that differ only in the number of members share a panel.
	type key struct {
		setup
		subject string
	}
	known := map[key]*panel{}
	add := func(s *summary, subject string, h headline) {
		ratio, ok := s.ratio(h.row, h.column)
		if !ok || s.Simultaneous { // the chart's unit is etcd
			return
		}
		if s.isWithinNoise(h.row, h.column) {
			ratio = 1
		}
		k := key{s.setup, subject}
		k.Members = 0
		if known[k] == nil {
			known[k] = &panel{title: strings.TrimSpace(s.title() + subject + " " + s.KontikiFlags)}
			panels = append(panels, known[k])
		}
		known[k].set(h.label, s.Members, ratio)
	}
	// The control plane and the quiet day stand side by side, and so do the two panels of small requests.
	for _, s := range summaries {
		for _, h := range everydayHeadlines {
			add(s, "", h)
		}
	}
	for _, s := range summaries {
		for _, l := range loads {
			if s.Objects == 0 {
				add(s, ": CPU for each operation", headline{l.name, l.name, cpuPerOperation})
				add(s, ": p99 latency", headline{l.name, l.name, p99})
			}
		}
	}
	for _, s := range summaries {
		for _, h := range kubernetesHeadlines {
			add(s, "", h)
		}
	}
	return panels
}

func (p *panel) set(label string, members int, ratio float64) {
	i := slices.IndexFunc(p.lines, func(l line) bool { return l.label == label })
	if i < 0 {
		i, p.lines = len(p.lines), append(p.lines, line{label, map[int]float64{}})
	}
	p.lines[i].ratios[members] = ratio
}

// The layout, in pixels. Panels stand in two columns.
const (
	panelWidth   = 440
	labelWidth   = 180
	plotWidth    = 215
	headerHeight = 64
	barPitch     = 12
	linePadding  = 7
	axisMax      = 2.0 // longer bars are cut, and end in an arrowhead
)

// The background is transparent. These colours have a contrast of over 3:1 on both white and black.
const ink = "#737d88"

var barColours = []string{"#2f81d6", "#d0741c", "#2f9c6a", "#a26bd4"}

type canvas struct {
	strings.Builder
	sizes []int   // of clusters
	limit float64 // the ratio at the end of the axis
}

func chart(panels []*panel) string {
	c := newCanvas(panels)
	c.text(8, 22, `font-size="16" font-weight="bold"`, "Kontiki as a multiple of etcd: shorter is better")
	for i, members := range c.sizes {
		x := float64(8 + 110*i)
		fmt.Fprintf(c, `<rect x="%g" y="35" width="11" height="11" fill="%s"/>`+"\n", x, barColours[i%len(barColours)])
		c.text(x+17, 45, "", countMembers(members))
	}
	top := float64(headerHeight)
	for pair := range slices.Chunk(panels, 2) {
		bottom := top
		for i, p := range pair {
			bottom = max(bottom, c.panel(p, float64(i*panelWidth), top))
		}
		top = bottom
	}
	return fmt.Sprintf(`<svg xmlns="http://www.w3.org/2000/svg" width="%[1]d" height="%[2]g" viewBox="0 0 %[1]d %[2]g" role="img" `+
		`font-family="Helvetica, Arial, sans-serif" font-size="13" fill="%s">`+"\n<title>Kontiki as a multiple of etcd</title>\n%s</svg>\n",
		panelWidth*min(len(panels), 2), top, ink, c.String())
}

// newCanvas gives all panels one scale and one set of colours.
func newCanvas(panels []*panel) *canvas {
	c := &canvas{limit: 1}
	for _, p := range panels {
		for _, l := range p.lines {
			for members, ratio := range l.ratios {
				c.sizes = append(c.sizes, members)
				c.limit = max(c.limit, min(axisMax, math.Ceil(ratio*4)/4))
			}
		}
	}
	slices.Sort(c.sizes)
	c.sizes = slices.Compact(c.sizes)
	return c
}

// panel returns the y below what it has drawn.
func (c *canvas) panel(p *panel, left, top float64) float64 {
	c.text(left+8, top+16, `font-weight="bold"`, p.title)
	origin, top := left+labelWidth, top+28
	pitch := float64(max(barPitch*len(c.sizes), 14) + linePadding)
	bottom := top + pitch*float64(len(p.lines))
	c.axis(origin, top, bottom)
	for i, l := range p.lines {
		middle := top + pitch*(float64(i)+0.5)
		c.text(origin-8, middle+4, `text-anchor="end"`, l.label)
		y := middle - barPitch*float64(len(l.ratios))/2
		for j, members := range c.sizes {
			if ratio, ok := l.ratios[members]; ok {
				c.bar(origin, y, ratio, barColours[j%len(barColours)])
				y += barPitch
			}
		}
	}
	return bottom + 34
}

// axis has no grid, which would cross the values.
func (c *canvas) axis(origin, top, bottom float64) {
	fmt.Fprintf(c, `<path d="M%g %gh%d" stroke="%s" stroke-opacity="0.5"/>`+"\n", origin, bottom, plotWidth, ink)
	for tick := 0.0; tick <= c.limit; tick += 0.5 {
		x, from, label := origin+c.length(tick), bottom, fmt.Sprint(tick)
		if tick == 1 {
			from, label = top, "1 = etcd"
		}
		fmt.Fprintf(c, `<path d="M%.1f %gV%g" stroke="%s"/>`+"\n", x, from, bottom+4, ink)
		c.text(x, bottom+16, `font-size="11" text-anchor="middle"`, label)
	}
}

func (c *canvas) length(ratio float64) float64 { return min(ratio, c.limit) / c.limit * plotWidth }

func (c *canvas) bar(x, y, ratio float64, colour string) {
	length, end, gap := max(c.length(ratio), 1), "v10", 4.0
	if ratio > c.limit {
		end, gap = "l6 5l-6 5", 9
	}
	fmt.Fprintf(c, `<path d="M%g %gh%.1f%sH%gz" fill="%s"/>`+"\n", x, y+1, length, end, x, colour)
	// A value that the line at 1 would cross stands beyond it.
	const valueWidth = 28
	at, one := length+gap, c.length(1)
	if at <= one && one < at+valueWidth {
		at = one + gap
	}
	c.text(x+at, y+10, `font-size="11" fill="`+colour+`"`, ratioText(ratio))
}

func (c *canvas) text(x, y float64, attributes, text string) {
	fmt.Fprintf(c, `<text x="%.1f" y="%.1f" %s>%s</text>`+"\n", x, y, attributes, html.EscapeString(text))
}
