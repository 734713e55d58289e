package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	sampleInterval = 20 * time.Millisecond
	mib            = 1 << 20
)

// A process is a child whose memory is sampled until it exits.
type process struct {
	cmd     *exec.Cmd
	log     string
	killed  atomic.Bool
	exited  chan struct{}
	peakKiB atomic.Int64 // of anonymous memory
}

// spawn starts a command with its output in the file `log`. It calls fail if the process fails without being killed.
func spawn(command []string, log string, fail func(error)) (*process, error) {
	output, err := os.OpenFile(log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	defer output.Close()
	cmd := exec.Command(command[0], command[1:]...)
	cmd.Stdout, cmd.Stderr = output, output
	cmd.Env = slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "ETCD_") })
	// In a process group of its own, the child does not get the terminal's Ctrl-C, which would look like a crash.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	p := &process{cmd: cmd, log: log, exited: make(chan struct{})}
	go p.sampleUntilExit()
	go func() {
		defer close(p.exited)
		if err := cmd.Wait(); err != nil && !p.killed.Load() {
			fail(fmt.Errorf("%s: %w\n%s", filepath.Base(command[0]), err, p.logExcerpt()))
		}
	}()
	return p, nil
}

func (p *process) kill() {
	p.stop(context.Background(), syscall.SIGKILL)
}

// stop sends a signal, and waits until the process has exited or ctx has ended.
func (p *process) stop(ctx context.Context, signal syscall.Signal) {
	p.killed.Store(true)
	p.cmd.Process.Signal(signal)
	select {
	case <-p.exited:
	case <-ctx.Done():
	}
}

func (p *process) logExcerpt() string {
	text, err := os.ReadFile(p.log)
	if err != nil {
		return err.Error()
	}
	if len(text) == 0 {
		return filepath.Base(p.log) + " is empty"
	}
	// A usage message begins with the cause, and a log ends with it.
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	if len(lines) > 10 {
		lines = slices.Replace(lines, 3, len(lines)-6, "...")
	}
	return filepath.Base(p.log) + " has:\n" + strings.Join(lines, "\n")
}

func (p *process) sampleUntilExit() {
	ticks := time.Tick(sampleInterval)
	for {
		select {
		case <-p.exited:
			return
		case <-ticks:
			p.sample()
		}
	}
}

func (p *process) sample() {
	now := int64(p.procField("status", "RssAnon"))
	for peak := p.peakKiB.Load(); peak < now && !p.peakKiB.CompareAndSwap(peak, now); {
		peak = p.peakKiB.Load()
	}
}

// peak returns the peak of anonymous memory in MiB since the last takePeak.
func (p *process) peak() float64 {
	p.sample()
	return float64(p.peakKiB.Load()) / 1024
}

// takePeak returns the peak, and resets it.
func (p *process) takePeak() float64 {
	p.sample()
	return float64(p.peakKiB.Swap(0)) / 1024
}

// Memory and writes to storage, in MiB.
func (p *process) anonymous() float64    { return p.procField("status", "RssAnon") / 1024 }
func (p *process) resident() float64     { return p.procField("status", "VmRSS") / 1024 }
func (p *process) peakResident() float64 { return p.procField("status", "VmHWM") / 1024 }
func (p *process) written() float64      { return p.procField("io", "write_bytes") / mib }

// procField reads a number in /proc/PID/FILE. It is zero once the process has exited.
func (p *process) procField(file, name string) float64 {
	value, _ := strconv.ParseFloat(strings.TrimSuffix(p.procText(file, name), " kB"), 64)
	return value
}

func (p *process) procText(file, name string) string {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/%s", p.cmd.Process.Pid, file))
	_, rest, _ := strings.Cut(string(text), "\n"+name+":")
	line, _, _ := strings.Cut(rest, "\n")
	return strings.TrimSpace(line)
}

// cpu returns the seconds of user and system time so far. The process's CPU clock counts the same time as
// /proc/PID/stat, whose ticks of 10 ms are too coarse for the short phases.
func (p *process) cpu() float64 {
	var t unix.Timespec
	clock := int32(^p.cmd.Process.Pid<<3 | 2) // what clock_getcpuclockid(3) returns
	if unix.ClockGettime(clock, &t) != nil {
		return 0 // the process has exited
	}
	return time.Duration(t.Nano()).Seconds()
}
