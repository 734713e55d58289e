package main

import (
	"encoding/json"
	"fmt"
	"log"
	"os"
	"strings"
)

// A column is a kind of figure. Its name is both the heading in tables and the key in JSON.
type column string

const (
	throughput      column = "ops/s"
	cpuPerOperation column = "CPU µs/op"
	elapsed         column = "time s"
	cpuTime         column = "CPU s"
	p50             column = "p50 ms"
	p99             column = "p99 ms"
	maxLatency      column = "max ms"
	residentMemory  column = "RSS MiB"
	peakMemory      column = "peak anonymous MiB"
	mebibytes       column = "MiB"

	cpuRate      column = "CPU ms/s"
	wakeUpRate   column = "wake-ups/s"
	writtenRate  column = "written KiB/s"
	writtenTotal column = "written MiB"

	backgroundCPU column = "background CPU s" // the part of a row's CPU that was used in the wait for quiet
	sampleCount   column = "samples"          // the number of latencies
	oversleep     column = "oversleep ms"     // the longest of the probe for freezes

	neighbourThroughput column = "neighbour's ops/s"

	writePause     column = "longest write pause ms"
	slowestRequest column = "slowest request ms"
	failedRequests column = "failed requests"
	lostLeases     column = "lost leases"
	watchPause     column = "longest watch pause ms"
	missedEvents   column = "missed events"

	beforeAging column = "before"
	afterAging  column = "after"
)

var columns = []column{
	throughput, cpuPerOperation, elapsed, cpuTime, backgroundCPU, p50, p99, maxLatency, sampleCount, oversleep,
	cpuRate, wakeUpRate, writtenRate, writtenTotal,
	residentMemory, peakMemory, mebibytes, neighbourThroughput,
	writePause, slowestRequest, failedRequests, lostLeases, watchPause, missedEvents,
	beforeAging, afterAging,
}

// format prints a count exactly, and rounds a measurement.
func (c column) format(value float64) string {
	if c == failedRequests || c == lostLeases || c == missedEvents {
		return fmt.Sprint(value)
	}
	if c == sampleCount {
		return thousands(int(value))
	}
	return number(value)
}

// hasRatio is false for the columns that only explain other figures.
func (c column) hasRatio() bool { return c != backgroundCPU && c != sampleCount && c != oversleep }

type figures map[column]float64

// A setup is what runs must have in common to share a table.
type setup struct {
	Members       int     `json:"members"`
	Size          int     `json:"size"`
	Objects       int     `json:"objects,omitempty"` // of the kubernetes load
	Keys          int     `json:"keys,omitempty"`    // of the restart load
	NeighbourKeys int     `json:"neighbour_keys,omitempty"`
	Years         float64 `json:"years,omitempty"`   // of the aging load
	Minutes       int     `json:"minutes,omitempty"` // of the quiet-day load
	Nodes         int     `json:"nodes,omitempty"`   // of the control-plane load
	Faults        bool    `json:"faults,omitempty"`
	Updates       int     `json:"updates,omitempty"`
	Batch         int     `json:"batch,omitempty"`
	EtcdFlags     string  `json:"etcd_flags,omitempty"`
	KontikiFlags  string  `json:"kontiki_flags,omitempty"`
	WaitsForQuiet bool    `json:"waits_for_quiet,omitempty"` // false in files of the older method
	Simultaneous  bool    `json:"simultaneous,omitempty"`    // Kontiki and a baseline ran at the same time
}

// A run is one load on one fresh cluster. If it failed, it has the rows that were complete.
type run struct {
	Setup          setup    `json:"setup"`
	Load           string   `json:"load"`
	Server         string   `json:"server"`
	Version        string   `json:"version"`
	Rows           []row    `json:"rows"`
	FailedWrites   int      `json:"failed_writes,omitempty"`   // of the steady writer
	FailedRequests int      `json:"failed_requests,omitempty"` // of the neighbours
	NotQuietAfter  []string `json:"not_quiet_after,omitempty"` // the phases whose wait for quiet timed out
	Error          string   `json:"error,omitempty"`

	scenario scenario // of the faults load
}

type row struct {
	Name    string  `json:"name"`
	Figures figures `json:"figures"`
}

func (r *run) title() string {
	return fmt.Sprintf("%s, %s, %s", r.Server, r.Load, countMembers(r.Setup.Members))
}

// record adds a row, and prints it at once.
func (r *run) record(name string, f figures) {
	r.Rows = append(r.Rows, row{name, f})
	var parts []string
	for _, c := range columns {
		if value, ok := f[c]; ok {
			parts = append(parts, fmt.Sprint(c, " ", c.format(value)))
		}
	}
	if r.Setup.Simultaneous {
		name = r.Server + ", " + name
	}
	log.Printf("  %s: %s", name, strings.Join(parts, "; "))
}

// saveRuns does nothing if path is empty.
func saveRuns(path string, runs []run) error {
	if path == "" {
		return nil
	}
	text, err := json.MarshalIndent(runs, "", " ")
	if err != nil {
		return err
	}
	return os.WriteFile(path, append(text, '\n'), 0o644)
}

func loadRuns(paths []string) (all []run, err error) {
	for _, path := range paths {
		text, err := os.ReadFile(path)
		if err != nil {
			return nil, err
		}
		var runs []run
		if err := json.Unmarshal(text, &runs); err != nil {
			return nil, fmt.Errorf("%s is not a file that -json has written: %w", path, err)
		}
		all = append(all, runs...)
	}
	return all, nil
}
