package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	kubernetesLoad = "kubernetes"
	keyPrefix      = "/load/"
	keyCount       = 10_000
	valueSize      = 256
)

var smallValue = strings.Repeat("v", valueSize)

// A request sends one request and checks the response.
type request func() error

// A load of small requests is a closed loop: each client sends its next request when it has the last response.
type load struct {
	name                 string
	clients, connections int
	newClient            func(context.Context, *clientv3.Client) (request, error)
	watchers             int  // if there are any, the operations are their events
	filled               bool // all keys exist at the start
	tls                  bool
	slow                 bool // a request can take a second, so the measurement is three times as long
}

var loads = []load{
	{name: "put-1", clients: 1, connections: 1, newClient: repeat(put)},
	{name: "put", clients: 1000, connections: 100, newClient: repeat(put)},
	{name: "put-tls", clients: 1000, connections: 100, newClient: repeat(put), tls: true},
	{name: "txn-put", clients: 1000, connections: 100, newClient: repeat(txnPut)},
	{name: "get", clients: 1000, connections: 100, newClient: repeat(get), filled: true},
	{name: "get-tls", clients: 1000, connections: 100, newClient: repeat(get), filled: true, tls: true},
	{name: "get-16000", clients: 16_000, connections: 100, newClient: repeat(get), filled: true, slow: true},
	{name: "get-serializable", clients: 1000, connections: 100, newClient: repeat(getSerializable), filled: true},
	{name: "mixed", clients: 1000, connections: 100, newClient: repeat(mixed), filled: true},
	{name: "range-10000", clients: 20, connections: 10, newClient: repeat(rangeAll), filled: true, slow: true},
	{name: "keep-alive", clients: 500, connections: 50, newClient: keepAlive},
	{name: "watch", clients: 100, connections: 10, newClient: repeat(put), watchers: 100},
}

func loadNames() []string {
	return slices.Concat([]string{controlPlaneLoad, quietDayLoad, kubernetesLoad}, requestLoadNames(), []string{neighbourLoad, faultsLoad, agingLoad})
}

func requestLoadNames() (names []string) {
	for _, l := range loads {
		names = append(names, l.name)
	}
	return names
}

func smallKey(i int) string { return fmt.Sprintf("%s%010d", keyPrefix, i) }
func randomKey() string     { return smallKey(rand.IntN(keyCount)) }

// repeat makes a client without state.
func repeat(send func(context.Context, *clientv3.Client) error) func(context.Context, *clientv3.Client) (request, error) {
	return func(ctx context.Context, client *clientv3.Client) (request, error) {
		return func() error { return send(ctx, client) }, nil
	}
}

// fill writes keys in transactions of at most 100 puts and about a MiB, and returns the last revision.
func fill(ctx context.Context, client *clientv3.Client, keys int, value string) (revision int64, err error) {
	return fillWith(ctx, client, keys, func() string { return value })
}

// fillWith is fill with a value for each key. All values have the same size.
func fillWith(ctx context.Context, client *clientv3.Client, keys int, value func() string) (revision int64, err error) {
	batch := min(100, max(1, mib/(len(value())+1)))
	for first := 0; first < keys; first += batch {
		var puts []clientv3.Op
		for i := range min(batch, keys-first) {
			puts = append(puts, clientv3.OpPut(smallKey(first+i), value()))
		}
		response, err := client.Txn(ctx).Then(puts...).Commit()
		if err != nil {
			return 0, err
		}
		revision = response.Header.Revision
	}
	return revision, nil
}

func put(ctx context.Context, client *clientv3.Client) error {
	_, err := client.Put(ctx, randomKey(), smallValue)
	return err
}

// txnPut has the shape of Kubernetes' update, with a comparison that always holds: no key is written at revision 1.
func txnPut(ctx context.Context, client *clientv3.Client) error {
	key := randomKey()
	response, err := client.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(key), "!=", 1)).
		Then(clientv3.OpPut(key, smallValue)).Else(clientv3.OpGet(key)).Commit()
	if err == nil && !response.Succeeded {
		return fmt.Errorf("the comparison on %s failed", key)
	}
	return err
}

func get(ctx context.Context, client *clientv3.Client) error {
	return read(ctx, client, randomKey(), 1)
}

func getSerializable(ctx context.Context, client *clientv3.Client) error {
	return read(ctx, client, randomKey(), 1, clientv3.WithSerializable())
}

func rangeAll(ctx context.Context, client *clientv3.Client) error {
	return read(ctx, client, keyPrefix, keyCount, clientv3.WithPrefix(), clientv3.WithLimit(keyCount))
}

func read(ctx context.Context, client *clientv3.Client, key string, want int, options ...clientv3.OpOption) error {
	response, err := client.Get(ctx, key, options...)
	if err != nil {
		return err
	}
	if len(response.Kvs) != want {
		return fmt.Errorf("a read of %s returned %d keys, not %d", key, len(response.Kvs), want)
	}
	if kv := response.Kvs[want-1]; string(kv.Value) != smallValue {
		return fmt.Errorf("%s has a wrong value", kv.Key)
	}
	return nil
}

func mixed(ctx context.Context, client *clientv3.Client) error {
	if rand.IntN(10) == 0 {
		return put(ctx, client)
	}
	return get(ctx, client)
}

// keepAlive renews one lease on one stream. It uses the generated gRPC client, because clientv3's KeepAlive
// paces the renewals and KeepAliveOnce opens a stream for each.
func keepAlive(ctx context.Context, client *clientv3.Client) (request, error) {
	lease, err := client.Grant(ctx, 600)
	if err != nil {
		return nil, err
	}
	stream, err := pb.NewLeaseClient(client.ActiveConnection()).LeaseKeepAlive(ctx)
	return func() error {
		// If the stream has broken, Send returns io.EOF and Recv the cause.
		sendErr := stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(lease.ID)})
		response, err := stream.Recv()
		if err == nil && response.TTL <= 0 {
			return fmt.Errorf("lease %x has expired", lease.ID)
		}
		return errors.Join(err, sendErr)
	}, err
}
