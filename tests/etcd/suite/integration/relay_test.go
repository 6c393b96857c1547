package integration

import (
	"net"
	"os"
	"testing"
	"time"
)

// A test that fails or skips itself during a pause never unpauses.
func TestClosingEndsAPause(t *testing.T) {
	r := newRelay("127.0.0.1:0")
	r.pause()

	conn, err := net.Dial("tcp", r.address())
	check(err)
	defer conn.Close()

	// Without the pause, the relay would close the connection, because it has no target.
	check(conn.SetReadDeadline(time.Now().Add(100 * time.Millisecond)))
	if _, err := conn.Read(make([]byte, 1)); !os.IsTimeout(err) {
		t.Fatalf("the connection was not held: %v", err)
	}

	r.close()
}
