package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

func TestWaitChargesBackgroundWorkButNoHeartbeats(t *testing.T) {
	const heartbeats = 0.05
	// Each character is an interval. In a busy one, '#', the work takes half a CPU second.
	for intervals, want := range map[string]float64{"": 0, "##": 1, "......#......#": 1} {
		intervals += strings.Repeat(".", quietIntervals)
		var w quietWait
		for i, interval := range intervals {
			if w.isQuiet() {
				t.Errorf("%s is quiet after %d intervals", intervals, i)
			}
			cpu := heartbeats
			if interval == '#' {
				cpu += 0.5
			}
			w.add(cpuSpan{1, cpu}, cpu)
		}
		if got := w.backgroundCPU(heartbeats); !w.isQuiet() || math.Abs(got-want) > 1e-9 {
			t.Errorf("%s: quiet is %t, and the CPU is %v, want %v", intervals, w.isQuiet(), got, want)
		}
	}
}

func TestWaitThatTimesOutIsReported(t *testing.T) {
	r := putRun(etcdName, 1, 1)
	if _, err := new(cluster).awaitQuiet(t.Context(), &r, "put"); err != nil {
		t.Fatal(err)
	}
	wantContains(t, markdown(summarize([]run{r})), `etcd was not quiet after "put"`)
}

func TestWindowIsExtendedWithinItsLimit(t *testing.T) {
	w := window{3 * time.Second, time.Minute}
	if w.isOver(time.Second, 9000) || w.isOver(w.shortest, 2999) || !w.isOver(w.shortest, 3000) || !w.isOver(w.longest, 1) {
		t.Error("a closed loop ends at the wrong time")
	}
	if w.lengthAt(time.Microsecond) != w.shortest || w.lengthAt(lightInterval) != 30*time.Second || w.lengthAt(time.Second) != w.longest {
		t.Error("an open loop has the wrong length")
	}
}

func TestMeasurementHasEnoughSamplesAndNoneOfTheWarmUp(t *testing.T) {
	loop := &closedLoop{clients: []request{func() error { return nil }}}
	loop.send(t.Context(), window{})
	if latencies, err := loop.send(t.Context(), window{longest: time.Hour}); err != nil || len(latencies) != p99Samples {
		t.Errorf("got %d samples and %v", len(latencies), err)
	}
}

func TestP99OfTooFewSamplesIsLeftOut(t *testing.T) {
	few, enough := putRun(etcdName, 1, 1), putRun(kontikiName, 1, 1)
	few.Rows[0].Figures.addP99(make([]time.Duration, 2999))
	enough.Rows[0].Figures.addP99(make([]time.Duration, 3000))
	wantContains(t, markdown(summarize([]run{few, enough})), "| – / 0.000 | 2,999 / 3,000 |", "fewer than 3,000 samples")
}

func TestFreezeProbeReportsWhenItsInputEnds(t *testing.T) {
	var output strings.Builder
	err := freezeCommand(strings.NewReader(""), &output)
	if _, scanErr := fmt.Sscanf(output.String(), "ready\n%d\n", new(int64)); err != nil || scanErr != nil {
		t.Errorf("got %q and %v", output.String(), err)
	}
}

func TestResultsOfTheOlderMethodAreNotPooledWithNewOnes(t *testing.T) {
	var old run
	text := `{"setup":{"members":1,"size":256},"load":"put","server":"etcd","rows":[{"name":"put","figures":{"p99 ms":7}}]}`
	if err := json.Unmarshal([]byte(text), &old); err != nil {
		t.Fatal(err)
	}
	wantContains(t, markdown(summarize([]run{old, putRun(etcdName, 1, 5)})), "| put | 7.00 |\n\nThese results are of the older", "| put | 5.00 |")
}

func TestBaselineReplacesEtcdInThreeRounds(t *testing.T) {
	o, err := parseCommand(strings.Fields("-etcd true -baseline true -kontiki true -loads put -members 1"))
	if err != nil {
		t.Fatal(err)
	}
	runs, cpu := schedule(o), map[string]float64{baselineName: 8, kontikiName: 2}
	for i, r := range runs {
		runs[i].Rows = []row{{"put", figures{cpuPerOperation: cpu[r.Server]}}}
	}
	wantContains(t, markdown(summarize(runs)), "| put | 8.00 ±0% / 2.00 ±0% / **0.25** |",
		"baseline / Kontiki / **ratio**, medians of 3 runs. Both builds ran at the same time.\n")
	if len(chartPanels(summarize(runs))) > 0 {
		t.Error("the chart shows the baseline as etcd")
	}
}

func TestSimultaneousRunsKeepInStepAndFailTogether(t *testing.T) {
	runs := []run{putRun(baselineName, 3, 1), putRun(kontikiName, 3, 1)}
	var portSum atomic.Int64
	broken := errors.New("broken")
	err := runTogether(t.Context(), runs, 100, func(ctx context.Context, r *run, port int, b barrier) error {
		portSum.Add(int64(port))
		if b.wait(ctx); portSum.Load() != 100+112 {
			t.Errorf("after the barrier, the ports add up to %d", portSum.Load())
		}
		if r.Server == baselineName {
			return broken
		}
		return b.wait(ctx)
	})
	if !errors.Is(err, broken) {
		t.Errorf("got %v", err)
	}
	wantContains(t, runs[1].Error, "the simultaneous run on baseline failed")
}
