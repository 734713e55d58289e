package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"
)

const (
	objectPrefix    = "/registry/pods/"
	workers         = 64
	getsMax         = 40_000
	compactEvery    = 20_000 // updates
	compactionKeeps = 15_000 // revisions
	catchUpEvents   = 10_000
)

// objectKey scatters consecutive objects over the key space. The multiplier is odd, so the keys are distinct.
func objectKey(i int) string {
	return fmt.Sprintf("%sns-%03d/pod-%08x", objectPrefix, i%200, uint32(i)*0x9e3779b1)
}

// objectValue alternates 32 random bytes with 32 bytes of text, so it compresses to about half.
func objectValue(size int) string {
	value := make([]byte, 0, size+64)
	for len(value) < size {
		for range 4 {
			value = binary.LittleEndian.AppendUint64(value, rand.Uint64())
		}
		value = append(value, `"f:spec":{"f:containers":{".":{}`...)
	}
	return string(value[:size])
}

// concurrently sends requests 0 to n-1, request i from worker i%workers, and adds their latency to f.
func (s *store) concurrently(ctx context.Context, n int, f figures, send func(context.Context, *clientv3.Client, int) error) error {
	latencies := make([]time.Duration, n)
	group, ctx := errgroup.WithContext(ctx)
	for worker := range workers {
		group.Go(func() (err error) {
			for i := worker; i < n && err == nil; i += workers {
				begin := time.Now()
				err = send(ctx, s.apis[worker%apiServers], i)
				latencies[i] = time.Since(begin)
			}
			return err
		})
	}
	err := group.Wait()
	f.addP99(latencies)
	f[maxLatency] = percentile(latencies, 100)
	return err
}

// compareAndSwap creates or updates a key as an API server does, and returns the revision of that write.
func compareAndSwap(ctx context.Context, api *clientv3.Client, key string, lastRevision int64, value string) (int64, error) {
	response, err := api.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(key), "=", lastRevision)).
		Then(clientv3.OpPut(key, value)).Else(clientv3.OpGet(key)).Commit()
	if err != nil {
		return 0, err
	}
	if !response.Succeeded {
		return 0, fmt.Errorf("%s is not at revision %d of its last write", key, lastRevision)
	}
	return response.Header.Revision, nil
}

func (s *store) write(ctx context.Context, api *clientv3.Client, object int) error {
	revision, err := compareAndSwap(ctx, api, objectKey(object), s.revisions[object], objectValue(s.Size))
	if err != nil {
		return err
	}
	s.revisions[object] = revision
	return nil
}

// writeBatch creates the objects of one batch, which fills a large store sooner.
func (s *store) writeBatch(ctx context.Context, api *clientv3.Client, batch int) error {
	first := batch * s.Batch
	puts := make([]clientv3.Op, min(s.Batch, s.Objects-first))
	for i := range puts {
		puts[i] = clientv3.OpPut(objectKey(first+i), objectValue(s.Size))
	}
	response, err := api.Txn(ctx).Then(puts...).Commit()
	if err != nil {
		return err
	}
	for i := range puts {
		s.revisions[first+i] = response.Header.Revision
	}
	return nil
}

func (s *store) create(ctx context.Context) error {
	if s.Batch > 0 {
		batches := (s.Objects + s.Batch - 1) / s.Batch
		return s.timed(ctx, fmt.Sprint("create by ", s.Batch), func(f figures) error { return s.concurrently(ctx, batches, f, s.writeBatch) })
	}
	return s.timed(ctx, "create", func(f figures) error { return s.concurrently(ctx, s.Objects, f, s.write) })
}

func (s *store) get(ctx context.Context) error {
	gets := max(p99Samples, min(getsMax, 2*s.Objects))
	return s.timed(ctx, "get", func(f figures) error { return s.concurrently(ctx, gets, f, s.getRandom) })
}

func (s *store) getRandom(ctx context.Context, api *clientv3.Client, _ int) error {
	object := rand.IntN(s.Objects)
	response, err := api.Get(ctx, objectKey(object))
	if err != nil {
		return err
	}
	if kvs := response.Kvs; len(kvs) != 1 || kvs[0].ModRevision != s.revisions[object] || len(kvs[0].Value) != s.Size {
		return fmt.Errorf("a get of %s did not return the write of revision %d", objectKey(object), s.revisions[object])
	}
	return nil
}

func (s *store) timeList(ctx context.Context, row string, pageSize int64) error {
	return s.timed(ctx, row, func(figures) error { return s.list(ctx, pageSize) })
}

// list reads all objects in pages at one revision. It checks their order, their sizes, the count of each page, and
// the sum of their revisions.
func (s *store) list(ctx context.Context, pageSize int64) error {
	var revision, revisionSum int64
	from, remaining := objectPrefix, int64(s.Objects)
	for more := true; more; {
		page, err := s.apis[0].Get(ctx, from, clientv3.WithRange(clientv3.GetPrefixRangeEnd(objectPrefix)),
			clientv3.WithLimit(pageSize), clientv3.WithRev(revision))
		if err != nil {
			return err
		}
		if page.Count != remaining || int64(len(page.Kvs)) != min(pageSize, remaining) || page.More != (remaining > pageSize) {
			return fmt.Errorf("with %d objects left, a page has %d keys, count %d and more=%t", remaining, len(page.Kvs), page.Count, page.More)
		}
		for _, kv := range page.Kvs {
			if string(kv.Key) < from || len(kv.Value) != s.Size {
				return fmt.Errorf("%s is listed out of order or with a wrong size", kv.Key)
			}
			from = string(kv.Key) + "\x00"
			revisionSum += kv.ModRevision
		}
		if revision == 0 {
			revision = page.Header.Revision
		}
		remaining, more = remaining-int64(len(page.Kvs)), page.More
	}
	for _, written := range s.revisions {
		revisionSum -= written
	}
	if revisionSum != 0 {
		return fmt.Errorf("the list at revision %d does not have the last write of each object", revision)
	}
	return nil
}

func (s *store) count(ctx context.Context) error {
	return s.timed(ctx, "count 20 times", func(figures) (err error) {
		for i := 0; i < 20 && err == nil; i++ {
			err = s.checkCount(ctx, s.apis[0])
		}
		return err
	})
}

func (s *store) checkCount(ctx context.Context, client *clientv3.Client, options ...clientv3.OpOption) error {
	response, err := client.Get(ctx, objectPrefix, append(options, clientv3.WithPrefix(), clientv3.WithCountOnly())...)
	if err == nil && response.Count != int64(s.Objects) {
		return fmt.Errorf("the count is %d, not %d", response.Count, s.Objects)
	}
	return err
}

// update writes random objects while each API server watches, and the history is compacted.
func (s *store) update(ctx context.Context) error {
	first, writtenBefore := s.lastRevision()+1, s.cluster.sum((*process).written)
	err := s.timed(ctx, "update", func(f figures) error {
		group, ctx := errgroup.WithContext(ctx)
		received := make([]atomic.Int64, apiServers)
		for i, api := range s.apis {
			group.Go(func() error { return follow(ctx, api, first, int64(s.Updates), &received[i]) })
		}
		group.Go(func() error { return s.compactBehind(ctx, first, received) })
		group.Go(func() error { return s.concurrently(ctx, s.Updates, f, s.updateRandom) })
		return group.Wait()
	})
	if err == nil {
		s.recordSize("written during the updates", s.cluster.sum((*process).written)-writtenBefore)
	}
	return err
}

// updateRandom picks among the objects that its worker created, so that no two writes conflict.
func (s *store) updateRandom(ctx context.Context, api *clientv3.Client, i int) error {
	return s.write(ctx, api, rand.IntN(s.Objects/workers)*workers+i%workers)
}

// compactBehind compacts periodically behind the slowest watcher, whose events it must not remove.
func (s *store) compactBehind(ctx context.Context, first int64, received []atomic.Int64) error {
	for due := int64(compactEvery); due < int64(s.Updates); due += compactEvery {
		for i := range received {
			for received[i].Load() < due {
				if err := sleep(ctx, pollInterval); err != nil {
					return err
				}
			}
		}
		if _, err := s.apis[0].Compact(ctx, first+due-compactionKeeps); err != nil {
			return err
		}
	}
	return nil
}

// follow receives n events from revision `first` on, with their previous values, and counts them in `received`.
func follow(ctx context.Context, api *clientv3.Client, first, n int64, received *atomic.Int64) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	w, err := watch(ctx, api, objectPrefix, first, clientv3.WithPrevKV())
	for err == nil && received.Load() < n {
		var events []*clientv3.Event
		events, err = w.receive()
		if i := slices.IndexFunc(events, func(e *clientv3.Event) bool { return e.IsModify() && e.PrevKv == nil }); i >= 0 {
			return fmt.Errorf("the event of revision %d has no previous value", events[i].Kv.ModRevision)
		}
		received.Add(int64(len(events)))
	}
	return err
}

func (s *store) catchUp(ctx context.Context) error {
	last := s.lastRevision()
	events := min(catchUpEvents, last-1)
	return s.timed(ctx, "watch from the past", func(figures) error {
		return follow(ctx, s.apis[0], last-events+1, events, new(atomic.Int64))
	})
}
