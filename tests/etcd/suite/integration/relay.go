package integration

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
)

// A relay forwards TCP connections to a node, and injects faults into them.
// It outlives the node's process, so that its port stays reserved across restarts.
type relay struct {
	listener net.Listener
	target   string

	gate   sync.RWMutex // Locked while new connections must wait.
	paused atomic.Bool  // Whether gate is locked.

	accepted sync.Map // The open connections, as keys.
	silenced atomic.Pointer[filter]

	goroutines sync.WaitGroup
}

// A filter selects accepted connections.
type filter func(net.Conn) bool

func newRelay(target string) *relay {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	check(err)
	r := &relay{listener: listener, target: target}
	r.goroutines.Go(func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			r.goroutines.Go(func() { r.serve(conn) })
		}
	})
	return r
}

func (r *relay) address() string { return r.listener.Addr().String() }

func (r *relay) serve(in net.Conn) {
	defer in.Close()
	r.gate.RLock()
	r.accepted.Store(in, nil)
	r.gate.RUnlock()
	defer r.accepted.Delete(in)

	if out, err := net.Dial("tcp", r.target); err == nil {
		r.goroutines.Go(func() { r.forward(in, out, in) })
		r.forward(in, in, out)
	}
}

// forward copies one direction of the accepted connection in.
func (r *relay) forward(in, from, to net.Conn) {
	defer to.Close()
	buffer := make([]byte, 32<<10)
	for {
		n, err := from.Read(buffer)
		if err != nil {
			return
		}
		if silenced := r.silenced.Load(); silenced != nil && (*silenced)(in) {
			continue
		}
		if _, err := to.Write(buffer[:n]); err != nil {
			return
		}
	}
}

// pause makes new connections wait.
func (r *relay) pause() {
	r.gate.Lock()
	r.paused.Store(true)
}

// unpause ends the pause, if there is one.
func (r *relay) unpause() {
	if r.paused.Swap(false) {
		r.gate.Unlock()
	}
}

// silence discards the traffic of the current and future connections that f selects.
func (r *relay) silence(f filter) { r.silenced.Store(&f) }

// reset closes all connections, and forwards future ones.
func (r *relay) reset() {
	r.accepted.Range(func(conn, _ any) bool {
		conn.(net.Conn).Close()
		return true
	})
	r.silenced.Store(nil)
}

// close ends the relay of a stopped node. It waits for the goroutines, or etcd's tests would report a leak.
func (r *relay) close() {
	r.listener.Close()
	r.unpause()
	r.reset()
	r.goroutines.Wait()
}

func all(net.Conn) bool { return true }

// openedBy selects the connections that a process has opened.
func openedBy(pid int) filter {
	var known sync.Map // A lookup is too slow to repeat for every message.
	return func(conn net.Conn) bool {
		opened, ok := known.Load(conn)
		if !ok {
			opened = hasOpened(pid, conn)
			known.Store(conn, opened)
		}
		return opened.(bool)
	}
}

// hasOpened asks the kernel, because peers share one source address and encrypt their traffic.
func hasOpened(pid int, conn net.Conn) bool {
	sockets := map[string]bool{}
	descriptors, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
	for _, descriptor := range descriptors {
		link, _ := os.Readlink(descriptor)
		sockets[link] = true
	}
	source := fmt.Sprintf(":%04X", conn.RemoteAddr().(*net.TCPAddr).Port)
	destination := fmt.Sprintf(":%04X", conn.LocalAddr().(*net.TCPAddr).Port)
	table, err := os.ReadFile("/proc/net/tcp")
	check(err)
	for _, line := range strings.Split(string(table), "\n") {
		row := strings.Fields(line)
		if len(row) > 9 && strings.HasSuffix(row[1], source) && strings.HasSuffix(row[2], destination) {
			return sockets["socket:["+row[9]+"]"]
		}
	}
	return false
}
