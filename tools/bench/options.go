package main

import (
	"errors"
	"flag"
	"fmt"
	"log"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	etcdName     = "etcd"
	kontikiName  = "Kontiki"
	baselineName = "baseline" // another build of Kontiki

	defaultPort         = 24300
	defaultTimeout      = 2 * time.Hour
	defaultRounds       = 3 // the fewest whose median ignores an outlier
	defaultMaxDuration  = 90 * time.Second
	defaultQuietTimeout = time.Minute
)

// A server is one of the programs that are compared.
type server struct {
	name, path, version string
	command, flags      []string // before and after the flags of a member
	utl                 []string // the command that restores a backup; empty if there is none
}

type options struct {
	servers                 []server
	loads, phases           []string
	scenarios               []scenario // empty without the faults load
	members                 []int
	rounds, port            int
	objects, size, updates  int
	batch                   int
	neighbourKeys           int
	minutes, nodes          int
	kubernetes              string // the directory of its programs
	years                   float64
	duration, timeout       time.Duration
	maxDuration             time.Duration
	quietTimeout            time.Duration
	baseline                string
	etcdFlags, kontikiFlags string
	json, svg               string
}

const usage = `Usage:
  tools/bench/run [-etcd PATH] [-kontiki PATH] [OPTION...]   measure, and print tables
  tools/bench/run report [-svg FILE] RESULTS.json...         print tables of earlier results
  tools/bench/run compare|restart [OPTION...]                compare.py and restart.py, with options of their own
  tools/bench/run small-disk -kontiki PATH [OPTION...]       check members on small volumes, as root; with options of its own

Options:
`

func parseCommand(args []string) (*options, error) {
	switch {
	case len(args) > 0 && args[0] == "compare":
		return parseCompare(args[1:])
	case len(args) > 0 && args[0] == "restart":
		return parseRestart(args[1:])
	}
	return parseOptions(args)
}

func parseOptions(args []string) (*options, error) {
	o := &options{}
	flags := flag.NewFlagSet("bench", flag.ExitOnError)
	flags.Usage = func() { fmt.Fprint(flags.Output(), usage); flags.PrintDefaults() }
	etcd := flags.String("etcd", "", "`path` of etcd, with etcdutl beside it; if empty, only Kontiki is measured")
	kontiki := flags.String("kontiki", "", "`path` of Kontiki; if empty, only etcd is measured")
	flags.StringVar(&o.baseline, "baseline", "", "`path` of another build of Kontiki, which replaces etcd and runs at the same time as -kontiki")
	flags.StringVar(&o.etcdFlags, "etcd-flags", "", "more `flags` for etcd, separated by spaces")
	flags.StringVar(&o.kontikiFlags, "kontiki-flags", "", "more `flags` for Kontiki, separated by spaces")
	loads := flags.String("loads", strings.Join(loadNames(), ","), "`list` of loads; \"requests\" is those of small requests")
	members := flags.String("members", "1,3", "`list` of cluster sizes; faults and aging always have 3")
	flags.IntVar(&o.rounds, "rounds", defaultRounds, "runs of each load on each server; aging has one")
	flags.DurationVar(&o.duration, "duration", 3*time.Second, "shortest measured time of a load of small requests, and beside each neighbour")
	flags.DurationVar(&o.maxDuration, "max-duration", defaultMaxDuration,
		"limit for a load that goes on after -duration to collect the 3,000 samples of a p99; 0 never extends a load")
	flags.DurationVar(&o.quietTimeout, "quiet-timeout", defaultQuietTimeout, "limit for the wait for quiet servers after a phase")
	phases := flags.String("phases", strings.Join(phaseNames(), ","), "kubernetes: `list` of phases; create always runs")
	flags.IntVar(&o.objects, "objects", 30_000, "kubernetes: number of objects")
	flags.IntVar(&o.size, "size", 4096, "kubernetes: bytes of an object")
	flags.IntVar(&o.batch, "batch", 0, "kubernetes: create so many objects in each transaction, up to 128; 0 for compare-and-swap")
	flags.IntVar(&o.updates, "updates", 60_000, "kubernetes: number of updates")
	flags.IntVar(&o.neighbourKeys, "keys", 200_000, "neighbour: number of keys that are listed and deleted")
	flags.IntVar(&o.minutes, "minutes", 2, "quiet-day: measured minutes, with one compaction in each")
	flags.IntVar(&o.nodes, "nodes", 100, "control-plane: number of Nodes, each with 15 Pods")
	flags.StringVar(&o.kubernetes, "kubernetes", "", "control-plane: `directory` of kube-apiserver, kube-controller-manager and kube-scheduler")
	flags.Float64Var(&o.years, "years", 1, "aging: scale of the load; a year has 100,000 compactions")
	scenarios := flags.String("scenarios", "all",
		"faults: `list` of faults (killed, restarted, frozen, disk-stalled, disk-slow, link-cut), roles (leader, follower) or FAULT/ROLE")
	flags.DurationVar(&o.timeout, "timeout", defaultTimeout, "limit for one run")
	flags.IntVar(&o.port, "port", defaultPort, "first port on 127.0.0.1; each member takes three")
	flags.StringVar(&o.json, "json", "", "`file` for the results of all runs")
	flags.StringVar(&o.svg, "svg", "", "`file` for the chart")
	if err := parseFlags(flags, args); err != nil {
		return nil, err
	}

	var loadsErr, phasesErr error
	o.loads, loadsErr = choose("load", strings.ReplaceAll(*loads, "requests", strings.Join(requestLoadNames(), ",")), loadNames())
	o.phases, phasesErr = choose("phase", *phases, phaseNames())
	chosen, scenariosErr := chooseScenarios(*scenarios)
	if slices.Contains(o.loads, faultsLoad) {
		o.scenarios = chosen
	}
	serversErr := o.findServers(*etcd, *kontiki, func(path string) []string { return []string{path} })
	kubernetesErr := o.prepareControlPlane(*loads == flags.Lookup("loads").DefValue)
	return o, errors.Join(loadsErr, phasesErr, scenariosErr, kubernetesErr, o.parseMembers(*members), o.checkNumbers(), serversErr)
}

// prepareControlPlane finds Kubernetes' programs if they are needed. Without them, a run of all loads leaves that one out.
func (o *options) prepareControlPlane(runsAllLoads bool) error {
	if !slices.Contains(o.loads, controlPlaneLoad) {
		return nil
	}
	directory, err := findKubernetes(o.kubernetes)
	if err != nil && runsAllLoads && o.kubernetes == "" {
		log.Printf("bench: the load %s is left out: %v", controlPlaneLoad, err)
		o.loads = slices.DeleteFunc(o.loads, func(load string) bool { return load == controlPlaneLoad })
		return nil
	}
	o.kubernetes = directory
	return err
}

func parseFlags(flags *flag.FlagSet, args []string) error {
	if flags.Parse(args); flags.NArg() > 0 {
		return fmt.Errorf("unexpected argument %q; -help lists the options", flags.Arg(0))
	}
	return nil
}

func choose(kind, list string, known []string) ([]string, error) {
	names := strings.Split(list, ",")
	for _, name := range names {
		if !slices.Contains(known, name) {
			return nil, fmt.Errorf("unknown %s %q; choose from %s", kind, name, strings.Join(known, ", "))
		}
	}
	return names, nil
}

func (o *options) parseMembers(list string) error {
	for word := range strings.SplitSeq(list, ",") {
		n, err := strconv.Atoi(word)
		if err != nil || n < 1 {
			return fmt.Errorf("-members: %q is not a positive number", word)
		}
		o.members = append(o.members, n)
	}
	return nil
}

func (o *options) checkNumbers() error {
	if o.objects < workers {
		return fmt.Errorf("-objects must be at least %d, one for each client", workers)
	}
	if min(o.rounds, o.size, o.updates, o.neighbourKeys, o.port) < 1 || min(o.duration, o.timeout) <= 0 {
		return errors.New("-rounds, -size, -updates, -keys, -port, -duration and -timeout must be positive")
	}
	if o.minutes < 1 || o.nodes < 1 {
		return errors.New("-minutes and -nodes must be positive")
	}
	if !(o.years > 0) {
		return errors.New("-years must be positive")
	}
	if o.maxDuration < 0 || o.quietTimeout < quietIntervals*quietInterval {
		return fmt.Errorf("-max-duration must not be negative, and -quiet-timeout must be at least %v", quietIntervals*quietInterval)
	}
	return nil
}

func (o *options) findServers(etcd, kontiki string, command func(string) []string) error {
	if o.baseline != "" {
		if kontiki == "" {
			return errors.New("-baseline needs -kontiki, the build to compare with it")
		}
		etcd, o.etcdFlags = "", "" // `make bench` always passes -etcd
	}
	if etcd == "" && kontiki == "" {
		return errors.New("give -etcd, -kontiki or both; -help lists the options")
	}
	for _, s := range []server{
		{name: etcdName, path: etcd, flags: strings.Fields(o.etcdFlags), utl: findEtcdutl(etcd)},
		{name: baselineName, path: o.baseline, flags: strings.Fields(o.kontikiFlags), utl: []string{o.baseline, "utl"}},
		{name: kontikiName, path: kontiki, flags: strings.Fields(o.kontikiFlags), utl: []string{kontiki, "utl"}},
	} {
		if s.path == "" {
			continue
		}
		s.command = command(s.path)
		version, err := exec.Command(s.command[0], slices.Concat(s.command[1:], []string{"--version"})...).Output()
		if err != nil {
			return fmt.Errorf("%s --version: %w", s.path, err)
		}
		s.version = strings.Join(strings.Fields(string(version)), " ")
		o.servers = append(o.servers, s)
	}
	return nil
}

func findEtcdutl(etcd string) []string {
	path, err := exec.LookPath(etcd)
	if err == nil {
		path, err = filepath.Abs(filepath.Join(filepath.Dir(path), "etcdutl"))
	}
	if err == nil {
		path, err = exec.LookPath(path)
	}
	if err != nil {
		return nil
	}
	return []string{path}
}

func (o *options) server(name string) server {
	return o.servers[slices.IndexFunc(o.servers, func(s server) bool { return s.name == name })]
}

func (o *options) setup(load string, members int) setup {
	s := setup{Members: members, Size: valueSize, EtcdFlags: o.etcdFlags, KontikiFlags: o.kontikiFlags,
		WaitsForQuiet: true, Simultaneous: o.baseline != ""}
	switch load {
	case kubernetesLoad:
		s.Objects, s.Size, s.Updates, s.Batch = o.objects, o.size, o.updates, o.batch
	case quietDayLoad:
		s.Minutes = o.minutes
	case controlPlaneLoad:
		s.Nodes = o.nodes
	case neighbourLoad:
		s.NeighbourKeys = o.neighbourKeys
	case faultsLoad:
		s.Faults = true
	case agingLoad:
		s.Years = o.years
		s.Size = agingSize
	case restartLoad:
		s.Keys, s.Size = o.objects, o.size
	}
	return s
}
