package main

import (
	"encoding/xml"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"
)

func putRun(server string, members int, cpu float64) run {
	return run{Setup: setup{Members: members, Size: 256, WaitsForQuiet: true}, Load: "put", Server: server,
		Rows: []row{{"put", figures{cpuPerOperation: cpu}}}}
}

func wantContains(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("%q is missing in:\n%s", part, text)
		}
	}
}

func TestPercentileIsTheNearestRank(t *testing.T) {
	var latencies []time.Duration
	for ms := 200; ms > 0; ms-- {
		latencies = append(latencies, time.Duration(ms)*time.Millisecond)
	}
	got := []float64{percentile(latencies, 50), percentile(latencies, 99), percentile(latencies, 100), percentile(latencies[:1], 50)}
	if want := []float64{100, 198, 200, 1}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestFilesArePooledIntoMedians(t *testing.T) {
	first, second := filepath.Join(t.TempDir(), "a.json"), filepath.Join(t.TempDir(), "b.json")
	for path, runs := range map[string][]run{
		first:  {putRun(etcdName, 1, 9000), putRun(etcdName, 1, 1000), putRun(kontikiName, 1, 40)},
		second: {putRun(etcdName, 1, 2000), putRun(kontikiName, 1, 80)},
	} {
		if err := saveRuns(path, runs); err != nil {
			t.Fatal(err)
		}
	}
	runs, err := loadRuns([]string{first, second})
	if err != nil {
		t.Fatal(err)
	}
	want := `### Requests of 256 bytes, 1 member

etcd / Kontiki / **ratio**, medians of 2 to 3 runs. Figures from fewer than 3 runs can mislead.

| load | CPU µs/op |
|---|---|
| put | 2,000 ±200% / 60.0 ±33% / **0.03** |

`
	if got := markdown(summarize(runs)); got != want {
		t.Errorf("got:\n%s\nwant:\n%s", got, want)
	}
}

func TestOverlappingRangesAreNoDifference(t *testing.T) {
	summaries := summarize([]run{putRun(etcdName, 1, 90), putRun(etcdName, 1, 110), putRun(kontikiName, 1, 60), putRun(kontikiName, 1, 100)})
	wantContains(t, markdown(summaries), "| put | 100 ±10% / 80.0 ±25% / same |")
	if ratio := chartPanels(summaries)[0].lines[0].ratios[1]; ratio != 1 {
		t.Errorf("the chart shows %v", ratio)
	}
}

func TestEverydayLoadsHaveTheirOwnTablesAndComeFirst(t *testing.T) {
	text := markdown(summarize([]run{
		putRun(kontikiName, 1, 5),
		{Setup: setup{Members: 3, Minutes: 2, WaitsForQuiet: true}, Server: kontikiName, Rows: []row{{"idle", figures{cpuRate: 4}}}},
		{Setup: setup{Members: 1, Nodes: 100, WaitsForQuiet: true}, Server: kontikiName, Rows: []row{{"all", figures{writtenTotal: 7}}}},
	}))
	wantContains(t, text, "### A control plane: 100 Nodes and 1,500 Pods, 1 member",
		"| phase | written MiB |\n|---|---|\n| all | 7.00 |\n\n### A quiet day: 2 min, 3 members", "| idle | 4.00 |\n\n### Requests")
}

func TestControlPlaneWithoutKubernetesIsLeftOutOnlyIfNobodyNamedIt(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	t.Setenv("KONTIKI_CACHE", t.TempDir())
	o, err := parseCommand([]string{"-kontiki", "/bin/true"})
	if err != nil || slices.Contains(o.loads, controlPlaneLoad) || !slices.Contains(o.loads, quietDayLoad) {
		t.Errorf("got the loads %v and %v", o.loads, err)
	}
	if _, err = parseCommand([]string{"-kontiki", "/bin/true", "-loads", controlPlaneLoad}); err == nil {
		t.Fatal("the load is accepted")
	}
	wantContains(t, err.Error(), "kube-apiserver is not in", "-kubernetes")
}

func TestOtherServerFlagsGetTheirOwnTableAndNoRatio(t *testing.T) {
	tuned := putRun(kontikiName, 1, 7)
	tuned.Setup.KontikiFlags = "--heartbeat-interval=50"
	text := markdown(summarize([]run{putRun(etcdName, 1, 10), putRun(kontikiName, 1, 5), tuned}))
	wantContains(t, text, "| put | 10.0 / 5.00 / **0.50** |", "Kontiki alone, one run. Kontiki has `--heartbeat-interval=50`.", "| put | 7.00 |")
}

func TestAFailedRunKeepsItsRowsAndIsNamed(t *testing.T) {
	s := setup{Members: 3, Size: 4096, Objects: 30_000, Updates: 1}
	text := markdown(summarize([]run{
		{Setup: s, Load: kubernetesLoad, Server: etcdName, Rows: []row{{"create", figures{elapsed: 4}}, {"get", figures{elapsed: 2}}}},
		{Setup: s, Load: kubernetesLoad, Server: kontikiName, Rows: []row{{"create", figures{elapsed: 1}}}, Error: "no space\nlog"},
	}))
	wantContains(t, text, "### Kubernetes: 30,000 objects of 4 KiB, 3 members", "| create | 4.00 / 1.00 / **0.25** |",
		"| get | 2.00 / – |", "A run of `kubernetes` on Kontiki failed: no space\n\n")
}

func TestServersAlternateBetweenRounds(t *testing.T) {
	o := &options{servers: []server{{name: "a"}, {name: "b"}}, loads: []string{"put", "get"}, members: []int{1}, rounds: 2}
	var got []string
	for _, r := range schedule(o) {
		got = append(got, r.Server+" "+r.Load)
	}
	if want := []string{"a put", "b put", "a get", "b get", "b put", "a put", "b get", "a get"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestClusterSizesShareAPanel(t *testing.T) {
	panels := chartPanels(summarize([]run{
		putRun(etcdName, 1, 10), putRun(kontikiName, 1, 5), putRun(etcdName, 3, 10), putRun(kontikiName, 3, 40), putRun(kontikiName, 5, 1),
	}))
	want := panel{"Requests of 256 bytes: CPU for each operation", []line{{"put", map[int]float64{1: 0.5, 3: 4}}}}
	if len(panels) != 1 || !reflect.DeepEqual(*panels[0], want) {
		t.Errorf("got %d panels, want only %v", len(panels), want)
	}
}

func TestChartScalesBarsAndCutsLongOnes(t *testing.T) {
	svg := chart([]*panel{{"a <&> b", []line{{"put", map[int]float64{1: 0.8, 3: 4}}}}})
	if err := xml.Unmarshal([]byte(svg), new(struct{})); err != nil {
		t.Fatal(err)
	}
	wantContains(t, svg, "h86.0v10", ">0.80<", "h215.0l6 5", ">4.00<", ">1 = etcd<", ">3 members<")
}
