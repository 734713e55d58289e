package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// A summary pools the runs of one setup.
type summary struct {
	setup
	rows    []string
	samples map[cell][]float64
	notes   []string // on failures and doubtful figures
}

type cell struct {
	row    string
	column column
	server string
}

// summarize groups runs by setup: the control plane, the quiet day, the kubernetes load by size, the small requests, the
// neighbours, the faults, and then aging.
func summarize(runs []run) (summaries []*summary) {
	names := loadNames()
	runs = slices.SortedStableFunc(slices.Values(runs), func(a, b run) int {
		return cmp.Compare(slices.Index(names, a.Load), slices.Index(names, b.Load))
	})
	for _, r := range runs {
		i := slices.IndexFunc(summaries, func(s *summary) bool { return s.setup == r.Setup })
		if i < 0 {
			i, summaries = len(summaries), append(summaries, &summary{setup: r.Setup, samples: map[cell][]float64{}})
		}
		summaries[i].add(r)
	}
	slices.SortStableFunc(summaries, func(a, b *summary) int {
		if order := cmp.Or(cmp.Compare(b.Nodes, a.Nodes), cmp.Compare(b.Minutes, a.Minutes)); order != 0 {
			return order
		}
		if a.Years != b.Years {
			return cmp.Compare(a.Years, b.Years)
		}
		if a.Faults != b.Faults {
			if a.Faults {
				return 1
			}
			return -1
		}
		if (a.Objects == 0) != (b.Objects == 0) {
			return cmp.Compare(b.Objects, a.Objects)
		}
		return cmp.Or(cmp.Compare(a.Objects, b.Objects), cmp.Compare(a.NeighbourKeys, b.NeighbourKeys), cmp.Compare(a.Members, b.Members))
	})
	return summaries
}

func (s *summary) add(r run) {
	for _, row := range r.Rows {
		if !slices.Contains(s.rows, row.Name) {
			s.rows = append(s.rows, row.Name)
		}
		if n, ok := row.Figures[sampleCount]; ok && n < p99Samples {
			s.noteOnce(fmt.Sprintf("A run with fewer than %s samples in a row has no p99 there.", thousands(p99Samples)))
		}
		for column, value := range row.Figures {
			at := cell{row.Name, column, r.Server}
			s.samples[at] = append(s.samples[at], value)
		}
	}
	for _, phase := range r.NotQuietAfter {
		s.noteOnce(fmt.Sprintf("In a run of `%s`, %s was not quiet after %q: its remaining work is charged to the next row, if any.",
			r.Load, r.Server, phase))
	}
	if !r.Setup.WaitsForQuiet && !r.Setup.Faults {
		s.noteOnce("These results are of the older method, with no wait for quiet and no minimum of samples for a p99.")
	}
	if r.Error != "" {
		cause, _, _ := strings.Cut(r.Error, "\n")
		s.notes = append(s.notes, fmt.Sprintf("A run of `%s` on %s failed: %s", r.Load, r.Server, cause))
	}
	if r.FailedWrites > 0 {
		s.notes = append(s.notes, fmt.Sprintf("In a run on %s, %d of the steady writes failed.", r.Server, r.FailedWrites))
	}
	if r.FailedRequests > 0 {
		s.notes = append(s.notes, fmt.Sprintf("In a run on %s, %d of the neighbours' requests failed.", r.Server, r.FailedRequests))
	}
}

func (s *summary) noteOnce(note string) {
	if !slices.Contains(s.notes, note) {
		s.notes = append(s.notes, note)
	}
}

func (s *summary) median(row string, c column, server string) (value float64, ok bool) {
	sorted := slices.Sorted(slices.Values(s.samples[cell{row, c, server}]))
	n := len(sorted)
	if n == 0 {
		return 0, false
	}
	return (sorted[(n-1)/2] + sorted[n/2]) / 2, true
}

func (s *summary) referenceServer() string {
	if s.Simultaneous {
		return baselineName
	}
	return etcdName
}

// ratio is Kontiki's median over etcd's, or over the baseline's.
func (s *summary) ratio(row string, c column) (value float64, ok bool) {
	reference, _ := s.median(row, c, s.referenceServer())
	kontiki, ok := s.median(row, c, kontikiName)
	return kontiki / reference, ok && reference > 0 && c.hasRatio()
}

// percentile sorts the latencies, and returns the one of the nearest rank in milliseconds.
func percentile(latencies []time.Duration, percent int) float64 {
	slices.Sort(latencies)
	return milliseconds(latencies[(len(latencies)*percent+99)/100-1])
}

func milliseconds(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }
