package main

import (
	"fmt"
	"os"
	"strconv"
	"time"
)

// A resourceUsage is what all members have used up to a point in time.
type resourceUsage struct {
	at         time.Time
	cpuSeconds float64
	writtenMiB float64
	wakeUps    float64
}

func (c *cluster) usage() resourceUsage {
	return resourceUsage{
		at:         time.Now(),
		cpuSeconds: c.sum((*process).cpu),
		writtenMiB: c.sum((*process).written),
		wakeUps:    c.sum((*process).wakeUps),
	}
}

// totalsSince returns what the members have used since `before`, and their memory now.
func (c *cluster) totalsSince(before resourceUsage) figures {
	now := c.usage()
	return figures{
		elapsed:        now.at.Sub(before.at).Seconds(),
		cpuTime:        now.cpuSeconds - before.cpuSeconds,
		writtenTotal:   now.writtenMiB - before.writtenMiB,
		residentMemory: c.sum((*process).resident),
	}
}

// ratesSince returns what the members have used since `before`, for each second of `period`, and their memory now.
func (c *cluster) ratesSince(before resourceUsage, period time.Duration) figures {
	now := c.usage()
	return figures{
		cpuRate:        1000 * (now.cpuSeconds - before.cpuSeconds) / period.Seconds(),
		wakeUpRate:     (now.wakeUps - before.wakeUps) / period.Seconds(),
		writtenRate:    1024 * (now.writtenMiB - before.writtenMiB) / period.Seconds(),
		residentMemory: c.sum((*process).resident),
	}
}

// wakeUps returns how often the process's current threads have gone to sleep.
func (p *process) wakeUps() (count float64) {
	// Like procField, this gives zero once the process has exited.
	threads, _ := os.ReadDir("/proc/" + strconv.Itoa(p.cmd.Process.Pid) + "/task")
	for _, thread := range threads {
		count += p.procField(fmt.Sprintf("task/%s/status", thread.Name()), "voluntary_ctxt_switches")
	}
	return count
}
