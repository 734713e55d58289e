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

// record writes a suite's baseline from a run on the real etcd. The file at path lists the tests that did not pass, and the
// file beside it, with the extension .passed, lists those that did.
func (r results) record(path string) error {
	var names []string
	for name, v := range r {
		if v == passed {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	text := fmt.Sprintf("These do not pass on etcd 3.7.4, or have the reason why they can't pass on Kontiki:\n%s\n",
		strings.Join(r.leaves(), "\n"))
	return errors.Join(os.WriteFile(path, []byte(text), 0o644),
		os.WriteFile(passedPath(path), []byte(strings.Join(names, "\n")+"\n"), 0o644))
}

func passedPath(baseline string) string {
	return strings.TrimSuffix(baseline, ".txt") + ".passed"
}

// score describes how many of the tests that pass on the real etcd have passed in this run, subtests included. Tests that
// were not selected are left out. A suite without a baseline is counted on all its tests.
func (r results) score(baseline string) string {
	text, err := os.ReadFile(passedPath(baseline))
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Sprintf("%d of %d tests pass", r.count(passed), len(r))
	}
	fail(err)
	here, all := 0, 0
	for name := range strings.FieldsSeq(string(text)) {
		top, _, _ := strings.Cut(name, "/")
		if _, selected := r[top]; selected {
			all++
		}
		if r[name] == passed {
			here++
		}
	}
	return fmt.Sprintf("%d of the %d tests that pass on etcd 3.7.4 pass here", here, all)
}

// compare prints what fails here and passes on the real etcd, then the sums. In the baseline, a name with a reason behind it
// is a test that Kontiki can't pass. A name stands for all parts of its test. Where there is no baseline, all have to pass.
func (r results) compare(path string) bool {
	text, err := os.ReadFile(path)
	if !errors.Is(err, fs.ErrNotExist) {
		fail(err)
	}
	_, rest, _ := strings.Cut(string(text), "\n")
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
	fmt.Printf("%s. Of the innermost tests, %d can't pass for a reason that the baseline gives, and %d fail without one.\n",
		r.score(path), reasons, worse)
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
