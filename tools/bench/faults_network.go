package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
)

// A network has a TCP relay in front of each peer port. A cut link is silent in both directions: it accepts
// connections, and passes neither their bytes nor their end until the repair.
type network struct {
	ctx       context.Context
	fail      func(error)
	listeners []net.Listener
	cut       atomic.Pointer[cut]
	held      atomic.Bool // the cut has held traffic back
	repaired  chan struct{}
	mutex     sync.Mutex
	pids      map[int]int // by member
}

// A cut separates a follower from the leader alone. That is the same fault from either end, so a leader as the victim
// loses its link to the peer network, and with it both followers. Clients still reach all members.
type cut struct{ victim, leader int }

func (c cut) separates(a, b int) bool {
	return a != b && (a == c.victim || b == c.victim) && (a == c.leader || b == c.leader)
}

// add relays connections from the address `front` to a member's peer port, `back`.
func (n *network) add(member, pid int, front, back string) error {
	n.mutex.Lock()
	n.pids[member] = pid
	n.mutex.Unlock()
	listener, err := net.Listen("tcp", front)
	if err != nil {
		return err
	}
	n.listeners = append(n.listeners, listener)
	go func() {
		for {
			in, err := listener.Accept()
			if err != nil {
				if !errors.Is(err, net.ErrClosed) {
					n.fail(err)
				}
				return
			}
			go n.relay(in, member, back)
		}
	}()
	return nil
}

func (n *network) close() {
	for _, listener := range n.listeners {
		listener.Close()
	}
}

func (n *network) relay(in net.Conn, to int, back string) {
	defer in.Close()
	from, ok := n.dialer(in)
	if !ok || !n.awaitLink(from, to) {
		return
	}
	out, err := net.Dial("tcp", back)
	if err != nil {
		return
	}
	forward := func(source, sink net.Conn) {
		defer sink.Close()
		buffer := make([]byte, 32<<10)
		for {
			size, err := source.Read(buffer)
			if !n.awaitLink(from, to) || err != nil {
				return
			}
			if _, err := sink.Write(buffer[:size]); err != nil {
				return
			}
		}
	}
	go forward(in, out)
	forward(out, in)
}

// awaitLink blocks while the link between two members is cut. It returns false if the run has ended.
func (n *network) awaitLink(a, b int) bool {
	if c := n.cut.Load(); c != nil && c.separates(a, b) {
		n.held.Store(true)
		select {
		case <-n.repaired:
		case <-n.ctx.Done():
		}
	}
	return n.ctx.Err() == nil
}

func (n *network) repair() error {
	defer close(n.repaired)
	if !n.held.Load() {
		return errors.New("the cut had no effect: no traffic used the link")
	}
	return nil
}

// dialer finds the member that has the other end of a connection open. Unlike X-Server-From, this works for any
// request and protocol.
func (n *network) dialer(in net.Conn) (member int, ok bool) {
	// A read of the table can miss a socket while others come and go.
	for range 3 {
		table, err := os.ReadFile("/proc/net/tcp")
		if err != nil {
			n.fail(err)
			break
		}
		socket := socketName(string(table), in.RemoteAddr().(*net.TCPAddr).Port, in.LocalAddr().(*net.TCPAddr).Port)
		n.mutex.Lock()
		pids := maps.Clone(n.pids)
		n.mutex.Unlock()
		for member, pid := range pids {
			descriptors, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
			for _, descriptor := range descriptors {
				if target, err := os.Readlink(descriptor); err == nil && target == socket {
					return member, true
				}
			}
		}
	}
	return 0, false
}

// socketName looks a socket up in the text of /proc/net/tcp, and returns its name in /proc/PID/fd, or "".
func socketName(table string, localPort, remotePort int) string {
	local, remote := fmt.Sprintf(":%04X", localPort), fmt.Sprintf(":%04X", remotePort)
	for line := range strings.Lines(table) {
		if f := strings.Fields(line); len(f) > 9 && strings.HasSuffix(f[1], local) && strings.HasSuffix(f[2], remote) {
			return "socket:[" + f[9] + "]"
		}
	}
	return ""
}
