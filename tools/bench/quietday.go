package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	quietDayLoad = "quiet-day"

	dayObjects    = 3000
	dayKinds      = 60
	dayObjectSize = 3000

	// Node leases and statuses are the first objects.
	nodeLeases     = 25
	nodeLeaseSize  = 500
	nodeStatuses   = 50
	nodeStatusSize = 8000

	// In each step, a node lease is renewed and an object is read.
	dayStep        = 100 * time.Millisecond
	statusInterval = time.Second
	healthInterval = 10 * time.Second
	scrapeInterval = 30 * time.Second
	// The interval of compactions. The other intervals divide it.
	dayCycle = time.Minute

	// When clients pause, Kontiki refreshes member/snap/db once. That belongs to their writes, and not to idling.
	pauseBeforeIdle = 10 * time.Second

	// The requests of this many cycles fill a WAL segment. So they also include a snapshot, a flush and a check of the data.
	cyclesOfOneSegment = 80
)

// A quietDay is a cluster under the requests of a small Kubernetes cluster in which nothing happens.
type quietDay struct {
	cluster        *cluster
	apis           []*clientv3.Client // one connection to each member
	revisions      []int64            // of the last write, by object
	lastRevision   int64
	nextCompaction int64        // revision
	pendingEvents  atomic.Int64 // of completed writes, which watchers have yet to receive
}

func dayPrefix(kind int) string { return fmt.Sprintf("/registry/kind-%02d/", kind) }
func dayKey(object int) string {
	return fmt.Sprintf("%sobject-%04d", dayPrefix(object%dayKinds), object)
}

func runQuietDay(ctx context.Context, c *cluster, r *run) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	day := &quietDay{cluster: c, revisions: make([]int64, dayObjects)}
	if err := day.prepare(ctx, r, fail); err != nil {
		return rootCause(ctx, err)
	}
	// The first cycle compacts nothing, and has the background work that follows a start and an import.
	if err := day.sendCycles(ctx, 1, true); err != nil {
		return err
	}

	before := c.usage()
	if err := day.sendCycles(ctx, r.Setup.Minutes, true); err != nil {
		return err
	}
	r.record("quiet day", c.ratesSince(before, time.Duration(r.Setup.Minutes)*dayCycle))

	if err := sleep(ctx, pauseBeforeIdle); err != nil {
		return err
	}
	if err := c.finishPreparation(ctx, r); err != nil {
		return err
	}
	before = c.usage()
	if err := sleep(ctx, dayCycle); err != nil {
		return err
	}
	r.record("idle", c.ratesSince(before, dayCycle))

	return day.measureWithoutPauses(ctx, r)
}

// measureWithoutPauses covers the background work that follows the amount of writes, whose cycle would take over an hour.
func (d *quietDay) measureWithoutPauses(ctx context.Context, r *run) error {
	const row = "quiet day without pauses"
	before := d.cluster.usage()
	if err := d.sendCycles(ctx, cyclesOfOneSegment, false); err != nil {
		return err
	}
	if _, err := d.cluster.awaitQuiet(ctx, r, row); err != nil {
		return err
	}
	r.record(row, d.cluster.ratesSince(before, cyclesOfOneSegment*dayCycle))
	return nil
}

// prepare starts the members, creates the objects, and watches each kind at each member.
func (d *quietDay) prepare(ctx context.Context, r *run, fail func(error)) (err error) {
	if err := d.cluster.bootstrap(ctx, r.Setup.Members); err != nil {
		return err
	}
	if d.apis, err = d.cluster.connectMany(r.Setup.Members); err != nil {
		return err
	}
	for object := range dayObjects {
		if err := d.write(ctx, object, dayObjectSize); err != nil {
			return err
		}
	}
	// Nobody watched those writes.
	d.pendingEvents.Store(0)
	d.nextCompaction = d.lastRevision
	for _, api := range d.apis {
		for kind := range dayKinds {
			responses := api.Watch(ctx, dayPrefix(kind), clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithRev(d.lastRevision+1))
			go func() { fail(d.countEvents(&watcher{responses: responses})) }()
		}
	}
	return d.cluster.finishPreparation(ctx, r)
}

// countEvents returns when the watch has ended.
func (d *quietDay) countEvents(w *watcher) error {
	for {
		response, err := w.response()
		if err != nil {
			return err
		}
		d.pendingEvents.Add(-int64(len(response.Events)))
	}
}

// sendCycles sends the requests of whole cycles, one at a time, and waits for their events.
func (d *quietDay) sendCycles(ctx context.Context, cycles int, inRealTime bool) error {
	if err := d.cluster.barrier.wait(ctx); err != nil {
		return err
	}
	begin := time.Now()
	for step := range cycles * int(dayCycle/dayStep) {
		if err := d.sendStep(ctx, step); err != nil {
			return err
		}
		if !inRealTime {
			continue
		}
		if err := sleep(ctx, time.Until(begin.Add(time.Duration(step+1)*dayStep))); err != nil {
			return err
		}
	}
	return poll(ctx, "all watch events", time.Minute, func(context.Context) bool { return d.pendingEvents.Load() == 0 })
}

func (d *quietDay) sendStep(ctx context.Context, step int) error {
	sinceBegin := time.Duration(step) * dayStep
	// The compaction comes first, so that the work which it causes falls into its own cycle.
	if sinceBegin%dayCycle == 0 {
		if _, err := d.apis[0].Compact(ctx, d.nextCompaction); err != nil {
			return err
		}
		// One more, so that the first two compactions differ.
		d.nextCompaction = d.lastRevision + 1
	}
	if err := d.write(ctx, step%nodeLeases, nodeLeaseSize); err != nil {
		return err
	}
	if err := d.read(ctx, d.apis[step%len(d.apis)], rand.IntN(dayObjects)); err != nil {
		return err
	}
	if sinceBegin%statusInterval == 0 {
		status := nodeLeases + int(sinceBegin/statusInterval)%nodeStatuses
		if err := d.write(ctx, status, nodeStatusSize); err != nil {
			return err
		}
	}
	if sinceBegin%healthInterval == 0 {
		if err := d.getFromEachMember(ctx, "/health"); err != nil {
			return err
		}
	}
	if sinceBegin%scrapeInterval == 0 {
		return d.getFromEachMember(ctx, "/metrics")
	}
	return nil
}

func (d *quietDay) write(ctx context.Context, object, size int) error {
	api := d.apis[object%len(d.apis)]
	revision, err := compareAndSwap(ctx, api, dayKey(object), d.revisions[object], objectValue(size))
	if err != nil {
		return err
	}
	d.revisions[object] = revision
	d.lastRevision = revision
	d.pendingEvents.Add(int64(len(d.apis)))
	return nil
}

func (d *quietDay) read(ctx context.Context, api *clientv3.Client, object int) error {
	response, err := api.Get(ctx, dayKey(object))
	if err != nil {
		return err
	}
	if len(response.Kvs) != 1 || response.Kvs[0].ModRevision != d.revisions[object] {
		return fmt.Errorf("a get of %s did not return the write of revision %d", dayKey(object), d.revisions[object])
	}
	return nil
}

func (d *quietDay) getFromEachMember(ctx context.Context, path string) error {
	for member := range d.apis {
		if _, err := d.cluster.httpGet(ctx, member, path); err != nil {
			return err
		}
	}
	return nil
}
