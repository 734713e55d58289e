package main

import (
	"errors"
	"fmt"
	"runtime"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// A disk delays the fsync and fdatasync calls of one process with seccomp_unotify(2). That works for a static binary,
// needs no root, and leaves other system calls at full speed.
type disk struct {
	delay    atomic.Int64 // a time.Duration
	delayed  atomic.Bool
	repaired chan struct{}
}

// The kernel's seccomp_notif and seccomp_notif_resp.
type (
	notification struct {
		id uint64
		_  [72]byte
	}
	notificationResponse struct {
		id    uint64
		_     [12]byte
		flags uint32
	}
)

// spawn starts a process whose syncs wait for the disk.
func (d *disk) spawn(command []string, log string, fail func(error)) (*process, error) {
	var p *process
	started := make(chan error)
	go func() {
		// The child inherits this thread's filter. The thread is never unlocked, so it ends with the goroutine.
		runtime.LockOSThread()
		listener, err := interceptSyncs()
		if err != nil {
			started <- fmt.Errorf("disk faults need seccomp and Linux 5.19: %w", err)
			return
		}
		defer unix.Close(listener)
		p, err = spawn(command, log, fail)
		started <- err
		if err != nil {
			return
		}
		if err := d.serve(listener, p.exited); err != nil {
			fail(fmt.Errorf("intercepting syncs: %w", err))
		}
	}()
	err := <-started
	return p, err
}

// interceptSyncs installs a filter on the calling thread, and returns the descriptor for its notifications.
func interceptSyncs() (int, error) {
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // the number of the system call
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: unix.SYS_FSYNC, Jt: 2},
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: unix.SYS_FDATASYNC, Jt: 1},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_USER_NOTIF},
	}
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return 0, err
	}
	// As with a real disk, only a fatal signal interrupts the wait.
	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	listener, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return 0, errno
	}
	return int(listener), nil
}

// serve lets each sync continue after the delay, until the process has exited.
func (d *disk) serve(listener int, exited <-chan struct{}) error {
	due := map[uint64]time.Time{}
	for !isClosed(exited) {
		ready, err := unix.Poll([]unix.PollFd{{Fd: int32(listener), Events: unix.POLLIN}}, int(pollInterval.Milliseconds()))
		if ready > 0 {
			var n notification
			if err = ioctl(listener, unix.SECCOMP_IOCTL_NOTIF_RECV, unsafe.Pointer(&n)); err == nil {
				due[n.id] = time.Now().Add(time.Duration(d.delay.Load()))
			}
		}
		// With ENOENT, a signal has interrupted the member's call.
		if err != nil && err != unix.EINTR && err != unix.ENOENT {
			return err
		}
		for id, at := range due {
			if time.Now().Before(at) && !isClosed(d.repaired) {
				d.delayed.Store(true)
				continue
			}
			response := notificationResponse{id: id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
			switch err := ioctl(listener, unix.SECCOMP_IOCTL_NOTIF_SEND, unsafe.Pointer(&response)); err {
			case nil, unix.ENOENT:
				delete(due, id)
			case unix.EINTR:
			default:
				return err
			}
		}
	}
	return nil
}

func (d *disk) repair() error {
	close(d.repaired)
	if !d.delayed.Load() {
		return errors.New("the disk fault had no effect: the member called neither fsync nor fdatasync")
	}
	return nil
}

func ioctl(fd int, request uintptr, argument unsafe.Pointer) error {
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), request, uintptr(argument)); errno != 0 {
		return errno
	}
	return nil
}
