package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// heavyCommandName is the internal command with which the benchmark starts itself as a neighbour.
const heavyCommandName = "heavy-client"

// A neighbour is a closed loop of heavy requests. Its clients share one connection to each member.
type neighbour struct {
	name    string
	clients int
	op      clientv3.Op
	once    bool // the request can't be repeated
}

var listAll = clientv3.OpGet(keyPrefix, clientv3.WithPrefix())

// The deletion follows the lists, which need the keys. The large values are last, because a backend is busy long after them.
var neighbours = []neighbour{
	{name: "nothing"},
	{name: "3,000 writers of small values", clients: 3000, op: heavyPut(valueSize)},
	{name: "lists of all keys", clients: 6, op: listAll},
	{name: "such lists in writing transactions", clients: 2, op: clientv3.OpTxn(nil, []clientv3.Op{heavyPut(0), listAll}, nil)},
	{name: "one delete of all keys", clients: 1, op: clientv3.OpDelete(keyPrefix, clientv3.WithPrefix()), once: true},
	{name: "64 writers of 512 KiB", clients: 64, op: heavyPut(mib / 2)},
}

func heavyPut(size int) clientv3.Op { return clientv3.OpPut("/neighbour", incompressible(size)) }

func incompressible(size int) string {
	value := make([]byte, size)
	rand.Read(value)
	return string(value)
}

// A heavyJob is the argument of a neighbour's process.
type heavyJob struct {
	Neighbour int // an index of neighbours
	Endpoints []string
	Keys      int
	Duration  time.Duration
}

// A heavyResult is the output of a neighbour's process. An overloaded server may refuse requests, so failures are only counted.
type heavyResult struct {
	Succeeded, Failed int
	LastError         string
	Elapsed           time.Duration // until the last response
}

// runInChild runs the job in a process of low priority, so that the light client waits for the servers, and not for
// the neighbour's goroutines or garbage collection.
func (job heavyJob) runInChild(ctx context.Context) (result heavyResult, err error) {
	argument, err := json.Marshal(job)
	if err != nil {
		return result, err
	}
	// This path stays valid if another run rebuilds the program.
	cmd := exec.CommandContext(ctx, "nice", fmt.Sprintf("/proc/%d/exe", os.Getpid()), heavyCommandName, string(argument))
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	output, err := cmd.Output()
	if err == nil {
		err = json.Unmarshal(output, &result)
	}
	return result, err
}

func heavyCommand(ctx context.Context, argument string) error {
	var job heavyJob
	if err := json.Unmarshal([]byte(argument), &job); err != nil {
		return err
	}
	var connections []*clientv3.Client
	for _, endpoint := range job.Endpoints {
		client, err := clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, Logger: zap.NewNop()})
		if err != nil {
			return err
		}
		defer client.Close()
		connections = append(connections, client)
	}
	result := job.run(ctx, connections)
	if err := sleep(ctx, job.Duration-result.Elapsed); err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(result)
}

// run sends requests for the job's duration, and then waits for those in flight: one can take longer than the duration.
func (job heavyJob) run(ctx context.Context, connections []*clientv3.Client) (result heavyResult) {
	n, begin := neighbours[job.Neighbour], time.Now()
	var clients sync.WaitGroup
	var mutex sync.Mutex
	for i := range n.clients {
		clients.Go(func() {
			for more := true; more; more = !n.once && time.Since(begin) < job.Duration && ctx.Err() == nil {
				err := job.send(ctx, connections[i%len(connections)], n.op)
				mutex.Lock()
				result.count(err)
				mutex.Unlock()
				if err != nil {
					sleep(ctx, pollInterval)
				}
			}
		})
	}
	clients.Wait()
	result.Elapsed = time.Since(begin)
	return result
}

// send checks that a list or a deletion has covered all keys.
func (job heavyJob) send(ctx context.Context, client *clientv3.Client, op clientv3.Op) error {
	response, err := client.Do(ctx, op)
	var keys int
	switch {
	case err != nil || op.IsPut():
		return err
	case op.IsGet():
		keys = len(response.Get().Kvs)
	case op.IsDelete():
		keys = int(response.Del().Deleted)
	case op.IsTxn():
		for _, part := range response.Txn().Responses {
			keys += len(part.GetResponseRange().GetKvs())
		}
	}
	if keys != job.Keys {
		return fmt.Errorf("a response has %d keys, not %d", keys, job.Keys)
	}
	return nil
}

func (r *heavyResult) count(err error) {
	if err == nil {
		r.Succeeded++
		return
	}
	r.Failed++
	r.LastError = err.Error()
}
