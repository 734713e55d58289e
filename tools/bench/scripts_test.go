package main

import (
	"slices"
	"strings"
	"testing"
	"time"
)

func TestCompareTakesItsOwnOptionsAndNames(t *testing.T) {
	o, err := parseCompare([]string{"--etcd", "printf %s, 'a b'", "--bench=x", "--quick", "--members", "5", "--loads", "put-1000,range"})
	if err != nil {
		t.Fatal(err)
	}
	if !slices.Equal(o.loads, []string{"put", "get"}) || o.members[0] != 5 || o.rounds != 1 || o.duration != 2*time.Second {
		t.Errorf("got %+v", o)
	}
	wantContains(t, o.server(etcdName).version, "a b,--version,")
	for name, load := range compareLoads {
		if !slices.Contains(loadNames(), load) {
			t.Errorf("%s maps to the unknown load %s", name, load)
		}
	}
}

func TestScriptsRefuseWrongOptions(t *testing.T) {
	for _, line := range []string{"compare", "compare --etcd false", "compare --etcd true --loads get", "compare --etcd true --seconds 0",
		"compare --etcd true extra", "restart --etcd true --keys 0", "restart --etcd true --value -1"} {
		if _, err := parseCommand(strings.Fields(line)); err == nil {
			t.Errorf("%q is accepted", line)
		}
	}
}

func TestRestartHasItsOwnTable(t *testing.T) {
	o, err := parseCommand(strings.Fields("restart --kontiki true --keys 5000"))
	if err != nil {
		t.Fatal(err)
	}
	runs := append(schedule(o), putRun(kontikiName, 1, 5))
	runs[0].Rows = []row{{"fill", figures{elapsed: 2}}}
	wantContains(t, markdown(summarize(runs)), "### Restart: 5,000 keys of 256 bytes, 1 member", "| fill | 2.00 |\n\n### Requests")
}
