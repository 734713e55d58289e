package main

import (
	"context"
	"fmt"
	"log"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	neighbourLoad = "neighbour"
	lightInterval = 10 * time.Millisecond
	lightTimeout  = 10 * time.Second
)

// runNeighbours measures the writes of a light client beside each neighbour in turn, on one cluster.
func runNeighbours(ctx context.Context, c *cluster, r *run, duration time.Duration) error {
	c.flags = []string{"--quota-backend-bytes", fmt.Sprint(64 << 30)}
	if err := c.bootstrap(ctx, r.Setup.Members); err != nil {
		return err
	}
	clients, err := c.connectMany(r.Setup.Members)
	if err != nil {
		return err
	}
	if _, err := fillWith(ctx, clients[0], r.Setup.NeighbourKeys, func() string { return incompressible(valueSize) }); err != nil {
		return err
	}
	job := heavyJob{Keys: r.Setup.NeighbourKeys, Duration: duration}
	for i := range clients {
		job.Endpoints = append(job.Endpoints, c.clientURL(i))
	}
	for i, n := range neighbours {
		job.Neighbour = i
		light, err := idleFollower(ctx, c, clients)
		if err == nil {
			err = measureBeside(ctx, r, light, job)
		}
		if err != nil {
			return fmt.Errorf("beside %s: %w", n.name, err)
		}
	}
	return nil
}

// idleFollower waits until all members have applied the earlier load. It returns the client of a follower, if there
// is one, because a forwarded write passes the queues of two members.
func idleFollower(ctx context.Context, c *cluster, clients []*clientv3.Client) (*clientv3.Client, error) {
	chosen := clients[0]
	for i, client := range clients {
		if err := c.await(ctx, i, 0); err != nil {
			return nil, err
		}
		status, err := client.Status(ctx, c.clientURL(i))
		if err != nil {
			return nil, err
		}
		if status.Leader != status.Header.MemberId {
			chosen = client
		}
	}
	// The first measured write does not pay for the connection.
	return chosen, lightWrite(ctx, chosen)
}

// measureBeside records the row of one neighbour.
func measureBeside(ctx context.Context, r *run, light *clientv3.Client, job heavyJob) error {
	var result heavyResult
	var err error
	finished := make(chan struct{})
	go func() {
		defer close(finished)
		result, err = job.runInChild(ctx)
	}()
	latencies, failures := writeOnSchedule(ctx, light, finished)
	if err != nil {
		return err
	}
	n := neighbours[job.Neighbour]
	f := figures{p50: percentile(latencies, 50), p99: percentile(latencies, 99)}
	if n.clients > 0 {
		f[neighbourThroughput] = float64(result.Succeeded) / result.Elapsed.Seconds()
	}
	r.record(n.name, f)
	r.FailedWrites += failures
	r.FailedRequests += result.Failed
	if result.Failed > 0 {
		log.Printf("  %d of the neighbour's requests failed, the last with: %s", result.Failed, result.LastError)
	}
	return nil
}

// writeOnSchedule is an open loop until `stop`: a stall delays every write that falls into it, not just one. A latency
// begins at the scheduled time, and a failed write counts as at least lightTimeout.
func writeOnSchedule(ctx context.Context, client *clientv3.Client, stop <-chan struct{}) (latencies []time.Duration, failures int) {
	var inFlight sync.WaitGroup
	var mutex sync.Mutex
	for scheduled := time.Now(); ; scheduled = scheduled.Add(lightInterval) {
		inFlight.Go(func() {
			err := lightWrite(ctx, client)
			latency := time.Since(scheduled)
			mutex.Lock()
			defer mutex.Unlock()
			if err != nil {
				failures++
				latency = max(latency, lightTimeout)
			}
			latencies = append(latencies, latency)
		})
		select {
		case <-stop:
			inFlight.Wait()
			return latencies, failures
		case <-time.After(time.Until(scheduled.Add(lightInterval))):
		}
	}
}

func lightWrite(ctx context.Context, client *clientv3.Client) error {
	ctx, cancel := context.WithTimeout(ctx, lightTimeout)
	defer cancel()
	_, err := client.Put(ctx, "/steady", "")
	return err
}
