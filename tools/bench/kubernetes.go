package main

import (
	"context"
	"fmt"
	"log"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	apiServers    = 3
	writeInterval = 100 * time.Millisecond
)

// A store is a cluster under the kubernetes load, with what its clients know of the contents.
type store struct {
	setup
	cluster   *cluster
	run       *run
	apis      []*clientv3.Client // a connection for each API server; the first is to member 0
	revisions []int64            // of the last write, by object
	peak      float64            // MiB of anonymous memory in any phase
}

type phase struct {
	name string
	run  func(*store, context.Context) error
}

// The phases that keep the initial members running, in their order.
var servingPhases = []phase{
	{"create", (*store).create},
	{"get", (*store).get},
	{"list-10000", func(s *store, ctx context.Context) error { return s.timeList(ctx, "list by 10,000", 10_000) }},
	{"list-500", func(s *store, ctx context.Context) error { return s.timeList(ctx, "list by 500", 500) }},
	{"count", (*store).count},
	{"update", (*store).update},
	{"watch", (*store).catchUp},
	{"compact", (*store).compact},
	{"compact-updates", (*store).compactUpdates},
	{"idle", (*store).idle},
	{"hashkv", (*store).hashKV},
	{"backup", (*store).backup},
}

// The phases that start processes. In this order, the disk holds at most one copy of the data beside the cluster's.
var recoveryPhases = []phase{
	{"new-member", (*store).addMember},
	{"restart", (*store).restart},
	{"restore", (*store).restore},
}

func phaseNames() (names []string) {
	for _, p := range slices.Concat(servingPhases, recoveryPhases) {
		names = append(names, p.name)
	}
	return names
}

func runKubernetes(ctx context.Context, c *cluster, r *run, selected []string) (err error) {
	c.flags = []string{"--quota-backend-bytes", fmt.Sprint(64 << 30), "--snapshot-count", "10000"}
	if err := c.bootstrap(ctx, r.Setup.Members); err != nil {
		return err
	}
	s := &store{setup: r.Setup, cluster: c, run: r, revisions: make([]int64, r.Setup.Objects)}
	if s.apis, err = c.connectMany(apiServers); err != nil {
		return err
	}
	if err := c.finishPreparation(ctx, r); err != nil {
		return err
	}
	if err := s.runPhases(ctx, servingPhases, append([]string{"create"}, selected...)); err != nil {
		return err
	}
	s.recordSize("anonymous memory", c.sum((*process).anonymous))
	s.recordSize("peak anonymous memory", s.peak)
	s.recordSize("peak resident memory", c.sum((*process).peakResident))
	s.recordSize("disk space", c.diskUsage())
	return s.runPhases(ctx, recoveryPhases, selected)
}

func (s *store) runPhases(ctx context.Context, phases []phase, selected []string) error {
	for _, p := range phases {
		if slices.Contains(selected, p.name) {
			if err := p.run(s, ctx); err != nil {
				return fmt.Errorf("phase %s: %w", p.name, err)
			}
		}
	}
	return nil
}

func (s *store) recordSize(row string, mib float64) { s.run.record(row, figures{mebibytes: mib}) }

// timed records a row with the time of `work`, the members' CPU time and memory, and the figures that `work` adds.
// CPU time and memory include the wait for quiet after `work`.
func (s *store) timed(ctx context.Context, row string, work func(figures) error) error {
	f, _, err := s.measure(ctx, row, work)
	if err == nil {
		s.run.record(row, f)
	}
	return err
}

// measure returns the figures of `timed`, and the cost from which they come.
func (s *store) measure(ctx context.Context, row string, work func(figures) error) (figures, phaseCost, error) {
	f := figures{}
	cost, err := s.cluster.measurePhase(ctx, s.run, row, f, func() error { return work(f) })
	if err != nil {
		return nil, cost, err
	}
	if _, ok := f[elapsed]; !ok {
		f[elapsed] = cost.seconds
	}
	f[cpuTime], f[backgroundCPU] = cost.cpu, cost.backgroundCPU
	f[peakMemory] = s.cluster.sum((*process).takePeak)
	s.peak = max(s.peak, f[peakMemory])
	return f, cost, nil
}

// timedWithWriter is timed, with the longest latency of a client that writes steadily meanwhile.
func (s *store) timedWithWriter(ctx context.Context, row string, work func() error) error {
	return s.timed(ctx, row, s.withWriter(ctx, work))
}

func (s *store) withWriter(ctx context.Context, work func() error) func(figures) error {
	return func(f figures) error {
		begin := time.Now()
		stop, longest := make(chan struct{}), make(chan time.Duration)
		go func() { longest <- s.writeUntil(ctx, stop) }()
		err := work()
		f[elapsed] = time.Since(begin).Seconds()
		close(stop)
		f[maxLatency] = milliseconds(<-longest)
		return err
	}
}

// writeUntil completes its last write after `stop`. A write that fails counts with the time that it took.
func (s *store) writeUntil(ctx context.Context, stop <-chan struct{}) (longest time.Duration) {
	for {
		begin := time.Now()
		_, err := s.apis[0].Put(ctx, "/steady", "")
		longest = max(longest, time.Since(begin))
		if err != nil && ctx.Err() == nil {
			s.run.FailedWrites++
			log.Printf("  a steady write failed after %v: %v", time.Since(begin).Round(time.Millisecond), err)
		}
		select {
		case <-stop:
			return longest
		case <-time.After(writeInterval):
		}
	}
}

// lastRevision is that of the last write to an object.
func (s *store) lastRevision() int64 { return slices.Max(s.revisions) }
