package main

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"
)

const warmUp = time.Second

// A closedLoop runs the clients of one load.
type closedLoop struct {
	load      load
	measuring atomic.Bool
	started   atomic.Int64 // clients that have had a response
	events    atomic.Int64
	latencies [][]time.Duration // by client
}

// runRequests measures a load of small requests. Any failed request fails the run.
func runRequests(ctx context.Context, c *cluster, r *run, duration time.Duration) error {
	l := loads[slices.IndexFunc(loads, func(l load) bool { return l.name == r.Load })]
	connections, err := prepare(ctx, c, l, r.Setup.Members)
	if err != nil {
		return err
	}
	if l.slow {
		duration *= 3
	}
	loop := &closedLoop{load: l, latencies: make([][]time.Duration, l.clients)}
	finished := errors.New("finished")
	var seconds, cpu, resident float64
	// The first error cancels the other clients, and the end of the measurement is such an error.
	group, ctx := errgroup.WithContext(ctx)
	loop.start(ctx, group, connections)
	group.Go(func() (err error) {
		if seconds, cpu, err = loop.measure(ctx, c, duration); err != nil {
			return err
		}
		resident = c.sum((*process).resident)
		return finished
	})
	if err := group.Wait(); err != finished {
		return err
	}

	latencies := slices.Concat(loop.latencies...)
	operations := float64(len(latencies))
	if l.watchers > 0 {
		operations = float64(loop.events.Load())
	}
	if len(latencies) == 0 || operations == 0 {
		return errors.New("no operation completed in the measured time; raise -duration")
	}
	r.record(l.name, figures{
		throughput: operations / seconds, p50: percentile(latencies, 50), p99: percentile(latencies, 99),
		cpuPerOperation: cpu * 1e6 / operations, residentMemory: resident,
	})
	return nil
}

func prepare(ctx context.Context, c *cluster, l load, members int) ([]*clientv3.Client, error) {
	if l.tls {
		if err := c.enableTLS(); err != nil {
			return nil, err
		}
	}
	if err := c.bootstrap(ctx, members); err != nil {
		return nil, err
	}
	connections, err := c.connectMany(l.connections)
	if err == nil && l.filled {
		_, err = fill(ctx, connections[0], keyCount, smallValue)
	}
	// Serializable reads need the keys on every member.
	for i := 0; i < members && err == nil; i++ {
		err = c.await(ctx, i, 0)
	}
	return connections, err
}

func (loop *closedLoop) start(ctx context.Context, group *errgroup.Group, connections []*clientv3.Client) {
	for i := range loop.load.watchers {
		w, err := watch(ctx, connections[i%len(connections)], keyPrefix, 0)
		group.Go(func() error {
			for err == nil {
				var events []*clientv3.Event
				if events, err = w.receive(); loop.measuring.Load() {
					loop.events.Add(int64(len(events)))
				}
			}
			return err
		})
	}
	for i := range loop.load.clients {
		group.Go(func() error { return loop.client(ctx, connections[i%len(connections)], &loop.latencies[i]) })
	}
}

func (loop *closedLoop) client(ctx context.Context, connection *clientv3.Client, latencies *[]time.Duration) error {
	// With a context for each client, the requests do not contend for the lock of a shared one.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	send, err := loop.load.newClient(ctx, connection)
	if err == nil {
		err = send()
	}
	loop.started.Add(1)
	for err == nil {
		begin := time.Now()
		if err = send(); err == nil && loop.measuring.Load() {
			*latencies = append(*latencies, time.Since(begin))
		}
	}
	return err
}

// measure waits for the warm-up, and returns the seconds and the servers' CPU seconds of the time after it.
func (loop *closedLoop) measure(ctx context.Context, c *cluster, duration time.Duration) (seconds, cpu float64, err error) {
	err = sleep(ctx, warmUp)
	for err == nil && loop.started.Load() < int64(loop.load.clients) {
		err = sleep(ctx, pollInterval)
	}
	if err != nil {
		return 0, 0, err
	}
	begin, cpuBefore := time.Now(), c.sum((*process).cpu)
	loop.measuring.Store(true)
	err = sleep(ctx, duration)
	loop.measuring.Store(false)
	return time.Since(begin).Seconds(), c.sum((*process).cpu) - cpuBefore, err
}
