package main

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

func markdown(summaries []*summary) string {
	var out strings.Builder
	for _, s := range summaries {
		fmt.Fprintf(&out, "### %s, %s\n\n%s\n\n", s.title(), countMembers(s.Members), s.caption())
		switch {
		case s.Years > 0:
			out.WriteString(s.agingTable())
		case s.Minutes > 0 || s.Nodes > 0:
			out.WriteString(s.table("phase", columns))
		case s.Faults:
			out.WriteString(s.table("scenario", columns))
		case s.NeighbourKeys > 0:
			out.WriteString(s.table("a small write beside", columns))
		case s.Objects == 0:
			out.WriteString(s.table("load", columns))
		default:
			out.WriteString(s.table("phase", []column{elapsed, cpuTime, backgroundCPU, p99, maxLatency, sampleCount, oversleep, peakMemory}))
			out.WriteString(s.table("size", []column{mebibytes}))
		}
		for _, note := range s.notes {
			out.WriteString(note + "\n\n")
		}
	}
	return out.String()
}

func (s setup) title() string {
	if s.Nodes > 0 {
		return fmt.Sprintf("A control plane: %s Nodes and %s Pods", thousands(s.Nodes), thousands(s.Nodes*podsPerNode))
	}
	if s.Minutes > 0 {
		return fmt.Sprintf("A quiet day: %d min", s.Minutes)
	}
	if s.Years > 0 {
		return fmt.Sprintf("Aging: %s keys of %s, %.0f days", thousands(agingKeys), byteSize(s.Size), s.Years*daysPerYear)
	}
	if s.Faults {
		return fmt.Sprintf("Faults: %.0f s at %d requests/s", faultTime.Seconds(), time.Second/faultInterval)
	}
	if s.NeighbourKeys > 0 {
		return fmt.Sprintf("Neighbours: %s keys of %s", thousands(s.NeighbourKeys), byteSize(s.Size))
	}
	if s.Keys > 0 {
		return fmt.Sprintf("Restart: %s keys of %s", thousands(s.Keys), byteSize(s.Size))
	}
	if s.Objects == 0 {
		return "Requests of " + byteSize(s.Size)
	}
	return fmt.Sprintf("Kubernetes: %s objects of %s", thousands(s.Objects), byteSize(s.Size))
}

// caption says what the cells hold, and what the title leaves out of the setup.
func (s *summary) caption() string {
	var counts []int
	for _, samples := range s.samples {
		counts = append(counts, len(samples))
	}
	servers := s.servers()
	if len(servers) == 0 {
		return "No figures."
	}
	if s.Years > 0 {
		return s.agingCaption()
	}
	text := servers[0] + " alone"
	if len(servers) == 2 {
		text = strings.Join(servers, " / ") + " / **ratio**"
	}
	switch fewest, most := slices.Min(counts), slices.Max(counts); {
	case most == 1:
		text += ", one run."
	case fewest == most:
		text += fmt.Sprintf(", medians of %d runs.", most)
	default:
		text += fmt.Sprintf(", medians of %d to %d runs.", fewest, most)
	}
	if s.Simultaneous {
		text += " Both builds ran at the same time."
	}
	if s.Updates > 0 {
		text += fmt.Sprintf(" %s updates.", thousands(s.Updates))
	}
	text += s.flagsCaption()
	if slices.Min(counts) < defaultRounds {
		text += fmt.Sprintf(" Figures from fewer than %d runs can mislead.", defaultRounds)
	}
	return text
}

func (s setup) flagsCaption() (text string) {
	if s.EtcdFlags != "" {
		text += fmt.Sprintf(" etcd has `%s`.", s.EtcdFlags)
	}
	if s.KontikiFlags != "" {
		text += fmt.Sprintf(" Kontiki has `%s`.", s.KontikiFlags)
	}
	return text
}

// servers returns those that have a figure.
func (s *summary) servers() (names []string) {
	for _, name := range []string{etcdName, baselineName, kontikiName} {
		for at := range s.samples {
			if at.server == name {
				names = append(names, name)
				break
			}
		}
	}
	return names
}

// table leaves out empty rows and columns.
func (s *summary) table(heading string, candidates []column) string {
	used := slices.DeleteFunc(slices.Clone(candidates), func(c column) bool {
		return !slices.ContainsFunc(s.rows, func(row string) bool { return s.cellText(row, c) != "" })
	})
	if len(used) == 0 {
		return ""
	}
	text := "| " + heading + " |"
	for _, c := range used {
		text += " " + string(c) + " |"
	}
	text += "\n" + strings.Repeat("|---", len(used)+1) + "|\n"
	for _, row := range s.rows {
		var cells []string
		for _, c := range used {
			cells = append(cells, s.cellText(row, c))
		}
		if strings.Join(cells, "") != "" {
			text += "| " + row + " | " + strings.Join(cells, " | ") + " |\n"
		}
	}
	return text + "\n"
}

func (s *summary) cellText(row string, c column) string {
	var parts []string
	empty := true
	for _, server := range s.servers() {
		part := "–"
		if value, ok := s.median(row, c, server); ok {
			part, empty = c.format(value)+s.spreadText(row, c, server), false
		}
		parts = append(parts, part)
	}
	if empty {
		return ""
	}
	if ratio, ok := s.ratio(row, c); ok {
		text := "**" + ratioText(ratio) + "**"
		if s.isWithinNoise(row, c) {
			text = "same"
		}
		parts = append(parts, text)
	}
	return strings.Join(parts, " / ")
}

// number has three significant digits from 1 to 1,000, and at most three decimals.
func number(value float64) string {
	switch {
	case value >= 99.95:
		return thousands(int(value + 0.5))
	case value >= 9.995:
		return fmt.Sprintf("%.1f", value)
	case value >= 0.0995:
		return fmt.Sprintf("%.2f", value)
	}
	return fmt.Sprintf("%.3f", value)
}

func ratioText(ratio float64) string {
	if ratio < 0.0095 {
		return fmt.Sprintf("%.3f", ratio)
	}
	return fmt.Sprintf("%.2f", ratio)
}

func thousands(n int) string {
	if n < 1000 {
		return fmt.Sprint(n)
	}
	return fmt.Sprintf("%s,%03d", thousands(n/1000), n%1000)
}

func byteSize(n int) string {
	if n%1024 == 0 {
		return thousands(n/1024) + " KiB"
	}
	return thousands(n) + " bytes"
}

func countMembers(n int) string {
	if n == 1 {
		return "1 member"
	}
	return fmt.Sprint(n, " members")
}
