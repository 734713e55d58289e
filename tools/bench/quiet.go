package main

import (
	"context"
	"log"
	"time"
)

// A cluster is quiet when no member has used more than quietShare of a core in any of the last quietIntervals intervals.
// Together they outlast the timer of 1 s from which Kontiki begins to rewrite files after a compaction.
const (
	quietInterval  = 200 * time.Millisecond
	quietIntervals = 10
	quietShare     = 0.1
)

// A cpuSpan is a length of time and the CPU time that all members used in it, both in seconds.
type cpuSpan struct{ seconds, cpu float64 }

func (s cpuSpan) plus(other cpuSpan) cpuSpan {
	return cpuSpan{s.seconds + other.seconds, s.cpu + other.cpu}
}

// A quietWait divides the time after a phase into the background work that the phase caused, and the idle time after that.
type quietWait struct {
	busy, idle    cpuSpan // up to the end of the last busy interval, and since then
	idleIntervals int
}

// add takes the next interval, in which the busiest member used `busiest` seconds of CPU.
func (w *quietWait) add(interval cpuSpan, busiest float64) {
	w.idle = w.idle.plus(interval)
	w.idleIntervals++
	if busiest > quietShare*interval.seconds {
		*w = quietWait{busy: w.busy.plus(w.idle)}
	}
}

func (w *quietWait) isQuiet() bool { return w.idleIntervals >= quietIntervals }

// backgroundCPU returns the CPU seconds of the busy time, less the idleRate a second that heartbeats would have cost anyway.
func (w *quietWait) backgroundCPU(idleRate float64) float64 {
	return max(0, w.busy.cpu-idleRate*w.busy.seconds)
}

// awaitQuiet waits until the cluster is quiet, and returns the time and the CPU of its background work. If the wait reaches
// -quiet-timeout, the run goes on, and its report names the phase `after`.
func (c *cluster) awaitQuiet(ctx context.Context, r *run, after string) (background cpuSpan, err error) {
	var w quietWait
	for deadline := time.Now().Add(c.quietTimeout); !w.isQuiet() && time.Now().Before(deadline); {
		interval, busiest, err := c.sampleCPU(ctx)
		if err != nil {
			return cpuSpan{}, err
		}
		w.add(interval, busiest)
	}
	if w.isQuiet() {
		c.idleRate = w.idle.cpu / w.idle.seconds
	} else {
		r.NotQuietAfter = append(r.NotQuietAfter, after)
		log.Printf("  %s is not quiet %v after %q; raise -quiet-timeout", r.Server, c.quietTimeout, after)
	}
	return cpuSpan{w.busy.seconds, w.backgroundCPU(c.idleRate)}, c.barrier.wait(ctx)
}

// finishPreparation waits for quiet after work that is not measured, so that no row pays for that work.
func (c *cluster) finishPreparation(ctx context.Context, r *run) error {
	_, err := c.awaitQuiet(ctx, r, "preparation")
	return err
}

// sampleCPU sleeps for one interval. It also returns the CPU seconds of the busiest member.
func (c *cluster) sampleCPU(ctx context.Context) (interval cpuSpan, busiest float64, err error) {
	begin, before := time.Now(), map[int]float64{}
	for i, p := range c.members {
		before[i] = p.cpu()
	}
	err = sleep(ctx, quietInterval)
	for i, p := range c.members {
		used := p.cpu() - before[i]
		interval.cpu += used
		busiest = max(busiest, used)
	}
	interval.seconds = time.Since(begin).Seconds()
	return interval, busiest, err
}
