package main

import (
	"cmp"
	"context"
	"time"
)

// A phaseCost is what one measured phase took, in seconds.
type phaseCost struct {
	seconds           float64 // without the wait for quiet
	cpu               float64 // of all members, including backgroundCPU
	backgroundCPU     float64 // during the wait for quiet
	backgroundSeconds float64 // until the end of the last busy interval of that wait
}

// measurePhase runs `work`, and then waits for quiet. If `work` adds latencies to f, the probe's longest oversleep is added too.
func (c *cluster) measurePhase(ctx context.Context, r *run, name string, f figures, work func() error) (cost phaseCost, err error) {
	stopProbe, err := startFreezeProbe(ctx)
	if err != nil {
		return cost, err
	}
	err = c.barrier.wait(ctx)
	begin, cpuBefore := time.Now(), c.sum((*process).cpu)
	if err == nil {
		err = work()
	}
	cost.seconds = time.Since(begin).Seconds()
	longest, probeErr := stopProbe()
	if err := cmp.Or(err, probeErr); err != nil {
		return cost, err
	}
	if f[sampleCount] > 0 || f[maxLatency] > 0 {
		f[oversleep] = milliseconds(longest)
	}
	cost.cpu = c.sum((*process).cpu) - cpuBefore
	background, err := c.awaitQuiet(ctx, r, name)
	cost.backgroundCPU = background.cpu
	cost.backgroundSeconds = background.seconds
	cost.cpu += cost.backgroundCPU
	return cost, err
}
