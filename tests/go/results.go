package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strings"
)

// A verdict is what one test, or one part of it, came to. The worst counts if there are several.
type verdict string

const (
	failed  verdict = "FAIL"
	skipped verdict = "SKIP"
	passed  verdict = "PASS"
)

type results map[string]verdict

var verdictLine = regexp.MustCompile(`--- (PASS|FAIL|SKIP): (\S+) \(`)

// A test that times out prints no verdicts, but lists the parts that still run.
var runningLine = regexp.MustCompile(`(?m)^\t\t(Test\S+) \(`)

// read finds the verdicts in what a test printed. A test that ended without one has failed.
func read(said []byte, name string) results {
	got := results{}
	for _, found := range verdictLine.FindAllSubmatch(said, -1) {
		got.put(string(found[2]), verdict(found[1]))
	}
	if _, ended := got[name]; !ended {
		got[name] = failed
		for _, found := range runningLine.FindAllSubmatch(said, -1) {
			got.put(string(found[1]), failed)
		}
	}
	return got
}

func (r results) put(name string, v verdict) {
	if old, known := r[name]; !known || old != failed && v != passed {
		r[name] = v
	}
}

func (r results) add(more results) {
	for name, v := range more {
		r.put(name, v)
	}
}

func (r results) count(v verdict) (n int) {
	for _, each := range r {
		if each == v {
			n++
		}
	}
	return n
}

func (r results) line(name string) string {
	return fmt.Sprintf("%s %s (%d of %d parts pass)", r[name], name, r.count(passed), len(r))
}

// leaves are those that did not pass for a reason of their own: a test fails, too, when one of its parts does.
func (r results) leaves() (names []string) {
	for name, v := range r {
		inner := false
		for other, w := range r {
			inner = inner || w != passed && strings.HasPrefix(other, name+"/")
		}
		if v != passed && !inner {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// record writes a baseline: how many pass on the real etcd, then those that do not.
func (r results) record(path string) error {
	text := fmt.Sprintf("%d pass on etcd 3.7.4. These do not:\n%s\n", r.count(passed), strings.Join(r.leaves(), "\n"))
	return os.WriteFile(path, []byte(text), 0o644)
}

// compare prints what fails here and passes on the real etcd, then the sums. In the baseline, a name with a reason behind it
// is a test that Kontiki can't pass. A name stands for all parts of its test. Where there is no baseline, all have to pass.
func (r results) compare(path string) bool {
	text, err := os.ReadFile(path)
	if !errors.Is(err, fs.ErrNotExist) {
		fail(err)
	}
	head, rest, _ := strings.Cut(string(text), "\n")
	known := map[string]string{}
	for line := range strings.Lines(rest) {
		name, reason, _ := strings.Cut(strings.TrimSpace(line), " ")
		known[name] = reason
	}
	reasons, worse := 0, 0
	for _, name := range r.leaves() {
		reason, ok := find(known, name)
		switch {
		case !ok:
			worse++
			fmt.Println(r[name], name)
		case reason != "":
			reasons++
		}
	}
	fmt.Printf("%d pass here, %d can't for a reason that the list gives, %d fail. %s\n", r.count(passed), reasons, worse,
		strings.TrimSuffix(head, " These do not:"))
	return worse == 0
}

// find looks up a test, or the one that it is a part of.
func find(known map[string]string, name string) (reason string, ok bool) {
	for {
		if reason, ok = known[name]; ok {
			return reason, true
		}
		cut := strings.LastIndex(name, "/")
		if cut < 0 {
			return "", false
		}
		name = name[:cut]
	}
}
